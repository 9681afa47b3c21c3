"""The methods of `shop.v1.CartService`: parse, read or change the item, render. No rule is here.

request -> change: Cart -> Cart -> the item's next write (joined.py, documents.py) -> lines
"""

from collections.abc import Callable
from typing import TypeAlias

from dynamo_protos.shop import cart_pb2, cart_pb2_grpc, common_pb2
from dynamo_shop.cart.documents import CartTable, Draft, draft_of
from dynamo_shop.cart.logic import (
    Cart,
    added,
    all_added,
    cleared,
    context_of,
    joined,
    line_removed,
    lines,
    quantity_set,
)
from dynamo_shop.domain.errors import Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import once_begun
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.coalescer import Joined
from dynamo_shop.store.tables import TableSpec

CARTS = TableSpec("shop_cart", "crdt", {"ttl": "30d"})
"""Every change lets a cart live on for so long."""

Request: TypeAlias = (
    cart_pb2.AddItemRequest | cart_pb2.SetQuantityRequest | cart_pb2.RemoveItemRequest
)


class CartService(cart_pb2_grpc.CartServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        table = CartTable(host.tables.table(CARTS.name), host.wall_ms)
        self._carts = Joined[Draft](table, draft_of, lambda draft: draft)

    @reads
    async def GetCart(self, request: cart_pb2.GetCartRequest, timeout_ms: float) -> cart_pb2.Cart:
        """All lines."""
        check_id("cart_id", request.cart_id)
        return _rendered(request.cart_id, await self._carts.read(request.cart_id, timeout_ms))

    @changes
    async def AddItem(self, request: cart_pb2.AddItemRequest, timeout_ms: float) -> cart_pb2.Cart:
        """More of a product."""
        wanted = (request.product_id, request.quantity, request.request_id, self._wall_ms())
        return await self._changed(request, lambda cart: added(cart, *wanted), timeout_ms)

    @changes
    async def AddItems(self, request: cart_pb2.AddItemsRequest, timeout_ms: float) -> cart_pb2.Cart:
        """More of several products."""
        check_id("cart_id", request.cart_id)
        check_id("request_id", request.request_id)
        for line in request.lines:
            check_id("lines.product_id", line.product_id)
        quantities = {line.product_id: line.quantity for line in request.lines}
        if len(quantities) < len(request.lines):
            raise Refused("lines", "a product stands in it twice")
        wanted = (quantities, request.request_id, self._wall_ms())
        cart_id = request.cart_id
        return await self._change(cart_id, lambda cart: all_added(cart, *wanted), timeout_ms)

    @changes
    async def SetQuantity(
        self, request: cart_pb2.SetQuantityRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        """So many of a product."""
        wanted = (request.product_id, request.quantity, request.request_id, self._wall_ms())
        return await self._changed(request, lambda cart: quantity_set(cart, *wanted), timeout_ms)

    @changes
    async def RemoveItem(
        self, request: cart_pb2.RemoveItemRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        """No more of a product."""
        unwanted = (request.product_id, request.request_id, self._wall_ms())
        return await self._changed(request, lambda cart: line_removed(cart, *unwanted), timeout_ms)

    @changes
    async def ClearObserved(
        self, request: cart_pb2.ClearObservedRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        """Nothing of what was seen."""
        seen = (request.context, request.request_id, self._wall_ms())
        check_id("cart_id", request.cart_id)
        check_id("request_id", request.request_id)
        cart_id = request.cart_id
        return await self._change(cart_id, lambda cart: cleared(cart, *seen), timeout_ms)

    @changes
    async def MergeCarts(
        self, request: cart_pb2.MergeCartsRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        """A guest's cart beside what was there; it is emptied once the other has all of it."""
        source, target, now_ms = request.source_cart_id, request.cart_id, self._wall_ms()
        check_id("source_cart_id", source)
        check_id("cart_id", target)
        if source == target:
            raise Refused("source_cart_id", "a cart is not merged with itself")
        until = Deadline(timeout_ms)
        guest = (await self._carts.read(source, until.left_ms())).cart
        if not guest.marks:  # whoever emptied it had seen all of it in the other
            return _rendered(target, await self._carts.read(target, until.left_ms()))
        # An earlier try may have brought some of it, which perhaps one replica alone knows.
        both = await self._carts.changed(
            target,
            lambda draft: Draft(draft.seen, joined(draft.cart, guest, source, now_ms), True),
            until.left_ms(),
        )
        with once_begun():
            ids = list(guest.marks)
            await self._change(source, lambda cart: cart.without(ids, now_ms), until.left_ms())
        return _rendered(target, both)

    async def _changed(
        self, request: Request, change: Callable[[Cart], Cart], timeout_ms: float
    ) -> cart_pb2.Cart:
        check_id("cart_id", request.cart_id)
        check_id("product_id", request.product_id)
        check_id("request_id", request.request_id)
        return await self._change(request.cart_id, change, timeout_ms)

    async def _change(
        self, cart_id: str, change: Callable[[Cart], Cart], timeout_ms: float
    ) -> cart_pb2.Cart:
        draft = self._carts.changed(cart_id, lambda draft: draft.after(change), timeout_ms)
        return _rendered(cart_id, await draft)


def _rendered(cart_id: str, draft: Draft) -> cart_pb2.Cart:
    cart = draft.cart
    shown = [common_pb2.Line(product_id=id, quantity=quantity) for id, quantity in lines(cart)]
    return cart_pb2.Cart(cart_id=cart_id, lines=shown, context=context_of(cart))


SERVICE = Service(
    name="cart",
    grpc_names=("shop.v1.CartService",),
    make=CartService,
    register=cart_pb2_grpc.add_CartServiceServicer_to_server,
    tables=(CARTS,),
)
