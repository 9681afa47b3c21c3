"""gRPC handlers for `shop.v1.InventoryService`; see inventory.proto."""

from collections import Counter
from collections.abc import Sequence
from functools import partial

from dynamo_protos.shop import common_pb2, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded
from dynamo_shop.domain.ids import check_id
from dynamo_shop.inventory.logic import (
    Reservation,
    ReservationState,
    Stock,
    build_reservation,
    extend_reservation,
)
from dynamo_shop.inventory.reservations import RESERVATIONS, STOCKS, Reservations
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.store.idempotency import get_first_call_ms
from dynamo_shop.store.tables import KEYS
from dynamo_shop.store.timers import TIMERS

PRODUCTS_MAX = 50
"""Products per GetAvailability call."""
TIMER_POLL_S = 2.0
"""Raising it delays the release of expired holds."""

_STATES = {
    ReservationState.HOLDING: inventory_pb2.RESERVATION_STATE_UNSPECIFIED,
    ReservationState.HELD: inventory_pb2.RESERVATION_STATE_HELD,
    ReservationState.COMMITTED: inventory_pb2.RESERVATION_STATE_COMMITTED,
    ReservationState.RELEASED: inventory_pb2.RESERVATION_STATE_RELEASED,
    ReservationState.REFUSED: inventory_pb2.RESERVATION_STATE_RELEASED,
}


class InventoryService(inventory_pb2_grpc.InventoryServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._reservations = Reservations(host)
        self._keys = host.tables.strong(KEYS.name)

    @read_rpc
    async def GetAvailability(
        self, request: inventory_pb2.GetAvailabilityRequest, timeout_ms: float
    ) -> inventory_pb2.GetAvailabilityResponse:
        product_ids = request.product_ids
        if not 1 <= len(product_ids) <= PRODUCTS_MAX:
            raise LimitExceeded(f"pass 1 to {PRODUCTS_MAX} product_ids, got {len(product_ids)}")
        for product_id in product_ids:
            check_id("product_ids", product_id)
        stocks = await self._reservations.stocks(product_ids, Deadline(timeout_ms))
        return inventory_pb2.GetAvailabilityResponse(
            stocks=[self._stock_to_proto(*pair) for pair in zip(product_ids, stocks, strict=True)]
        )

    @write_rpc
    async def Reserve(
        self, request: inventory_pb2.ReserveRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        check_id("reservation_id", request.reservation_id)
        requested = build_reservation(_parse_lines(request.lines), request.ttl_ms, self._wall_ms())
        held = self._reservations.reserve(request.reservation_id, requested, Deadline(timeout_ms))
        return _to_proto(request.reservation_id, await held)

    @write_rpc
    async def Extend(
        self, request: inventory_pb2.ExtendRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        check_id("reservation_id", request.reservation_id)
        deadline, key = Deadline(timeout_ms), request.idempotency_key
        fingerprint = ["extend", request.reservation_id, request.ttl_ms]
        first_ms = await get_first_call_ms(self._keys, key, fingerprint, self._wall_ms(), deadline)
        change = partial(extend_reservation, ttl_ms=request.ttl_ms, now_ms=first_ms)
        held = self._reservations.extend(request.reservation_id, change, deadline)
        return _to_proto(request.reservation_id, await held)

    @write_rpc
    async def Commit(
        self, request: inventory_pb2.CommitRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        check_id("reservation_id", request.reservation_id)
        sold = self._reservations.commit(request.reservation_id, Deadline(timeout_ms))
        return _to_proto(request.reservation_id, await sold)

    @write_rpc
    async def Release(
        self, request: inventory_pb2.ReleaseRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        check_id("reservation_id", request.reservation_id)
        released = self._reservations.release(request.reservation_id, Deadline(timeout_ms))
        return _to_proto(request.reservation_id, await released)

    @write_rpc
    async def Receive(
        self, request: inventory_pb2.ReceiveRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        if request.quantity < 1:
            raise InvalidArgument("quantity", f"quantity must be positive, got {request.quantity}")
        return await self._adjust(
            request.product_id, request.quantity, request.request_id, timeout_ms
        )

    @write_rpc
    async def Adjust(
        self, request: inventory_pb2.AdjustRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        return await self._adjust(
            request.product_id, request.difference, request.request_id, timeout_ms
        )

    async def work(self) -> None:
        """Release expired holds and delete old reservations."""
        await self._reservations.timers.watch(self._reservations.on_timer, TIMER_POLL_S)

    async def _adjust(
        self, product_id: str, difference: int, request_id: str, timeout_ms: float
    ) -> inventory_pb2.Stock:
        check_id("product_id", product_id)
        check_id("request_id", request_id)
        now_ms = self._wall_ms()
        stock = await self._reservations.change_stock(
            product_id,
            lambda stock: stock.apply_change(difference, request_id, now_ms),
            Deadline(timeout_ms),
        )
        return self._stock_to_proto(product_id, stock)

    def _stock_to_proto(self, product_id: str, stock: Stock) -> inventory_pb2.Stock:
        held = stock.held(self._wall_ms())
        return inventory_pb2.Stock(
            product_id=product_id,
            on_hand=stock.on_hand,
            held=held,
            available=stock.on_hand - held,
        )


def _parse_lines(requested: Sequence[common_pb2.Line]) -> Counter[str]:
    """Return the quantity per product, rejecting duplicates."""
    lines = Counter({line.product_id: line.quantity for line in requested})
    if len(lines) < len(requested):
        raise InvalidArgument("lines", "lines has a duplicate product; list each once")
    return lines


def _to_proto(reservation_id: str, reservation: Reservation) -> inventory_pb2.Reservation:
    return inventory_pb2.Reservation(
        reservation_id=reservation_id,
        state=_STATES[reservation.state],
        lines=[common_pb2.Line(product_id=id, quantity=count) for id, count in reservation.lines],
        expires_ms=reservation.expires_ms,
    )


SERVICE = Service(
    name="inventory",
    grpc_names=("shop.v1.InventoryService",),
    make=InventoryService,
    register=inventory_pb2_grpc.add_InventoryServiceServicer_to_server,
    tables=(STOCKS, RESERVATIONS, TIMERS, KEYS),
    work=InventoryService.work,
)
