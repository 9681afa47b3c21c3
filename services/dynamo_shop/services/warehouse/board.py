"""Stored pick jobs, the list of open ones, and the simulated worker.

    shop_pick_job    job id                  -> job (authoritative)
    shop_open_job    "open", time/job id     -> nothing (index)

A job that is not packed at once has a timer from before its creation until its `warehouse.packed`
event is published. The timer also runs the worker and repairs the index.
"""

from collections import Counter
from collections.abc import Callable, Set

from dynamo_client import Conflict, Entry
from dynamo_protos.shop import checkout_pb2, checkout_pb2_grpc, order_pb2, order_pb2_grpc
from dynamo_protos.shop.warehouse_pb2 import (
    JOB_STATE_PACKED,
    JOB_STATE_QUEUED,
    JobState,
    Pick,
    PickJob,
)
from dynamo_shop.domain.errors import NotFound
from dynamo_shop.domain.order_accounts import find_hold
from dynamo_shop.domain.orders import (
    count_units,
    drop_refunded_units,
    is_cancelled,
    is_shipped,
    lines_of,
)
from dynamo_shop.runtime.clients.dispatch import find_packing_delay_ms
from dynamo_shop.runtime.clients.order_updates import NO_ORDER
from dynamo_shop.runtime.clients.payment_sync import sync_before_packing
from dynamo_shop.runtime.events import ORDERS, build_event, publish
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.warehouse.jobs import advance_job, is_open, plan_work
from dynamo_shop.store.batches import read_strong_batch
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.paging import query_matching
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each, split_batches
from dynamo_shop.util.deadline import Deadline

JOBS = TableSpec("shop_pick_job", "strong")
OPEN_JOBS = TableSpec("shop_open_job", "lww", must_survive_region=True)

RECHECK_MS, SLOWEST_RECHECK_MS = 30_000, 900_000
"""How often an open job's timer fires; one that awaits staff backs off. Raising them delays the
effect of changed settings."""
CREATION_MS = 120_000
"""How long a timer waits for its job to be written; longer than any call."""
TIMER_TIMEOUT_MS = 10_000
LISTED_CACHE_SIZE, LISTED_CACHE_TTL_S = 10_000, 86_400
"""Jobs that this process has indexed. Lowering either repeats those writes."""
COUNT_CONCURRENCY, ORDER_BATCH_SIZE = 32, 100
_OPEN = "open"


