"""The list of all orders, its download, and the returns that await staff."""

import asyncio
import csv
import io
from typing import Any

from starlette.responses import Response

from dynamo_shop.domain.spreadsheets import ORDER_COLUMNS, build_order_row
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.order import LIST_OPEN_RETURNS, SEARCH_ORDERS
from dynamo_shop.gateway.routes.payment import LIST_FAILED_REFUNDS
from dynamo_shop.gateway.routes.sagas import LIST_STUCK
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.moments import choose_time_zone
from dynamo_shop.gateway.storefront.page import declare_staff_page
from dynamo_shop.gateway.storefront.pages.orders import has_simulated_worker
from dynamo_shop.gateway.storefront.tiles import load_pictures
from dynamo_shop.gateway.storefront.view import View

PAGE_ORDERS, DOWNLOAD_PAGE_ORDERS = 25, 100
DOWNLOAD_PAGES_MAX = 200
"""Raising it lets a download hold a request slot, and its file's memory, for longer."""


async def show_orders(view: View) -> Response:
    search, listed = Form(view.query.multi_items()), None
    try:
        listed = await _search(view, search, PAGE_ORDERS, view.page_token)
    except HttpError as error:
        if not error.fields:
            raise
        error.fields = {"q" if name == "query" else name: why for name, why in error.fields.items()}
        search.reject(error)
        view.form.reject(error)
    returns, stuck, failed, is_demo = await asyncio.gather(
        view.attempt(view.run(LIST_OPEN_RETURNS)),
        view.optional(view.run(LIST_STUCK)),
        view.optional(view.run(LIST_FAILED_REFUNDS)),
        view.optional(has_simulated_worker(view)),
    )
    orders = listed.orders if listed else ()
    await load_pictures(view, (line for order in orders for line in order.lines[:1]))
    return await view.render_dated(
        "staff/orders.html",
        search=search,
        listed=listed,
        page_size=PAGE_ORDERS,
        returns=returns,
        unpaid=sum(saga.HasField("refund_owed") for saga in stuck.sagas) if stuck else 0,
        failed_late=len(failed.refunds) if failed else 0,
        has_more_stuck=any(each and each.next_page_token for each in (stuck, failed)),
        is_demo=is_demo,
    )


async def show_returns(view: View) -> Response:
    listed = await view.run(LIST_OPEN_RETURNS, page_token=view.page_token)
    await load_pictures(view, (line for order in listed.orders for line in order.lines[:1]))
    return await view.render_dated("staff/returns.html", listed=listed)


async def download_orders(view: View) -> Response:
    """Respond with every matching order or with an error: a partial file would look complete."""
    search, token, text = Form(view.query.multi_items()), "", io.StringIO()
    rows = csv.writer(text, quoting=csv.QUOTE_ALL)  # some locales split unquoted cells at `;`
    rows.writerow(ORDER_COLUMNS)
    zone = await view.attempt(choose_time_zone(view)) or view.time_zone
    unpaid = await _find_unpaid_cancellations(view)
    for _ in range(DOWNLOAD_PAGES_MAX):
        page = await _search(view, search, DOWNLOAD_PAGE_ORDERS, token)
        if page.is_indexing:
            raise HttpError(409, "INCOMPLETE", "older orders are still being indexed; try later")
        rows.writerows(build_order_row(each, each.order_id in unpaid, zone) for each in page.orders)
        if not (token := page.next_page_token):
            headers = {"content-disposition": 'attachment; filename="orders.csv"'}
            # Excel reads UTF-8 only after a byte order mark.
            return Response(text.getvalue().encode("utf-8-sig"), 200, headers, "text/csv")
    raise invalid({"from_date": "there are too many orders for one file; choose fewer days"})


async def _find_unpaid_cancellations(view: View) -> set[str]:
    ids, token = set[str](), ""
    while True:
        page = await view.run(LIST_STUCK, page_token=token)
        ids |= {saga.order_id for saga in page.sagas if saga.HasField("refund_owed")}
        if not (token := page.next_page_token):
            return ids


async def _search(view: View, search: Form, limit: int, token: str) -> Any:
    filters = {
        name: text for name, text in search.pick("status", "from_date", "to_date").items() if text
    }
    return await view.run(
        SEARCH_ORDERS, query=search["q"], limit=limit, page_token=token, **filters
    )


PAGES = (
    declare_staff_page("GET /staff/orders", show_orders),
    declare_staff_page("GET /staff/orders.csv", download_orders),
    declare_staff_page("GET /staff/returns", show_returns),
)
