"""gRPC handlers for `shop.v1.CartService`; see cart.proto."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeAlias

from dynamo_client import DynamoError, Unavailable
from dynamo_client.commerce.cart_state import EMPTY, CartState, lines
from dynamo_protos.shop import cart_pb2, cart_pb2_grpc, common_pb2, privacy_pb2
from dynamo_protos.shop.cart_pb2 import CART_DISPLAY_NONE, CART_DISPLAY_PART, CART_DISPLAY_WHOLE
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.runtime.calls import poll_rpc, read_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.long_poll import Waiters, limit_wait_ms
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.cart.documents import (
    ALL_REPLICAS_WAIT_MS,
    CartDraft,
    CartTable,
    build_draft,
)
from dynamo_shop.services.cart.logic import (
    ShownLine,
    add_item,
    add_items,
    change_shown_line,
    clear_observed,
    context_of,
    merge_guest_cart,
    remove_line,
    set_quantity,
)
from dynamo_shop.services.cart.shown import (
    end_marks,
    has_unshown_lines,
    inherit_mark,
    list_open_marks,
    record_view,
)
from dynamo_shop.store.coalescer import WriteCoalescer
from dynamo_shop.store.isolation import QUORUM_WAIT_MS
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

CARTS = TableSpec("shop_cart", "crdt", {"ttl": "30d"})
"""Every change renews the TTL."""

Display: TypeAlias = cart_pb2.CartDisplay.ValueType
Request: TypeAlias = (
    cart_pb2.AddItemRequest | cart_pb2.SetQuantityRequest | cart_pb2.RemoveItemRequest
)


class CartService(cart_pb2_grpc.CartServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._documents = host.tables.table(CARTS.name)
        count = host.calls.metrics.cart_fallback_writes.inc
        self._table = CartTable(
            self._documents,
            host.wall_ms,
            host.tables.isolation,
            host.tables.watch_handoff(),
            on_fallback=count,
        )
        self._carts = WriteCoalescer[CartDraft](self._table, build_draft, lambda draft: draft)
        self._replicas = host.tables.count_replicas(CARTS.name)
        self._waiters, self._silence = Waiters(), host.tables.isolation.silence

    @read_rpc
    async def GetCart(self, request: cart_pb2.GetCartRequest, timeout_ms: float) -> cart_pb2.Cart:
        check_id("cart_id", request.cart_id)
        deadline = Deadline(timeout_ms)
        if request.guest_cart_id and not request.require_all_views:
            raise InvalidArgument("guest_cart_id", "guest_cart_id needs require_all_views")
        if request.require_quorum or request.require_all_views:
            draft = await self._read_for_purchase(request, deadline)
        elif request.require_replica:
            draft = await self._table.read_replica(request.cart_id, timeout_ms)
        else:
            draft = await self._carts.read(request.cart_id, timeout_ms)
        return await self._show(request.cart_id, draft, request.display, deadline)

    @read_rpc
    async def GetQuorumState(
        self, request: cart_pb2.GetQuorumStateRequest, timeout_ms: float
    ) -> cart_pb2.QuorumState:
        return cart_pb2.QuorumState(is_silent=await self._silence.check())

    @poll_rpc
    async def WatchCart(
        self, request: cart_pb2.WatchCartRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        id, deadline = request.cart_id, Deadline(timeout_ms)
        check_id("cart_id", id)
        draft = await self._waiters.poll(
            id,
            lambda: self._carts.read(id, deadline.left_ms()),
            lambda draft: context_of(draft.cart) != request.context,
            limit_wait_ms(request.wait_ms, timeout_ms),
        )
        return await self._show(id, draft, CART_DISPLAY_WHOLE, deadline)

    @write_rpc
    async def AddItem(self, request: cart_pb2.AddItemRequest, timeout_ms: float) -> cart_pb2.Cart:
        arguments = (request.product_id, request.quantity, request.request_id, self._wall_ms())
        return await self._change_line(request, lambda cart: add_item(cart, *arguments), timeout_ms)

    @write_rpc
    async def AddItems(self, request: cart_pb2.AddItemsRequest, timeout_ms: float) -> cart_pb2.Cart:
        check_id("cart_id", request.cart_id)
        check_id("request_id", request.request_id)
        for line in request.lines:
            check_id("lines.product_id", line.product_id)
        quantities = {line.product_id: line.quantity for line in request.lines}
        if len(quantities) < len(request.lines):
            raise InvalidArgument("lines", "lines has a duplicate product; list each once")
        arguments = (quantities, request.request_id, self._wall_ms())
        cart_id = request.cart_id
        return await self._change(
            cart_id, lambda cart: add_items(cart, *arguments), CART_DISPLAY_WHOLE, timeout_ms
        )

    @write_rpc
    async def SetQuantity(
        self, request: cart_pb2.SetQuantityRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        if request.HasField("shown"):
            return await self._change_shown(request, request.quantity, timeout_ms)
        arguments = (request.product_id, request.quantity, request.request_id, self._wall_ms())
        return await self._change_line(
            request, lambda cart: set_quantity(cart, *arguments), timeout_ms
        )

    @write_rpc
    async def RemoveItem(
        self, request: cart_pb2.RemoveItemRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        if request.HasField("shown"):
            return await self._change_shown(request, 0, timeout_ms)
        arguments = (request.product_id, request.request_id, self._wall_ms())
        return await self._change_line(
            request, lambda cart: remove_line(cart, *arguments), timeout_ms
        )

    @write_rpc
    async def ClearObserved(
        self, request: cart_pb2.ClearObservedRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        seen = (request.context, request.request_id, self._wall_ms())
        check_id("cart_id", request.cart_id)
        check_id("request_id", request.request_id)
        cart_id, deadline = request.cart_id, Deadline(timeout_ms)
        if request.omit_lines:
            with suppress(Unavailable):  # the full change can do with one replica
                await self._table.add(cart_id, clear_observed(EMPTY, *seen), timeout_ms / 2)
                self._waiters.notify(cart_id)
                return cart_pb2.Cart(cart_id=cart_id)
        return await self._change(
            cart_id, lambda cart: clear_observed(cart, *seen), CART_DISPLAY_NONE, deadline.left_ms()
        )

    @write_rpc
    async def MergeCarts(
        self, request: cart_pb2.MergeCartsRequest, timeout_ms: float
    ) -> cart_pb2.Cart:
        """Empty the guest cart only after the target has all its content."""
        source, target, now_ms = request.source_cart_id, request.cart_id, self._wall_ms()
        check_id("source_cart_id", source)
        check_id("cart_id", target)
        if source == target:
            raise InvalidArgument("source_cart_id", "source_cart_id must differ from cart_id")
        if request.until_ms < 0:
            raise InvalidArgument("until_ms", f"until_ms {request.until_ms} must not be negative")
        deadline = Deadline(timeout_ms)
        display = CART_DISPLAY_NONE if request.omit_lines else request.display
        if request.require_all_replicas:
            guest = (await self._read_all(source, timeout_ms)).cart
        elif request.omit_lines:
            guest = (await self._table.read_quorum(source, timeout_ms)).cart
        else:
            other, own = await self._table.read_pair(source, target, timeout_ms)
            guest = other.cart
            if own and guest == EMPTY:  # otherwise `own` may precede the merge that emptied it
                return await self._show(target, own, display, deadline)
        if request.until_ms:
            guest = guest.until(request.until_ms)
        if request.omit_lines and guest == EMPTY:
            return cart_pb2.Cart(cart_id=target)
        marks = list_open_marks(guest)
        if not (guest.edits or marks):  # it is emptied only after a completed merge
            current = await self._carts.read(target, deadline.left_ms())
            if merge_guest_cart(current.cart, guest, source, now_ms) is current.cart:
                return await self._show(target, current, display, deadline)

        def merge(draft: CartDraft) -> CartDraft:
            cart = inherit_mark(merge_guest_cart(draft.cart, guest, source, now_ms), marks, now_ms)
            # Treat this as a retry: an earlier attempt may have reached only one replica.
            return self._record_view(draft._replace(cart=cart, is_retry=True), display)

        both = await self._carts.apply_change(target, merge, deadline.left_ms())
        self._waiters.notify(target)

        def empty(draft: CartDraft) -> CartDraft:
            rest = end_marks(draft.cart.without(guest.edits, now_ms), marks)
            return draft._replace(cart=rest, moved=draft.moved.union(guest.edits))

        with after_first_write():
            await self._carts.apply_change(source, empty, deadline.left_ms())
        self._waiters.notify(source)
        return _to_proto(target, both, display)

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        check_id("user_id", request.user_id)
        cart = _to_proto(
            request.user_id, await self._table.read_replica(request.user_id, timeout_ms)
        )
        return privacy_pb2.UserData(records=[build_user_record("cart", cart)] if cart.lines else [])

    @write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        check_id("user_id", request.user_id)
        await self._documents.map(request.user_id, timeout_ms=timeout_ms).clear()
        return privacy_pb2.Erasure()

    async def _read_for_purchase(
        self, request: cart_pb2.GetCartRequest, deadline: Deadline
    ) -> CartDraft:
        id = request.cart_id
        guests: list[CartDraft] = []
        if request.require_all_views:
            ids = [id]
            if request.guest_cart_id:
                check_id("guest_cart_id", request.guest_cart_id)
                ids.append(request.guest_cart_id)
            draft, *guests = await self._table.read_settled(ids, self._replicas, deadline.left_ms())
        else:
            draft = await self._table.read_quorum(id, deadline.left_ms())
        allow_missing = request.allow_missing_replica
        draft = await self._table.confirm_empty(
            id, draft, self._replicas, deadline.left_ms(), allow_missing=allow_missing
        )
        for guest in guests:  # the merge may have missed its marks
            marks = list_open_marks(guest.cart)
            draft = draft._replace(cart=inherit_mark(draft.cart, marks, self._wall_ms()))
        return draft

    async def _change_shown(
        self,
        request: cart_pb2.SetQuantityRequest | cart_pb2.RemoveItemRequest,
        quantity: int,
        timeout_ms: float,
    ) -> cart_pb2.Cart:
        shown = ShownLine(request.shown.cart_id, request.shown.context, request.shown.quantity)
        arguments = (shown, request.product_id, quantity, request.request_id, self._wall_ms())
        return await self._change_line(
            request, lambda cart: change_shown_line(cart, *arguments), timeout_ms
        )

    async def _change_line(
        self, request: Request, change: Callable[[CartState], CartState], timeout_ms: float
    ) -> cart_pb2.Cart:
        check_id("cart_id", request.cart_id)
        check_id("product_id", request.product_id)
        check_id("request_id", request.request_id)
        deadline, observed = Deadline(timeout_ms), EMPTY
        if not isinstance(request, cart_pb2.AddItemRequest):
            try:  # a quorum can miss an edit, which would then return
                observed = (await self._read_all(request.cart_id, timeout_ms)).cart
            except Unavailable:  # without any replica, the change would replace nothing
                observed = (
                    await self._table.read_replica(request.cart_id, deadline.left_ms())
                ).cart
            timeout_ms = deadline.left_ms()
        return await self._change(request.cart_id, change, request.display, timeout_ms, observed)

    async def _read_all(self, cart_id: str, timeout_ms: float) -> CartDraft:
        wait_ms = min(ALL_REPLICAS_WAIT_MS, timeout_ms / 2)
        return await self._table.read_all(cart_id, self._replicas, wait_ms)

    async def _change(
        self,
        cart_id: str,
        change: Callable[[CartState], CartState],
        display: Display,
        timeout_ms: float,
        observed: CartState = EMPTY,
    ) -> cart_pb2.Cart:
        after = await self._carts.apply_change(
            cart_id,
            lambda draft: self._record_view(draft.including(observed).after(change), display),
            timeout_ms,
        )
        self._waiters.notify(cart_id)
        return _to_proto(cart_id, after, display)

    async def _show(
        self, cart_id: str, draft: CartDraft, display: Display, deadline: Deadline
    ) -> cart_pb2.Cart:
        """Return a cart that was only read. This writes during an outage, and once after it.

        An incomplete cart is not shown unless its mark is stored.
        """
        shown = self._record_view(draft, display)
        if shown.cart is not draft.cart:
            save = partial(self._table.save_marks, cart_id, shown.cart.delta_since(draft.cart))
            if _is_incomplete(draft, display):
                await save(deadline.left_ms(), use_one=True)
            else:
                with suppress(DynamoError):  # the next view ends the marks
                    await save(min(QUORUM_WAIT_MS, deadline.left_ms()), use_one=False)
        return _to_proto(cart_id, shown, display)

    def _record_view(self, draft: CartDraft, display: Display) -> CartDraft:
        if display == CART_DISPLAY_NONE:
            return draft
        is_complete = not _is_incomplete(draft, display)
        return draft._replace(
            cart=record_view(draft.cart, self._wall_ms(), is_complete=is_complete)
        )


def _is_incomplete(draft: CartDraft, display: Display) -> bool:
    return draft.may_be_incomplete or display == CART_DISPLAY_PART


def _to_proto(
    cart_id: str, draft: CartDraft, display: Display = CART_DISPLAY_NONE
) -> cart_pb2.Cart:
    cart = draft.cart
    items = [common_pb2.Line(product_id=id, quantity=quantity) for id, quantity in lines(cart)]
    return cart_pb2.Cart(
        cart_id=cart_id,
        lines=items,
        context=context_of(cart),
        may_be_incomplete=_is_incomplete(draft, display),
        has_unshown_lines=has_unshown_lines(cart, is_complete=not draft.may_be_incomplete),
    )


SERVICE = Service(
    name="cart",
    grpc_names=("shop.v1.CartService",),
    make=CartService,
    register=cart_pb2_grpc.add_CartServiceServicer_to_server,
    tables=(CARTS,),
)