class JobBoard:
    """Every method may raise DynamoError or ShopError."""

    def __init__(self, host: ServiceHost, is_demo: bool = True) -> None:
        self._host, self._is_demo = host, is_demo
        self._jobs = host.tables.strong(JOBS.name)
        self._open = host.tables.table(OPEN_JOBS.name)
        self._orders = host.peers.stub("order", order_pb2_grpc.OrderServiceStub)
        self.timers = DurableTimers(
            host.tables.table(TIMERS.name), "pick", host.wall_ms, may_fire_early=True
        )
        self._listed = Cache[str, bool](LISTED_CACHE_SIZE, LISTED_CACHE_TTL_S)

    @property
    def has_simulated_worker(self) -> bool:
        return find_packing_delay_ms(self._host.flags, True, self._is_demo) is not None

    @property
    def _was_restored(self) -> bool:
        return bool(self._host.flags.restore_id or self._host.tables.get_restore_id())

    async def find(self, job_id: str, deadline: Deadline) -> PickJob | None:
        item = await self._jobs.get(job_id, timeout_ms=deadline.left_ms())
        return decode_message(PickJob, item.value) if item.found else None

    async def load_hold(self, job_id: str, deadline: Deadline, asks_provider: bool = False) -> str:
        """Return why the job's order must not be packed, or an empty string."""
        request = order_pb2.GetOrderRequest(order_id=job_id)
        with ignore_reasons(*NO_ORDER):
            order = await call_peer(self._orders.GetOrder, request, deadline.left_ms())
            if asks_provider and not order.tracking.carrier:  # ShipOrder has asked already
                await sync_before_packing(
                    self._host.peers, order, deadline, was_restored=self._was_restored
                )
                order = await call_peer(self._orders.GetOrder, request, deadline.left_ms())
            return find_hold(order)
        return ""

    async def create(self, job: PickJob, deadline: Deadline) -> PickJob:
        """Store a queued job unless its id is taken, and return the stored one."""
        state, due_ms = self._plan(job)
        job = advance_job(job, state)
        stored = await self.find(job.job_id, deadline) if is_open(job) else None
        if stored is None and is_open(job):  # a repeated call must not add a timer
            await self.timers.set(job.job_id, due_ms, deadline.left_ms())
        job = stored or await self._insert(job, deadline)
        if is_open(job):
            await self.announce(job, deadline)
        return job

    async def change(
        self,
        job_id: str,
        change: Callable[[PickJob], PickJob],
        deadline: Deadline,
        default: PickJob | None = None,
    ) -> PickJob:
        """Apply `change` atomically, to `default` if the job is unknown. Raises NotFound."""

        def apply(value: object) -> object:
            job = default if value is None else decode_message(PickJob, value)
            return encode_message(change(require_job(job_id, job)))

        item = await self._jobs.update(job_id, apply, timeout_ms=deadline.left_ms())
        return decode_message(PickJob, item.value)

    async def announce(self, job: PickJob, deadline: Deadline) -> None:
        """Bring the index up to date and, if the job is packed, publish that."""
        sort_key = f"{job.created_ms:015}/{job.job_id}"
        with after_first_write():
            if is_open(job):
                if not self._listed.peek(sort_key):
                    timeout_ms = deadline.left_ms()
                    await self._open.put(_OPEN, None, sort_key=sort_key, timeout_ms=timeout_ms)
                    self._listed.put(sort_key, True)
                return
            await self._open.delete(_OPEN, sort_key=sort_key, timeout_ms=deadline.left_ms())
            if job.state == JOB_STATE_PACKED:
                id = f"{job.job_id}/packed"
                event = build_event("warehouse.packed", key=job.job_id, payload=job, event_id=id)
                await publish(self._host.peers, ORDERS, [event], deadline.left_ms())

    async def list_open(
        self, warehouse_id: str, limit: int, page_token: str, deadline: Deadline
    ) -> tuple[list[PickJob], str]:
        async def load(entry: Entry) -> PickJob | None:
            job = await self.find(entry.sort_key.decode().partition("/")[2], deadline)
            places = [pick.warehouse_id for pick in job.picks] if job and is_open(job) else []
            return job if places and warehouse_id in ("", *places) else None

        return await query_matching(self._open, _OPEN, load, limit, page_token, deadline)

    async def count_unpacked(self, product_ids: Set[str], deadline: Deadline) -> dict[str, int]:
        """Return the sold units that are not packed yet, of these products or else of all."""
        units = Counter[str]()

        def count(job: PickJob) -> Counter[str]:
            lines = (line for p in job.picks if p.state != JOB_STATE_PACKED for line in p.lines)
            return count_units(
                each for each in lines if not product_ids or each.product_id in product_ids
            )

        ids = dict.fromkeys(await self._list_open_purchases(deadline))
        async for entry in self._open.query(_OPEN, timeout_ms=deadline.left_ms()):
            ids[entry.sort_key.decode().partition("/")[2]] = None
        items = await read_strong_batch(self._jobs, list(ids), deadline)
        jobs = {id: decode_message(PickJob, item.value) for id, item in items.items() if item.found}
        waiting = [id for id in ids if id not in jobs or (is_open(jobs[id]) and count(jobs[id]))]
        orders = await self._find_orders(waiting, deadline)
        for id in waiting:
            job = jobs.get(id)
            if order := orders.get(id):
                if is_shipped(order) or (job is None and is_cancelled(order)):
                    continue
                job = job or PickJob(picks=[Pick(lines=lines_of(order))])
                drop_refunded_units(order, job.picks)
            units.update(count(job or PickJob()))
        return dict(units)

    async def _find_orders(self, ids: list[str], deadline: Deadline) -> dict[str, order_pb2.Order]:
        orders: dict[str, order_pb2.Order] = {}

        async def add(id: str) -> None:
            with ignore_reasons(*NO_ORDER):
                request = order_pb2.GetOrderRequest(order_id=id)
                orders[id] = await call_peer(self._orders.GetOrder, request, deadline.left_ms())

        for batch in split_batches(ids, ORDER_BATCH_SIZE):
            found = order_pb2.BatchGetOrdersResponse(unread=batch)
            with ignore_reasons(*NO_ORDER):  # an earlier release lacks this call
                request = order_pb2.BatchGetOrdersRequest(order_ids=batch)
                found = await call_peer(self._orders.BatchGetOrders, request, deadline.left_ms())
            orders.update((each.order_id, each) for each in found.orders)
            await for_each(found.unread, add, COUNT_CONCURRENCY)
        return orders

    async def _list_open_purchases(self, deadline: Deadline) -> list[str]:
        """An order has no job before its capture, or if it was on hold then."""
        checkout = self._host.peers.stub("checkout", checkout_pb2_grpc.CheckoutServiceStub)
        with ignore_reasons("PEER_MISSING", "UNIMPLEMENTED"):
            request = checkout_pb2.ListOpenSagasRequest()
            listed = await call_peer(checkout.ListOpenSagas, request, deadline.left_ms())
            return list(listed.order_ids)
        return []

    async def on_timer(self, job_id: str, since_ms: int) -> int | None:
        deadline, now_ms = Deadline(TIMER_TIMEOUT_MS), self._host.wall_ms()
        job = await self.find(job_id, deadline)
        if job is None:
            return now_ms + RECHECK_MS if now_ms < since_ms + CREATION_MS else None
        state, due_ms = self._plan(job)
        if is_open(job) and state > min(pick.state for pick in job.picks):
            if await self.load_hold(job_id, deadline, asks_provider=self._was_restored):
                await self.announce(job, deadline)
                return now_ms + _choose_pause_ms(job, now_ms)
            job = await self.change(
                job_id, lambda job: advance_job(job, state) if is_open(job) else job, deadline
            )
        await self.announce(job, deadline)
        return due_ms if is_open(job) else None

    async def _insert(self, job: PickJob, deadline: Deadline) -> PickJob:
        try:
            await self._jobs.put(
                job.job_id, encode_message(job), if_absent=True, timeout_ms=deadline.left_ms()
            )
        except Conflict as conflict:
            return decode_message(PickJob, conflict.item.value)
        return job

    def _plan(self, job: PickJob) -> tuple[JobState.ValueType, int]:
        """Return the state that the worker has reached, and when to look again."""
        now_ms = self._host.wall_ms()
        delay_ms = find_packing_delay_ms(self._host.flags, job.has_cancel_window, self._is_demo)
        if delay_ms is None:
            return JOB_STATE_QUEUED, now_ms + _choose_pause_ms(job, now_ms)
        state, due_ms = plan_work(job, delay_ms, max(now_ms, job.created_ms))
        return state, min(due_ms, now_ms + RECHECK_MS)


def _choose_pause_ms(job: PickJob, now_ms: int) -> int:
    return min(max(RECHECK_MS, (now_ms - job.created_ms) // 2), SLOWEST_RECHECK_MS)


def require_job(job_id: str, job: PickJob | None) -> PickJob:
    if job is None:
        raise NotFound(f"there is no pick job {job_id!r}")
    return job
