"""gRPC handlers for `shop.v1.InventoryService`; see inventory.proto."""

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from dynamo_protos.shop import common_pb2, inventory_pb2, inventory_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, NotFound
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE, check_id
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.clients.references import check_warehouse, is_unknown_product
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.inventory.allocations import NOT_COMMITTED
from dynamo_shop.services.inventory.counts import StockCounts
from dynamo_shop.services.inventory.indexer import ShortageIndexer
from dynamo_shop.services.inventory.levels import LevelEvents, render_stock
from dynamo_shop.services.inventory.listing import (
    drop_removed,
    list_indexed,
    list_stock,
    needs_scan,
)
from dynamo_shop.services.inventory.logic import (
    TTL_MS_MIN,
    WAREHOUSES_MAX,
    Reservation,
    ReservationState,
    Stock,
    build_reservation,
    check_quantity,
    extend_reservation,
)
from dynamo_shop.services.inventory.reservations import RESERVATIONS, STOCKS, Reservations
from dynamo_shop.services.inventory.routing import take_units
from dynamo_shop.services.inventory.shortages import INDEX, ShortageIndex
from dynamo_shop.store.idempotency import get_first_call_ms
from dynamo_shop.store.paging import parse_limit
from dynamo_shop.store.tables import KEYS
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.deadline import Deadline

