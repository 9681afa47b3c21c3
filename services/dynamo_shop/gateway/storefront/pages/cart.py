"""The cart."""

import asyncio
from functools import partial
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.cart import ADD_ITEM, GET_CART, REMOVE_ITEM, SET_QUANTITY
from dynamo_shop.gateway.routes.checkout import CREATE_QUOTE
from dynamo_shop.gateway.routes.recommendation import FOR_YOU
from dynamo_shop.gateway.storefront.page import Page, build_action
from dynamo_shop.gateway.storefront.pages.product import show_product
from dynamo_shop.gateway.storefront.tiles import (
    ROW_LENGTH,
    build_exact_tiles,
    build_row,
    fetch_products,
    omit_groups,
)
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.gateway.visit import SHOPPING_WAIT_S
from dynamo_shop.runtime.traffic import Traffic


async def show_cart(view: View) -> Response:
    """Only the cart service is essential here."""
    lines = (await view.run(GET_CART)).lines
    view.cart_units, ids = sum(line.quantity for line in lines), [line.product_id for line in lines]
    if not lines:
        return await view.render("cart.html", lines=lines)
    products, (quote, obstacle), row = await asyncio.gather(
        view.attempt(fetch_products(view, ids)),
        _quote_cart(view),
        build_row(
            view, "You may also like", view.run(FOR_YOU, product_ids=ids[:20], limit=ROW_LENGTH)
        ),
    )
    tiles = {
        tile.product.product_id: tile for tile in await build_exact_tiles(view, products or [])
    }
    row = omit_groups(row, products or [])
    gone = [] if products is None else [id for id in ids if id not in tiles]
    return await view.render(
        "cart.html", lines=lines, tiles=tiles, gone=gone, quote=quote, obstacle=obstacle, row=row
    )


async def _quote_cart(view: View) -> tuple[Any, HttpError | None]:
    """Return the quote if there is one, and the error if an item prevents it."""
    try:
        async with asyncio.timeout(SHOPPING_WAIT_S):
            return await view.run(CREATE_QUOTE, currency_code=view.currency), None
    except TimeoutError:
        return None, None
    except HttpError as error:
        return None, error if "lines" in error.fields else None


async def add_item(view: View) -> Response:
    """`item_id` is the product itself or a seller's offer."""
    id = view.params["product_id"]
    quantity = view.form.parse_integer("quantity", default=1)
    await view.run(ADD_ITEM, product_id=view.form["item_id"] or id, quantity=quantity)
    return view.redirect(f"/cart?{urlencode({'added': id})}", "added")


async def set_quantity(view: View) -> Response:
    if quantity := view.form.parse_integer("quantity"):
        await view.run(SET_QUANTITY, **view.params, quantity=quantity)
    else:
        await view.run(REMOVE_ITEM, **view.params)
    return view.redirect("/cart")


_CartPage = partial(Page, traffic=Traffic.CHECKOUT)
PAGES = (
    _CartPage("GET /cart", "use_cart", show_cart),
    _CartPage("POST /product/{product_id}/cart", "use_cart", add_item, show_product),
    _CartPage("POST /cart/{product_id}", "use_cart", set_quantity, show_cart),
    _CartPage(
        "POST /cart/{product_id}/remove",
        "use_cart",
        build_action(REMOVE_ITEM, "removed"),
        show_cart,
    ),
)
