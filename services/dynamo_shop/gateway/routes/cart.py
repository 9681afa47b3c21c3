"""The caller's cart. A guest's is identified by a cookie and merged into the user's after login."""

import asyncio
from dataclasses import replace
from functools import partial

from dynamo_protos.shop import cart_pb2
from dynamo_shop.domain.cart_contexts import hash_lines
from dynamo_shop.domain.errors import PeerFailed, UnshownLines
from dynamo_shop.gateway.cookies import GUEST, SHOWN_CART
from dynamo_shop.gateway.errors import invalid, translate_error
from dynamo_shop.gateway.route import ADDITION_ID, CART_ID, REQUEST_ID, Route
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.runtime.failures import after_first_write

_CartRoute = partial(Route, hide=("cart_id", "context", "has_unshown_lines"), lane="checkout")
_CHANGE = {"cart_id": CART_ID, "request_id": REQUEST_ID}


async def require_product(visit: Visit, product_id: str) -> None:
    """Raise HttpError unless the catalog sells the product, or cannot be asked."""
    try:
        await visit.call("catalog.GetProduct", product_id=product_id)
    except PeerFailed as error:
        if error.code == "NOT_FOUND":
            raise invalid({"product_id": "product_id is not in the catalog"}) from None


async def require_shown_lines(visit: Visit) -> None:
    """Raise HttpError if the caller last saw an incomplete cart, and the whole one differs.

    Checkout checks this too, by a mark in the cart. Unlike the cookie, that mark can be on
    an unreachable node.
    """
    if shown := visit.cookies.get(SHOWN_CART):
        cart = await visit.call(
            "cart.GetCart",
            cart_id=visit.cart_id,
            require_quorum=True,
            display=cart_pb2.CART_DISPLAY_NONE,
        )
        if cart.lines and _hash_lines(cart) != shown:  # a retry finds the cart empty
            raise translate_error(UnshownLines())
        visit.cookies.set(SHOWN_CART, "")


def _remember_shown(visit: Visit, cart: cart_pb2.Cart) -> cart_pb2.Cart:
    visit.cookies.set(SHOWN_CART, _hash_lines(cart) if cart.may_be_incomplete else "")
    return cart


def _hash_lines(cart: cart_pb2.Cart) -> str:
    return hash_lines((line.product_id, line.quantity) for line in cart.lines)


async def _get_cart(visit: Visit, request: cart_pb2.GetCartRequest) -> cart_pb2.Cart:
    return _remember_shown(visit, await visit.read_cart(is_shown=True))


async def _add_item(visit: Visit, request: cart_pb2.AddItemRequest) -> cart_pb2.Cart:
    await require_product(visit, request.product_id)
    return await _change(visit, "cart.AddItem", request)


async def _set_quantity(visit: Visit, request: cart_pb2.SetQuantityRequest) -> cart_pb2.Cart:
    await require_product(visit, request.product_id)
    return await _replace_line(visit, "cart.SetQuantity", request)


async def _remove_item(visit: Visit, request: cart_pb2.RemoveItemRequest) -> cart_pb2.Cart:
    return await _replace_line(visit, "cart.RemoveItem", request)


async def _replace_line(
    visit: Visit, rpc: str, request: cart_pb2.SetQuantityRequest | cart_pb2.RemoveItemRequest
) -> cart_pb2.Cart:
    """Change a line in all of the caller's carts, or fail: a merge would undo the change."""
    id = request.product_id
    if request.HasField("shown"):
        return await _replace_shown(visit, rpc, request)
    if visit.login_failure and all(
        id != line.product_id for line in (await visit.read_cart()).lines
    ):
        raise visit.login_failure
    has_one_cart = not visit.user_id or await visit.drain_other_carts()
    cart = await _change(visit, rpc, request)
    if not has_one_cart:
        remove = partial(
            visit.call,
            "cart.RemoveItem",
            product_id=id,
            request_id=request.request_id,
            display=cart_pb2.CART_DISPLAY_NONE,
        )
        with after_first_write():
            await asyncio.gather(*(remove(cart_id=other) for other in visit.list_other_carts()))
    return cart


async def _replace_shown(
    visit: Visit, rpc: str, request: cart_pb2.SetQuantityRequest | cart_pb2.RemoveItemRequest
) -> cart_pb2.Cart:
    """Change a line in the cart that has the units which a page showed."""
    source = request.shown.cart_id
    if visit.login_failure and source != visit.cart_id:
        raise visit.login_failure
    is_merged = not visit.user_id or await visit.drain_other_carts()
    cart = await _change(visit, rpc, request)
    if not is_merged and source in visit.list_other_carts():
        # The merge has yet to bring those units. An increase was made above.
        request.cart_id = source
        request.display = cart_pb2.CART_DISPLAY_NONE
        if getattr(request, "quantity", 0) < request.shown.quantity:
            with after_first_write():
                await visit.call(rpc, request)
    return cart


async def _change(
    visit: Visit,
    rpc: str,
    request: cart_pb2.AddItemRequest | cart_pb2.SetQuantityRequest | cart_pb2.RemoveItemRequest,
) -> cart_pb2.Cart:
    request.display = visit.cart_display
    if visit.cookies.get(GUEST):
        visit.cookies.renew(GUEST)  # as the change renews the cart
    return _remember_shown(visit, await visit.call(rpc, request))


GET_CART = _CartRoute(
    "GET /api/cart",
    "cart.GetCart",
    "use_cart",
    "Get the cart.",
    bind={"cart_id": CART_ID},
    handler=_get_cart,
)
ADD_ITEM = _CartRoute(
    "POST /api/cart/items",
    "cart.AddItem",
    "use_cart",
    "Add units of a product.",
    accept=("product_id", "quantity"),
    bind=_CHANGE | {"request_id": ADDITION_ID},
    handler=_add_item,
)
SET_QUANTITY = _CartRoute(
    "PUT /api/cart/items/{product_id}",
    "cart.SetQuantity",
    "use_cart",
    "Set a product's quantity.",
    accept=("quantity",),
    bind=_CHANGE,
    handler=_set_quantity,
)
REMOVE_ITEM = _CartRoute(
    "DELETE /api/cart/items/{product_id}",
    "cart.RemoveItem",
    "use_cart",
    "Remove a product.",
    bind=_CHANGE,
    handler=_remove_item,
)
SHOW_CART = replace(GET_CART, hide=())
SET_SHOWN_QUANTITY = replace(SET_QUANTITY, accept=("quantity", "shown"))
REMOVE_SHOWN_ITEM = replace(REMOVE_ITEM, accept=("shown",))
"""These three are for the cart's page, which knows what it has shown."""
ROUTES = (GET_CART, ADD_ITEM, SET_QUANTITY, REMOVE_ITEM)
