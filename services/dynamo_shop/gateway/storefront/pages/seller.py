"""A seller's offers, balance and payouts."""

import asyncio

from starlette.responses import Response

from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.catalog import GET_PRODUCT
from dynamo_shop.gateway.storefront.editing import blame_stock_field
from dynamo_shop.gateway.storefront.page import Page, build_action, find_route
from dynamo_shop.gateway.storefront.tiles import fetch_products
from dynamo_shop.gateway.storefront.view import View

GET_SELLER = find_route("GET /api/seller")
LIST_OFFERS = find_route("GET /api/seller/offers")
PUT_OFFER = find_route("PUT /api/seller/offers/{product_id}")
GET_LEDGER = find_route("GET /api/seller/ledger")


async def show_seller(view: View) -> Response:
    try:
        seller = await view.run(GET_SELLER)
    except HttpError as error:
        if error.status != 404:
            raise
        return await view.render_dated("account/seller.html", seller=None)
    listed, ledger = await asyncio.gather(
        view.run(LIST_OFFERS, page_token=view.page_token),
        view.run(GET_LEDGER, page_token=view.query.get("ledger", "")),
    )
    products = await fetch_products(view, [offer.product_id for offer in listed.offers])
    names = {product.product_id: product.name for product in products}
    return await view.render_dated(
        "account/seller.html", seller=seller, listed=listed, names=names, ledger=ledger
    )


async def put_offer(view: View) -> Response:
    id, units = view.form["product_id"], view.form.parse_integer("difference", default=0)
    try:
        product = await view.run(GET_PRODUCT, product_id=id)
    except HttpError as error:
        unknown = invalid({"product_id": "there is no such product; its id ends its page's URL"})
        raise (unknown if error.status == 404 else error) from None
    price = view.form.parse_money("price", product.price.currency_code)
    if price is None:
        raise invalid({"price": f"enter a price in {product.price.currency_code}"})
    with blame_stock_field("difference"):
        await view.run(PUT_OFFER, product_id=id, price=price, difference=units)
    return view.redirect("/seller", "saved")


_RENAME = build_action(find_route("PUT /api/seller"), "saved", "name")
_WITHDRAW = build_action(find_route("DELETE /api/seller/offers/{product_id}"), "removed")
_PAY_OUT = build_action(find_route("POST /api/seller/payouts"), "done")
PAGES = (
    Page("GET /seller", "sell", show_seller),
    Page("POST /seller", "sell", _RENAME, show_seller),
    Page("POST /seller/offers", "sell", put_offer, show_seller),
    Page("POST /seller/offers/{product_id}/withdraw", "sell", _WITHDRAW, show_seller),
    Page("POST /seller/payouts/{currency_code}", "sell", _PAY_OUT, show_seller),
)
