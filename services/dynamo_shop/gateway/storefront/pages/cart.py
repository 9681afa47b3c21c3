"""The cart."""

import asyncio
import hashlib
import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import urlencode

from starlette.responses import Response

from dynamo_protos.shop import cart_pb2, common_pb2
from dynamo_shop.domain.money import as_message, from_message, total
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.cart import (
    ADD_ITEM,
    GET_CART,
    REMOVE_ITEM,
    REMOVE_SHOWN_ITEM,
    SET_SHOWN_QUANTITY,
    SHOW_CART,
)
from dynamo_shop.gateway.routes.checkout import CREATE_QUOTE
from dynamo_shop.gateway.routes.recommendation import FOR_YOU
from dynamo_shop.gateway.routes.shipping import CATALOG_BATCH_SIZE
from dynamo_shop.gateway.storefront.editing import parse_fields
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.page import Page, build_action
from dynamo_shop.gateway.storefront.pages.product import show_product
from dynamo_shop.gateway.storefront.tiles import (
    ROW_LENGTH,
    Tile,
    build_exact_tiles,
    build_row,
    fetch_products,
    omit_groups,
)
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.gateway.visit import SHOPPING_WAIT_S
from dynamo_shop.runtime.traffic import Traffic
from dynamo_shop.util.concurrency import split_batches

_SHOWN_LINE = re.compile(r"(?<!\S)([0-9]{1,9}):(\S+)")


async def show_cart(view: View) -> Response:
    """Only the cart service is essential here."""
    cart = await view.run(SHOW_CART)
    lines = cart.lines
    view.cart_units, ids = sum(line.quantity for line in lines), [line.product_id for line in lines]
    if not lines:
        return await view.render("cart.html", lines=lines, may_be_incomplete=cart.may_be_incomplete)
    _reset_changed_fields(view.form, lines)
    products, (quote, refusal), row = await asyncio.gather(
        view.attempt(fetch_products(view, ids)),
        _quote_cart(view, cart),
        build_row(
            view, "You may also like", view.run(FOR_YOU, product_ids=ids[:20], limit=ROW_LENGTH)
        ),
    )
    tiles = {
        tile.product.product_id: tile for tile in await build_exact_tiles(view, products or [])
    }
    row = omit_groups(row, products or [])
    gone = [] if products is None else [id for id in ids if id not in tiles]
    short = quote.short_product_ids if quote else None
    if refusal:  # a shop that ships only to some countries cannot quote without an address
        short = await view.optional(_find_short(view, lines))
    return await view.render(
        "cart.html",
        lines=lines,
        may_be_incomplete=cart.may_be_incomplete,
        fields={id: name_quantity_field(id) for id in ids},
        shown={
            "shown": " ".join(f"{line.quantity}:{line.product_id}" for line in lines),
            "cart": cart.cart_id,
            "context": b64encode(cart.context).decode(),
        },
        tiles=tiles,
        gone=gone,
        short=short or (),
        quote=quote,
        subtotal=None if quote else _add_prices(lines, tiles),
        obstacle=refusal if refusal and "lines" in refusal.fields else None,
        row=row,
    )


def name_quantity_field(product_id: str) -> str:
    """An id may have characters that are special in a field's name."""
    return f"quantity_{hashlib.sha256(product_id.encode()).hexdigest()[:12]}"


def _add_prices(
    lines: Sequence[common_pb2.Line], tiles: Mapping[str, Tile]
) -> common_pb2.Money | None:
    """Return None unless every line has a price in the same currency."""
    currencies = {tile.price.currency_code for tile in tiles.values()}
    if len(currencies) != 1 or any(line.product_id not in tiles for line in lines):
        return None
    amounts = (from_message("price", tiles[e.product_id].price).times(e.quantity) for e in lines)
    return as_message(total(currencies.pop(), amounts))


async def _find_short(view: View, lines: Sequence[common_pb2.Line]) -> list[str]:
    wanted, short = {line.product_id: line.quantity for line in lines}, []
    for batch in split_batches(list(wanted), CATALOG_BATCH_SIZE):
        stocks = (await view.visit.call("inventory.GetAvailability", product_ids=batch)).stocks
        short += [each.product_id for each in stocks if each.available < wanted[each.product_id]]
    return short


