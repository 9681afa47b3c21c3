"""The steps that open a shop, the removal of the sample products, and who is staff."""

import asyncio

from starlette.responses import Response

from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.products.samples import read_sample_products, select_samples
from dynamo_shop.domain.sample_shipping import has_sample_rates
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.user import FIND_USER, SET_ROLES
from dynamo_shop.gateway.storefront.page import declare_staff_page
from dynamo_shop.gateway.storefront.pages.staff.currencies import GET_SHIPPING_RATES
from dynamo_shop.gateway.storefront.pages.staff.products import DELETE_PRODUCT
from dynamo_shop.gateway.storefront.pages.staff.tax import GET_TAX
from dynamo_shop.gateway.storefront.tiles import fetch_products
from dynamo_shop.gateway.storefront.view import View

PATH = "/staff/setup"


async def show_setup(view: View) -> Response:
    tax, shipping, samples = await asyncio.gather(
        view.run(GET_TAX), view.run(GET_SHIPPING_RATES), _list_samples(view)
    )
    return await view.render(
        "staff/setup.html",
        tax=tax,
        shipping=shipping,
        has_sample_rates=has_sample_rates(shipping),
        samples=samples,
    )


async def remove_samples(view: View) -> Response:
    view.visit.idempotency_key = None  # one key cannot cover several products
    for id in await _list_samples(view):
        await view.run(DELETE_PRODUCT, product_id=id)
    view.shared.overview.clear()
    return view.redirect(PATH, "withdrawn")


async def set_staff_role(view: View) -> Response:
    try:
        user = to_json(await view.run(FIND_USER, email=view.form["email"]))
    except HttpError as error:
        if error.status >= 500:
            raise
        raise invalid(
            {"email": "no account has this address; its owner must register first"}
        ) from None
    roles = [role for role in user["roles"] if role != "staff"]
    if not view.form["revoke"]:
        roles.append("staff")
    elif user["user_id"] == view.visit.user_id:
        raise invalid({"email": "you cannot remove your own access; ask a colleague"})
    await view.run(SET_ROLES, user_id=user["user_id"], roles=roles)
    return view.redirect(PATH, "saved")


async def _list_samples(view: View) -> list[str]:
    """Return the ids of those still on sale."""
    ids = [each["id"] for each in read_sample_products()]
    return select_samples(await fetch_products(view, ids))


PAGES = (
    declare_staff_page(f"GET {PATH}", show_setup),
    declare_staff_page(f"POST {PATH}/samples/delete", remove_samples, show_setup),
    declare_staff_page(f"POST {PATH}/staff", set_staff_role, show_setup),
)
