"""Stock and pick jobs."""

import asyncio
import base64
from collections.abc import Mapping

from starlette.responses import Response

from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.warehouse import COUNT_UNPACKED
from dynamo_shop.gateway.storefront.editing import blame_stock_field
from dynamo_shop.gateway.storefront.page import build_action, declare_staff_page, find_route
from dynamo_shop.gateway.storefront.pages.staff.finding import search_products
from dynamo_shop.gateway.storefront.tiles import fetch_products
from dynamo_shop.gateway.storefront.view import View

LIST_STOCK = find_route("GET /api/admin/stock")
GET_AVAILABILITY = find_route("GET /api/admin/availability")
ADJUST = find_route("POST /api/admin/stock/{product_id}/adjustments")
LIST_WAREHOUSES = find_route("GET /api/admin/warehouses")
LIST_JOBS = find_route("GET /api/admin/pick-jobs")
ADVANCE_JOB = find_route("POST /api/admin/pick-jobs/{job_id}/advance")


async def count_unpacked(view: View, ids: list[str]) -> Mapping[str, int] | None:
    """Return the sold units that are still on the shelves, or None if that is unknown."""
    try:
        return dict((await view.run(COUNT_UNPACKED, product_ids=ids)).units) if ids else {}
    except HttpError as error:
        return {} if error.reason in ("PEER_MISSING", "UNIMPLEMENTED") else None


async def show_stock(view: View) -> Response:
    query, next_token = view.query.get("q", "").strip(), ""
    if query:
        found, next_token = await search_products(view, query)
        ids = [product.product_id for product in found]
        stocks = (await view.run(GET_AVAILABILITY, product_ids=ids)).stocks if ids else []
    else:
        only_short = bool(view.query.get("short"))
        listed = await view.run(
            LIST_STOCK,
            limit=200 if only_short else 25,
            only_short=only_short,
            omit_removed=only_short,
            page_token=view.page_token,
        )
        stocks = listed.stocks
        next_token = base64.urlsafe_b64encode(listed.next_page_token).decode()
    ids = [stock.product_id for stock in stocks]
    products, locations, unpacked = await asyncio.gather(
        view.attempt(fetch_products(view, ids)),
        view.attempt(view.run(LIST_WAREHOUSES)),
        count_unpacked(view, ids),
    )
    names = {product.product_id: product.name for product in products or ()}
    return await view.render(
        "staff/stock.html",
        stocks=stocks,
        unpacked=unpacked,
        names=names,
        withdrawn=() if products is None else set(ids) - names.keys(),
        warehouses={each.warehouse_id: each.name for each in locations.warehouses}
        if locations
        else {},
        next_token=next_token,
    )


async def adjust_stock(view: View) -> Response:
    difference = view.form.parse_integer("difference")
    warehouse = view.form.pick("warehouse_id")
    with blame_stock_field("difference"):
        await view.run(ADJUST, **view.params, **warehouse, difference=difference)
    return view.redirect(view.here, "saved")


async def show_jobs(view: View) -> Response:
    listed = await view.run(LIST_JOBS, page_token=view.page_token)
    ids = {line.product_id for job in listed.jobs for pick in job.picks for line in pick.lines}
    products = await view.attempt(fetch_products(view, sorted(ids)))
    view.products = {product.product_id: product for product in products or ()}
    numbers = {job.job_id: derive_order_number(job.job_id) for job in listed.jobs}
    return await view.render_dated("staff/jobs.html", listed=listed, numbers=numbers)


_ADVANCE = build_action(ADVANCE_JOB, "done", "state", "warehouse_id")
PAGES = (
    declare_staff_page("GET /staff/stock", show_stock),
    declare_staff_page("POST /staff/stock/{product_id}", adjust_stock, show_stock),
    declare_staff_page("GET /staff/jobs", show_jobs),
    declare_staff_page("POST /staff/jobs/{job_id}", _ADVANCE, show_jobs),
)
