"""gRPC handlers for `shop.v1.WarehouseService`; see warehouse.proto."""

import hashlib
from contextlib import suppress
from functools import partial

from dynamo_protos.shop import (
    common_pb2,
    inventory_pb2,
    inventory_pb2_grpc,
    order_pb2,
    order_pb2_grpc,
    warehouse_pb2,
    warehouse_pb2_grpc,
)
from dynamo_protos.shop.warehouse_pb2 import Pick, PickJob, ReturnReceipt, Warehouse
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, LimitExceeded, PeerFailed
from dynamo_shop.domain.ids import DEFAULT_WAREHOUSE, check_id
from dynamo_shop.domain.order_accounts import find_hold
from dynamo_shop.domain.orders import count_units, drop_refunded_units
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.warehouse import jobs
from dynamo_shop.services.warehouse.board import JOBS, OPEN_JOBS, JobBoard, require_job
from dynamo_shop.services.warehouse.locations import normalize_warehouse, rank_warehouses
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.paging import parse_limit
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each
from dynamo_shop.util.deadline import Deadline

WAREHOUSES = TableSpec("shop_warehouse", "lww")

WAREHOUSES_MAX = 500
"""Raising it slows the routing of every order."""
CACHE_TTL_S = 2.0
"""How long another process may route without a new warehouse."""
PAGE_DEFAULT, PAGE_MAX = 20, 100
TIMER_POLL_S, RESTOCK_CONCURRENCY = 2.0, 16
_ALL = "all"