async def _quote_cart(view: View, cart: cart_pb2.Cart) -> tuple[Any, HttpError | None]:
    """Return the quote if there is one, and the error if checkout refuses to give one."""
    if cart.may_be_incomplete:  # a quote could price other lines than the page shows
        return None, None
    try:
        async with asyncio.timeout(SHOPPING_WAIT_S):
            return await view.run(CREATE_QUOTE, currency_code=view.currency), None
    except TimeoutError:
        return None, None
    except HttpError as error:
        return None, error if error.status < 500 else None


async def add_item(view: View) -> Response:
    """`item_id` is the product itself or a seller's offer."""
    id = view.params["product_id"]
    quantity = view.form.parse_integer("quantity", default=1)
    await view.run(ADD_ITEM, product_id=view.form["item_id"] or id, quantity=quantity)
    return view.redirect(f"/cart?{urlencode({'added': id})}", "added")


async def save_cart(view: View) -> Response:
    """Every button of the cart saves all typed quantities.

    A field that the customer left alone writes nothing, and a typed quantity replaces only the
    units that the page showed. "Check out" shows the cart again if it differs from the page.
    """
    form = view.form
    shown = _parse_shown(form)
    if form["remove"]:
        form[name_quantity_field(form["remove"])] = "0"
    fields = parse_fields({name_quantity_field(id): form.parse_integer for id in shown})
    typed = {id: fields[name_quantity_field(id)] for id in shown}
    if not form["context"]:  # a page of 0.10.0; without `shown`, a key covers only one change
        view.visit.idempotency_key = None
    for id, units in shown.items():
        if typed[id] != units:
            line = {"cart_id": form["cart"], "context": form["context"], "quantity": units}
            scope = {"shown": line} if form["context"] else {}
            await _set_line(view, id, typed[id], name_quantity_field(id), **scope)
    if form["checkout"] and any(typed.values()):
        stored = {line.product_id: line.quantity for line in (await view.run(GET_CART)).lines}
        if stored != {id: quantity for id, quantity in typed.items() if quantity}:
            return view.redirect("/cart", "cart_changed")
        return view.redirect("/checkout")
    return view.redirect("/cart", "removed" if form["remove"] else "")


def _parse_shown(form: Form) -> dict[str, int]:
    return {id: int(units) for units, id in _SHOWN_LINE.findall(form["shown"])}


def _reset_changed_fields(form: Form, lines: Sequence[common_pb2.Line]) -> None:
    """Show a refused form with the current quantity of each line that has changed since.

    The new page vouches for all units, so an old quantity would remove those that were added.
    """
    shown = _parse_shown(form)
    for line in lines:
        if shown.get(line.product_id, line.quantity) != line.quantity:
            form[name_quantity_field(line.product_id)] = str(line.quantity)


async def set_quantity(view: View) -> Response:
    quantity = view.form.parse_integer("quantity")
    await _set_line(view, view.params["product_id"], quantity, "quantity")
    return view.redirect("/cart")


async def _set_line(view: View, product_id: str, quantity: int, field: str, **more: object) -> None:
    try:
        if quantity:
            await view.run(SET_SHOWN_QUANTITY, product_id=product_id, quantity=quantity, **more)
        else:
            await view.run(REMOVE_SHOWN_ITEM, product_id=product_id, **more)
    except HttpError as error:
        if "quantity" in error.fields:
            raise invalid({field: error.fields["quantity"]}) from None
        raise


_CartPage = partial(Page, traffic=Traffic.CHECKOUT)
PAGES = (
    _CartPage("GET /cart", "use_cart", show_cart),
    _CartPage("POST /cart", "use_cart", save_cart, show_cart),
    _CartPage("POST /product/{product_id}/cart", "use_cart", add_item, show_product),
    _CartPage("POST /cart/{product_id}", "use_cart", set_quantity, show_cart),
    _CartPage(
        "POST /cart/{product_id}/remove",
        "use_cart",
        build_action(REMOVE_ITEM, "removed"),
        show_cart,
    ),
)