PRODUCTS_MAX = 500
"""Products per GetAvailability call."""
SET_BATCH_MAX = 500
PAGE_DEFAULT, PAGE_MAX = 50, 200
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
        self.calls, self._wall_ms, self._peers = host.calls, host.wall_ms, host.peers
        self._stocks = host.tables.strong(STOCKS.name)
        self._levels = LevelEvents(host, self._stocks)
        self._reservations = Reservations(host, self._levels)
        self._counts = StockCounts(host, self._reservations, self._levels)
        self._index, self._indexer = ShortageIndex(host.tables), ShortageIndexer(host, self._levels)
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
        channel, now_ms = _parse_optional_id("channel", request.channel), self._wall_ms()
        if request.partial_after_ms:
            deadline = Deadline(min(timeout_ms, request.partial_after_ms))
            readable = await self._reservations.find_readable_stocks(product_ids, deadline)
            pairs = [(id, readable[id]) for id in product_ids if id in readable]
        else:
            stocks = await self._reservations.stocks(product_ids, Deadline(timeout_ms))
            pairs = list(zip(product_ids, stocks, strict=True))
        return inventory_pb2.GetAvailabilityResponse(
            stocks=[render_stock(id, stock, now_ms, channel) for id, stock in pairs]
        )

    @read_rpc
    async def ListStock(
        self, request: inventory_pb2.ListStockRequest, timeout_ms: float
    ) -> inventory_pb2.ListStockResponse:
        limit, now_ms = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX), self._wall_ms()
        deadline, pending = Deadline(timeout_ms), self._levels.list_pending()
        if needs_scan(request) or not await self._indexer.is_complete(deadline):
            listing = list_stock(self._stocks, self._peers, request, limit, deadline.left_ms())
            found, token = await listing
            found = await drop_removed(self._index, found, request, deadline)
        else:
            listing = list_indexed(self._stocks, self._index, pending, request, limit, deadline)
            found, token = await listing
        stocks = [render_stock(id, stock, now_ms) for id, stock in found.items()]
        return inventory_pb2.ListStockResponse(stocks=stocks, next_page_token=token)

    @write_rpc
    async def Reserve(
        self, request: inventory_pb2.ReserveRequest, timeout_ms: float
    ) -> inventory_pb2.Reservation:
        check_id("reservation_id", request.reservation_id)
        requested = build_reservation(_parse_lines(request.lines), request.ttl_ms, self._wall_ms())
        requested = requested._replace(channel=_parse_optional_id("channel", request.channel))
        held = self._reservations.reserve(
            request.reservation_id, requested, Deadline(timeout_ms), request.will_retry
        )
        return _to_proto(request.reservation_id, await held)

    @write_rpc
    async def PrepareReservation(
        self, request: inventory_pb2.ReserveRequest, timeout_ms: float
    ) -> inventory_pb2.PrepareReservationResponse:
        check_id("reservation_id", request.reservation_id)
        requested = build_reservation(_parse_lines(request.lines), TTL_MS_MIN, self._wall_ms())
        await self._reservations.prepare(request.reservation_id, requested, Deadline(timeout_ms))
        return inventory_pb2.PrepareReservationResponse()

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
        sold = self._reservations.commit(
            request.reservation_id, Deadline(timeout_ms), request.keep_holds
        )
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
        deadline = Deadline(timeout_ms)
        shares = _assign(request.warehouse_id, request.quantity)
        if _parse_optional_id("reservation_id", request.reservation_id):
            shares = await self._find_origins(request, deadline) or shares
        return await self._adjust(request.product_id, shares, request.request_id, deadline)

    @write_rpc
    async def Adjust(
        self, request: inventory_pb2.AdjustRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        check_quantity("difference", abs(request.difference))
        shares, deadline = _assign(request.warehouse_id, request.difference), Deadline(timeout_ms)
        if request.require_product:
            await self._check_product(request.product_id, deadline)
        await self._check_target(request.product_id, "warehouse_id", request.warehouse_id, deadline)
        id, seen = request.request_id, request.expected_on_hand
        expected = seen if request.HasField("expected_on_hand") else None
        return await self._adjust(
            request.product_id, shares, id, deadline, expected, request.validate_only
        )

    @write_rpc
    async def BatchSetStock(
        self, request: inventory_pb2.BatchSetStockRequest, timeout_ms: float
    ) -> inventory_pb2.BatchSetStockResponse:
        units = request.units
        _parse_optional_id("reset_id", request.reset_id)
        _parse_optional_id("request_id", request.request_id)
        if not 1 <= len(units) <= SET_BATCH_MAX:
            raise LimitExceeded(
                f"pass the units of 1 to {SET_BATCH_MAX} products, got {len(units)}"
            )
        for product_id, count in units.items():
            check_id("units", product_id)
            check_quantity("units", count, 0)
        for product_id, count in request.sold.items():
            if product_id not in units or count < 0:
                problem = f"{product_id[:64]!r} needs an entry in units, and 0 or more sales"
                raise InvalidArgument("sold", problem)
        if not {*request.expected_totals} <= {*units}:
            raise InvalidArgument("expected_totals", "each product needs an entry in units")
        return await self._counts.set_all(request, Deadline(timeout_ms))

    @write_rpc
    async def Transfer(
        self, request: inventory_pb2.TransferRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        source, target, id = request.from_warehouse_id, request.to_warehouse_id, request.request_id
        check_id("from_warehouse_id", source)
        check_id("to_warehouse_id", target)
        check_id("request_id", id)
        deadline = Deadline(timeout_ms)
        await self._check_product(request.product_id, deadline)
        await self._check_target(request.product_id, "to_warehouse_id", target, deadline)
        return await self._change(
            request.product_id,
            lambda stock: stock.transfer(source, target, request.quantity, id, self._wall_ms()),
            deadline,
        )

    @write_rpc
    async def SetQuota(
        self, request: inventory_pb2.SetQuotaRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        check_id("channel", request.channel)
        check_id("request_id", request.request_id)
        units, now_ms = request.units if request.HasField("units") else None, self._wall_ms()
        await self._check_product(request.product_id, deadline := Deadline(timeout_ms))
        return await self._change(
            request.product_id,
            lambda stock: stock.with_quota(request.channel, units, request.request_id, now_ms),
            deadline,
        )

    @write_rpc
    async def SetReorderPoint(
        self, request: inventory_pb2.SetReorderPointRequest, timeout_ms: float
    ) -> inventory_pb2.Stock:
        check_quantity("units", request.units, 0)
        await self._check_product(request.product_id, deadline := Deadline(timeout_ms))
        return await self._change(
            request.product_id,
            lambda stock: stock._replace(reorder_point=request.units),
            deadline,
        )

    @write_rpc
    async def Allocate(
        self, request: inventory_pb2.AllocateRequest, timeout_ms: float
    ) -> inventory_pb2.AllocateResponse:
        check_id("reservation_id", request.reservation_id)
        if (count := len(request.warehouse_ids)) > WAREHOUSES_MAX:
            raise LimitExceeded(f"pass at most {WAREHOUSES_MAX} warehouse_ids, got {count}")
        taken = await self._reservations.allocations.allocate(
            request.reservation_id, request.warehouse_ids, Deadline(timeout_ms)
        )
        lines: dict[str, list[common_pb2.Line]] = {}
        for product_id, shares in sorted(taken.items()):
            for warehouse_id, units in shares.items():
                line = common_pb2.Line(product_id=product_id, quantity=units)
                lines.setdefault(warehouse_id, []).append(line)
        return inventory_pb2.AllocateResponse(
            allocations=[
                inventory_pb2.Allocation(warehouse_id=id, lines=lines[id]) for id in sorted(lines)
            ]
        )

    async def work(self) -> None:
        """Release expired holds, delete old reservations, publish events and maintain the index."""
        reservations = self._reservations
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(reservations.timers.watch(reservations.on_timer, TIMER_POLL_S))
            tasks.create_task(self._levels.run())
            tasks.create_task(self._indexer.follow_catalog())
            tasks.create_task(self._indexer.follow_events())

    async def _check_product(self, id: str, deadline: Deadline) -> None:
        """Stock that exists can be managed even if the catalog does not list it yet."""
        stock = await self._read_stock(id, deadline)
        if stock.on_hand or stock.shipped:
            return
        if await is_unknown_product(self._peers, id, deadline, even_removed=True):
            raise NotFound(f"there is no product {id!r}")

    async def _check_target(self, product_id: str, field: str, id: str, deadline: Deadline) -> None:
        """Units that are in an unknown warehouse already can still be corrected."""
        if id and id not in (await self._read_stock(product_id, deadline)).warehouses:
            await check_warehouse(self._peers, field, id, deadline)

    async def _read_stock(self, product_id: str, deadline: Deadline) -> Stock:
        check_id("product_id", product_id)
        (stock,) = await self._reservations.stocks([product_id], deadline)
        return stock

    async def _find_origins(
        self, request: inventory_pb2.ReceiveRequest, deadline: Deadline
    ) -> Mapping[str, int]:
        """Return the warehouses that cancelled units came from, if the reservation still knows."""
        try:
            taken = await self._reservations.allocations.allocate(
                request.reservation_id, (), deadline
            )
        except FailedPrecondition as error:
            if error.reason != NOT_COMMITTED:
                raise
            return {}
        origins = taken.get(request.product_id, {})
        shares = take_units(request.quantity, origins, list(origins))
        return shares if sum(shares.values()) == request.quantity else {}

    async def _adjust(
        self,
        product_id: str,
        shares: Mapping[str, int],
        request_id: str,
        deadline: Deadline,
        expected_on_hand: int | None = None,
        validate_only: bool = False,
    ) -> inventory_pb2.Stock:
        check_id("request_id", request_id)
        difference, now_ms = sum(shares.values()), self._wall_ms()

        def apply(stock: Stock) -> Stock:
            if request_id not in stock.changes and expected_on_hand not in (None, stock.on_hand):
                message = f"the stock is now {stock.on_hand:,}, not {expected_on_hand:,}; check it"
                raise FailedPrecondition("STOCK_CHANGED", message)
            return stock.apply_change(difference, request_id, now_ms, shares)

        if validate_only:
            apply(stock := await self._read_stock(product_id, deadline))
            return render_stock(product_id, stock, now_ms)
        return await self._change(product_id, apply, deadline)

    async def _change(
        self, product_id: str, change: Callable[[Stock], Stock], deadline: Deadline
    ) -> inventory_pb2.Stock:
        check_id("product_id", product_id)
        stock = await self._reservations.change_stock(product_id, change, deadline)
        return render_stock(product_id, stock, self._wall_ms())


def _assign(warehouse_id: str, units: int) -> Mapping[str, int]:
    return {_parse_optional_id("warehouse_id", warehouse_id) or DEFAULT_WAREHOUSE: units}


def _parse_optional_id(field: str, id: str) -> str:
    if id:
        check_id(field, id)
    return id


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
    tables=(STOCKS, INDEX, RESERVATIONS, declare_timers("reservation", "stock-level"), KEYS),
    work=InventoryService.work,
    uses=("catalog", "events", "warehouse"),
)