class WarehouseService(warehouse_pb2_grpc.WarehouseServiceServicer):
    def __init__(self, host: ServiceHost, is_demo: bool = True) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._table = host.tables.table(WAREHOUSES.name)
        self._cache = Cache[str, list[Warehouse]](1, CACHE_TTL_S)
        self._stock = host.peers.stub("inventory", inventory_pb2_grpc.InventoryServiceStub)
        self._orders = host.peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self.board = JobBoard(host, is_demo)

    @write_rpc
    async def PutWarehouse(
        self, request: warehouse_pb2.PutWarehouseRequest, timeout_ms: float
    ) -> Warehouse:
        warehouse, deadline = normalize_warehouse(request.warehouse), Deadline(timeout_ms)
        id = warehouse.warehouse_id
        if len({id, *(each.warehouse_id for each in await self._load(deadline))}) > WAREHOUSES_MAX:
            raise LimitExceeded(f"there are {WAREHOUSES_MAX} warehouses; reuse an id")
        value = encode_message(warehouse)
        await self._table.update(_ALL, lambda _: value, sort_key=id, timeout_ms=deadline.left_ms())
        self._cache.clear()
        return warehouse

    @read_rpc
    async def ListWarehouses(
        self, request: warehouse_pb2.ListWarehousesRequest, timeout_ms: float
    ) -> warehouse_pb2.ListWarehousesResponse:
        warehouses = await self._load(Deadline(timeout_ms))
        return warehouse_pb2.ListWarehousesResponse(
            warehouses=warehouses, has_simulated_worker=self.board.has_simulated_worker
        )

    @write_rpc
    async def CreateJob(
        self, request: warehouse_pb2.CreateJobRequest, timeout_ms: float
    ) -> PickJob:
        check_id("job_id", request.job_id)
        jobs.check_lines(request.lines)
        deadline, units = Deadline(timeout_ms), count_units(request.lines)
        picks = await self._route(request, deadline)
        job = PickJob(job_id=request.job_id, picks=picks, created_ms=self._wall_ms())
        job.has_cancel_window = request.has_cancel_window
        if jobs.count_picked(job) == units:
            job = await self.board.create(job, deadline)
        if job.picks and jobs.count_picked(job) != units:
            message = f"job or reservation {job.job_id!r} has different lines; use a new id"
            raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
        return job

    @write_rpc
    async def CancelJob(
        self, request: warehouse_pb2.CancelJobRequest, timeout_ms: float
    ) -> PickJob:
        check_id("job_id", request.job_id)
        deadline, unknown = Deadline(timeout_ms), PickJob(job_id=request.job_id)
        job = await self.board.change(request.job_id, jobs.cancel_job, deadline, unknown)
        await self.board.announce(job, deadline)
        return job

    @write_rpc
    async def AdvanceJob(
        self, request: warehouse_pb2.AdvanceJobRequest, timeout_ms: float
    ) -> PickJob:
        check_id("job_id", request.job_id)
        if request.warehouse_id:
            check_id("warehouse_id", request.warehouse_id)
        if request.state not in (warehouse_pb2.JOB_STATE_PICKING, warehouse_pb2.JOB_STATE_PACKED):
            raise InvalidArgument("state", "state must be PICKING or PACKED")
        deadline, packs = Deadline(timeout_ms), request.state == warehouse_pb2.JOB_STATE_PACKED
        if hold := await self.board.load_hold(request.job_id, deadline, asks_provider=packs):
            message = f"{hold}; cancel the order, or ship it anyway from its page"
            raise FailedPrecondition("ON_HOLD", message)
        advance = partial(jobs.advance_job, state=request.state, warehouse_id=request.warehouse_id)
        job = await self.board.change(request.job_id, advance, deadline)
        await self.board.announce(job, deadline)
        return job

    @read_rpc
    async def GetJob(self, request: warehouse_pb2.GetJobRequest, timeout_ms: float) -> PickJob:
        check_id("job_id", request.job_id)
        deadline = Deadline(timeout_ms)
        job = require_job(request.job_id, await self.board.find(request.job_id, deadline))
        await self._add_destination(deadline, job)
        return job

    @read_rpc
    async def ListJobs(
        self, request: warehouse_pb2.ListJobsRequest, timeout_ms: float
    ) -> warehouse_pb2.ListJobsResponse:
        limit, id = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX), request.warehouse_id
        deadline = Deadline(timeout_ms)
        found, token = await self.board.list_open(id, limit, request.page_token, deadline)
        await for_each(found, partial(self._add_destination, deadline), PAGE_DEFAULT)
        return warehouse_pb2.ListJobsResponse(jobs=found, next_page_token=token)

    @read_rpc
    async def CountUnpacked(
        self, request: warehouse_pb2.CountUnpackedRequest, timeout_ms: float
    ) -> warehouse_pb2.CountUnpackedResponse:
        for id in request.product_ids:
            check_id("product_ids", id)
        units = await self.board.count_unpacked(set(request.product_ids), Deadline(timeout_ms))
        return warehouse_pb2.CountUnpackedResponse(units=units)

    @write_rpc
    async def ReceiveReturn(
        self, request: warehouse_pb2.ReceiveGoodsRequest, timeout_ms: float
    ) -> ReturnReceipt:
        job_id, return_id, deadline = request.job_id, request.return_id, Deadline(timeout_ms)
        check_id("job_id", job_id)
        check_id("return_id", return_id)
        jobs.check_lines(request.lines)
        if (id := request.warehouse_id) and id not in (
            each.warehouse_id for each in await self._load(deadline)
        ):
            raise InvalidArgument("warehouse_id", f"unknown warehouse {id[:64]!r}; create it first")
        requested = ReturnReceipt(
            return_id=return_id,
            job_id=job_id,
            lines=request.lines,
            warehouse_id=request.warehouse_id,
            damaged=request.damaged,
        )
        unknown = PickJob(job_id=job_id, state=warehouse_pb2.JOB_STATE_PACKED)
        add = partial(jobs.add_return, receipt=requested)
        receipt = jobs.find_return(
            await self.board.change(job_id, add, deadline, unknown), return_id
        )
        assert receipt is not None, "the return was just added"
        if not (receipt.damaged or receipt.restocked):
            with after_first_write():
                restock = partial(self._restock, receipt, deadline)
                await for_each(receipt.lines, restock, RESTOCK_CONCURRENCY)
                # The inventory forgets request ids after a day.
                mark = partial(jobs.mark_restocked, return_id=return_id)
                await self.board.change(job_id, mark, deadline)
            receipt.restocked = True
        return receipt

    async def work(self) -> None:
        """Run the simulated worker and announce packed jobs."""
        await self.board.timers.watch(self.board.on_timer, TIMER_POLL_S)

    async def _add_destination(self, deadline: Deadline, job: PickJob) -> None:
        """Only the order stores the address, so that an erasure leaves no copy here."""
        request = order_pb2.GetOrderRequest(order_id=job.job_id)
        with suppress(PeerFailed):
            order = await call_peer(self._orders.GetOrder, request, deadline.left_ms() / 2)
            job.address.CopyFrom(order.address)
            job.shipping_option, job.hold = order.shipping_option, find_hold(order)
            job.shipping_option_name = order.shipping_option_name
            if job.state != warehouse_pb2.JOB_STATE_CANCELLED:
                drop_refunded_units(order, job.picks)

    async def _route(
        self, request: warehouse_pb2.CreateJobRequest, deadline: Deadline
    ) -> list[Pick]:
        """A shop with one warehouse, or a job without a reservation, needs no allocation."""
        warehouses = await self._cache.get(_ALL, partial(self._load, deadline))
        if len(warehouses) > 1:
            allocate = inventory_pb2.AllocateRequest(
                reservation_id=request.job_id,
                warehouse_ids=rank_warehouses(warehouses, request.address)[:WAREHOUSES_MAX],
            )
            try:
                response = await call_peer(self._stock.Allocate, allocate, deadline.left_ms())
            except PeerFailed as error:
                if error.reason != "NOT_COMMITTED":
                    raise
            else:
                parts = response.allocations
                return [Pick(warehouse_id=part.warehouse_id, lines=part.lines) for part in parts]
        return [Pick(warehouse_id=DEFAULT_WAREHOUSE, lines=request.lines)]

    async def _restock(
        self, receipt: ReturnReceipt, deadline: Deadline, line: common_pb2.Line
    ) -> None:
        request = inventory_pb2.ReceiveRequest(
            product_id=line.product_id,
            quantity=line.quantity,
            warehouse_id=receipt.warehouse_id,
            request_id=hashlib.sha256(f"{receipt.job_id}/{receipt.return_id}".encode()).hexdigest(),
        )
        await call_peer(self._stock.Receive, request, deadline.left_ms())

    async def _load(self, deadline: Deadline) -> list[Warehouse]:
        found = {DEFAULT_WAREHOUSE: Warehouse(warehouse_id=DEFAULT_WAREHOUSE, name="Default")}
        async for entry in self._table.query(_ALL, timeout_ms=deadline.left_ms()):
            found[entry.sort_key.decode()] = decode_message(Warehouse, entry.value)
        return [found[id] for id in sorted(found)]


SERVICE = Service(
    name="warehouse",
    grpc_names=("shop.v1.WarehouseService",),
    make=WarehouseService,
    register=warehouse_pb2_grpc.add_WarehouseServiceServicer_to_server,
    tables=(WAREHOUSES, JOBS, OPEN_JOBS, declare_timers("pick")),
    needs=("inventory",),
    uses=("checkout", "events", "order", "payment"),
    work=WarehouseService.work,
)
