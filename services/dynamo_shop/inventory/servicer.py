"""The methods of `shop.v1.InventoryService`: parse, call, render. No rule is here."""

from collections import Counter
from collections.abc import Sequence
from functools import partial

from dynamo_protos.shop import common_pb2, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.domain.errors import Full, Refused
from dynamo_shop.domain.ids import check_id
from dynamo_shop.inventory.logic import Reservation, State, Stock, extended, wanted
from dynamo_shop.inventory.reservations import RESERVATIONS, STOCKS, Reservations
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host, Service
from dynamo_shop.store.idempotency import first_time
from dynamo_shop.store.tables import KEYS
from dynamo_shop.store.timers import ALARMS

PRODUCTS_MAX = 50
"""Asked for at once."""
RING_INTERVAL_S = 2.0
"""Between two looks for what is over its time. Raising it: goods come back later."""

_STATES = {
    State.HOLDING: inventory_pb2.RESERVATION_STATE_UNSPECIFIED,
    State.HELD: inventory_pb2.RESERVATION_STATE_HELD,
    State.COMMITTED: inventory_pb2.RESERVATION_STATE_COMMITTED,
    State.RELEASED: inventory_pb2.RESERVATION_STATE_RELEASED,
    State.REFUSED: inventory_pb2.RESERVATION_STATE_RELEASED,
}


class InventoryService(inventory_pb2_grpc.InventoryServiceServicer):
    """The servicer."""

    def __init__(self, host: Host) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._reservations = Reservations(host)
        self._keys = host.tables.strong(KEYS.name)

    @reads
    async def GetAvailability(
        self, request: inventory_pb2.GetAvailabilityRequest, timeout_ms: float
    ) -> inventory_pb2.GetAvailabilityResponse:
        """What could be held."""
        product_ids = request.product_ids
        if not 1 <= len(product_ids) <= PRODUCTS_MAX:
            raise Full(f"{len(product_ids)} products are not 1 to {PRODUCTS_MAX}")
        for product_id in product_ids:
            check_id("product_ids", product_id)
        stocks = await self._reservations.stocks(product_ids, Deadline(timeout_ms))
        return inventory_pb2.GetAvailabilityResponse(
            stocks=[self._told(*pair) for pair in zip(product_ids, stocks, strict=True)]
        )

    @changes
    async def Reserve(
        self, request: inventory_pb2.ReserveRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        """Hold all or nothing."""
        check_id("reservation_id", request.reservation_id)
        begun = wanted(_lines(request.lines), request.ttl_ms, self._wall_ms())
        held = self._reservations.reserve(request.reservation_id, begun, Deadline(timeout_ms))
        return _rendered(request.reservation_id, await held)

    @changes
    async def Extend(
        self, request: inventory_pb2.ExtendRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        """Hold for longer."""
        check_id("reservation_id", request.reservation_id)
        until, key = Deadline(timeout_ms), request.idempotency_key
        asked = ["extend", request.reservation_id, request.ttl_ms]
        first_ms = await first_time(self._keys, key, asked, self._wall_ms(), until)
        change = partial(extended, ttl_ms=request.ttl_ms, now_ms=first_ms)
        held = self._reservations.extend(request.reservation_id, change, until)
        return _rendered(request.reservation_id, await held)

    @changes
    async def Commit(
        self, request: inventory_pb2.CommitRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        """Sold."""
        check_id("reservation_id", request.reservation_id)
        sold = self._reservations.commit(request.reservation_id, Deadline(timeout_ms))
        return _rendered(request.reservation_id, await sold)

    @changes
    async def Release(
        self, request: inventory_pb2.ReleaseRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        """Given back."""
        check_id("reservation_id", request.reservation_id)
        released = self._reservations.release(request.reservation_id, Deadline(timeout_ms))
        return _rendered(request.reservation_id, await released)

    @changes
    async def Receive(
        self, request: inventory_pb2.ReceiveRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        """More on the shelves."""
        if request.quantity < 1:
            raise Refused("quantity", f"{request.quantity} is nothing to receive")
        return await self._changed(
            request.product_id, request.quantity, request.request_id, timeout_ms
        )

    @changes
    async def Adjust(
        self, request: inventory_pb2.AdjustRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        """More or fewer than was known."""
        return await self._changed(
            request.product_id, request.difference, request.request_id, timeout_ms
        )

    async def work(self) -> None:
        """Give back what is held past its time, and forget what is long over."""
        await self._reservations.alarms.watch(self._reservations.look, RING_INTERVAL_S)

    async def _changed(
        self, product_id: str, difference: int, request_id: str, timeout_ms: float
    ) -> inventory_pb2.Stock:
        check_id("product_id", product_id)
        check_id("request_id", request_id)
        now_ms = self._wall_ms()
        stock = await self._reservations.change_stock(
            product_id,
            lambda stock: stock.changed(difference, request_id, now_ms),
            Deadline(timeout_ms),
        )
        return self._told(product_id, stock)

    def _told(self, product_id: str, stock: Stock) -> inventory_pb2.Stock:
        held = stock.held(self._wall_ms())
        return inventory_pb2.Stock(
            product_id=product_id,
            on_hand=stock.on_hand,
            held=held,
            available=stock.on_hand - held,
        )


def _lines(said: Sequence[common_pb2.Line]) -> Counter[str]:
    """So many of each product. Raises Refused if one stands twice."""
    lines = Counter({line.product_id: line.quantity for line in said})
    if len(lines) < len(said):
        raise Refused("lines", "a product stands in it twice")
    return lines


def _rendered(reservation_id: str, known: Reservation) -> inventory_pb2.Reservation:
    return inventory_pb2.Reservation(
        reservation_id=reservation_id,
        state=_STATES[known.state],
        lines=[common_pb2.Line(product_id=id, quantity=count) for id, count in known.lines],
        expires_ms=known.expires_ms,
    )


SERVICE = Service(
    name="inventory",
    grpc_names=("shop.v1.InventoryService",),
    make=InventoryService,
    register=inventory_pb2_grpc.add_InventoryServiceServicer_to_server,
    tables=(STOCKS, RESERVATIONS, ALARMS, KEYS),
    work=InventoryService.work,
)
