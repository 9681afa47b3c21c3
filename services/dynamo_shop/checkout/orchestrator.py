"""Runs sagas: executes their effects and takes over those of crashed processes.

A purchase sets a timer, is stored once with a lease, and then runs its steps. If its process dies,
the timer lets any other process resume it.

The lease only avoids duplicate work, so clock skew is safe: every save is a compare-and-set that
stops a superseded orchestrator, and every step is idempotent.
"""

import asyncio
import secrets
from contextlib import suppress

import structlog

from dynamo_client import Conflict, DynamoError
from dynamo_shop.checkout.claims import CartClaims
from dynamo_shop.checkout.purchase import Lease, Purchase, as_value, from_value, is_waiting
from dynamo_shop.checkout.saga import (
    Answered,
    Call,
    Effect,
    Saga,
    SagaEvent,
    SagaStep,
    Save,
    Stage,
    TimePassed,
)
from dynamo_shop.checkout.steps import StepExecutor
from dynamo_shop.domain.errors import Busy, ShopError
from dynamo_shop.runtime.calls import TIMEOUT_MS_MAX
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import TIMERS, DurableTimers

SAGAS = TableSpec("shop_saga", "strong")

LEASE_MS = 10_000
"""Raising it delays recovery after a crash; lowering it duplicates work on slow purchases."""
STEP_TIMEOUT_MS = 3_000
INLINE_BACKOFF_MS = 1_000
"""Backoffs up to this long are slept in process; longer ones are left to the timer."""
RETENTION_MS = 24 * 3600 * 1000
"""How long a finished purchase, and so its idempotency key, is kept."""
CREATION_WINDOW_MS = 2 * TIMEOUT_MS_MAX
"""How long after its timer a purchase may still be created: the longest call plus clock skew.
Lowering it can leave a purchase without a timer."""
POLL_MS, SLOWEST_POLL_MS = 50, 800
"""Exponential backoff for polling another process's purchase. If that process died, all its callers
poll for a whole lease."""
RUNNING_MAX = 256
"""Concurrent purchases per process. Raising it makes each slower under load."""


class Orchestrator:
    def __init__(self, host: ServiceHost) -> None:
        self._sagas = host.tables.strong(SAGAS.name)
        self._claims = CartClaims(host, self.find)
        self._steps = StepExecutor(host.peers, self._claims)
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "saga", host.wall_ms)
        self._wall_ms = host.wall_ms
        self._name = secrets.token_hex(8)
        self._running: dict[str, _Run] = {}

    async def find(self, order_id: str, deadline: Deadline) -> Purchase | None:
        item = await self._sagas.get(order_id, timeout_ms=deadline.left_ms())
        return from_value(item.value) if item.found else None

    async def begin(self, purchase: Purchase, deadline: Deadline) -> Purchase:
        """Store and start the purchase, or return the existing one with its id. Raises Busy."""
        order_id = purchase.order.order_id
        if len(self._running) >= RUNNING_MAX:
            raise Busy(f"{RUNNING_MAX} purchases are in progress; retry later")
        await self.timers.set(order_id, self._wall_ms() + LEASE_MS, deadline.left_ms())
        purchase = purchase._replace(lease=self._lease(1))
        try:
            version = await self._sagas.put(
                order_id, as_value(purchase), if_absent=True, timeout_ms=deadline.left_ms()
            )
        except Conflict as conflict:
            return from_value(conflict.item.value)
        if order_id not in self._running:  # a concurrent call may have resumed it already
            self._start(_Run(purchase, version), [Call(purchase.log.entries[-1].step)])
        return purchase

    async def answer_challenge(self, order_id: str, answer: str, deadline: Deadline) -> None:
        """Resume a purchase with the cardholder's answer."""
        ending = self._running.get(order_id)
        if ending is not None and ending.task is not None:
            await asyncio.wait([ending.task], timeout=deadline.left_ms() / 1000)
        await self.timers.set(order_id, self._wall_ms() + LEASE_MS, deadline.left_ms())
        await self._resume(order_id, Answered(answer), deadline)

    async def wait_for_result(self, order_id: str, deadline: Deadline) -> Purchase:
        """Wait until `is_settled` or the deadline, and return the purchase's current state."""
        pause_ms: float = POLL_MS
        while True:
            run = self._running.get(order_id)
            if run is not None:
                await run.wait_until_settled(deadline.left_ms() - POLL_MS)
            purchase = run.purchase if run else await self.find(order_id, deadline)
            assert purchase is not None, "the purchase must already be stored"
            if is_settled(purchase) or deadline.is_over(2 * POLL_MS):
                return purchase
            if run is None:
                pause_ms = min(pause_ms, deadline.left_ms() - 2 * POLL_MS + 1)
                if self._can_take_lease(purchase):
                    await self._resume(order_id, TimePassed(), deadline)
                    pause_ms = POLL_MS
                await asyncio.sleep(pause_ms / 1000)
                pause_ms = min(2 * pause_ms, SLOWEST_POLL_MS)

    async def on_timer(self, order_id: str, since_ms: int) -> int | None:
        """Resume an abandoned purchase, or delete one whose retention has passed."""
        deadline, now_ms = Deadline(STEP_TIMEOUT_MS), self._wall_ms()
        item = await self._sagas.get(order_id, timeout_ms=deadline.left_ms())
        if not item.found:
            return now_ms + LEASE_MS if now_ms < since_ms + CREATION_WINDOW_MS else None
        purchase = from_value(item.value)
        due_ms = Saga(purchase.log).deadline()
        if due_ms is None:
            forget_ms = purchase.log.entries[-1].at_ms + RETENTION_MS
            if now_ms < forget_ms:
                return forget_ms
            await self._claims.forget(purchase, deadline)
            await self._sagas.delete(
                order_id, if_version=item.version, timeout_ms=deadline.left_ms()
            )
            return None
        if due_ms > now_ms:
            return due_ms
        await self._resume(order_id, TimePassed(), deadline)
        return now_ms + LEASE_MS

    async def stop(self) -> None:
        """Cancel all running sagas; other processes will resume them."""
        tasks = [run.task for run in self._running.values() if run.task is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _resume(self, order_id: str, event: SagaEvent, deadline: Deadline) -> None:
        """Take over a purchase unless it is leased or its next attempt is not due."""
        if order_id in self._running or len(self._running) >= RUNNING_MAX:
            return
        item = await self._sagas.get(order_id, timeout_ms=deadline.left_ms())
        purchase = from_value(item.value)
        due_ms = Saga(purchase.log).deadline()
        if isinstance(event, TimePassed) and (due_ms is None or due_ms > self._wall_ms()):
            return
        if self._can_take_lease(purchase) and order_id not in self._running:
            lease = self._lease(purchase.lease.epoch + 1)
            run = _Run(purchase._replace(lease=lease), item.version)
            self._start(run, run.saga.handle(event, self._wall_ms()))

    def _can_take_lease(self, purchase: Purchase) -> bool:
        holder, _, until_ms = purchase.lease
        return is_waiting(purchase) or holder == self._name or until_ms <= self._wall_ms()

    def _start(self, run: "_Run", effects: list[Effect]) -> None:
        order_id = run.purchase.order.order_id
        self._running[order_id] = run
        run.task = asyncio.get_running_loop().create_task(self._run_saga(run, effects))
        run.task.add_done_callback(lambda _: self._on_done(order_id))

    def _on_done(self, order_id: str) -> None:
        self._running.pop(order_id).settled.set()

    async def _run_saga(self, run: "_Run", effects: list[Effect]) -> None:
        """Run until the saga ends or must wait. After a failure its timer resumes it."""
        try:
            while effects:
                event = await self._execute(run, effects)
                if event is None:
                    event = await self._back_off(run)
                effects = [] if event is None else run.saga.handle(event, self._wall_ms())
        except Conflict:
            structlog.get_logger().info("purchase taken over", order=run.purchase.order.order_id)
        except (DynamoError, ShopError) as error:
            order_id = run.purchase.order.order_id
            structlog.get_logger().warning("purchase suspended", order=order_id, why=str(error))

    async def _execute(self, run: "_Run", effects: list[Effect]) -> SagaEvent | None:
        """Execute the effects; return the participant's response, if one was called."""
        event = None
        for effect in effects:
            match effect:
                case Save(log):
                    lease = self._lease(run.purchase.lease.epoch)
                    purchase = run.purchase._replace(log=log, lease=lease)
                    run.version = await self._sagas.put(
                        purchase.order.order_id,
                        as_value(purchase),
                        if_version=run.version,
                        timeout_ms=STEP_TIMEOUT_MS,
                    )
                    run.on_saved(purchase)
                case Call(step):
                    event = await self._steps.call(step, run.purchase, STEP_TIMEOUT_MS)
        return event

    async def _back_off(self, run: "_Run") -> SagaEvent | None:
        """Sleep through a short backoff and return TimePassed; return None for a long one."""
        due_ms = run.saga.deadline()
        if due_ms is None or due_ms - self._wall_ms() > INLINE_BACKOFF_MS:
            return None
        await asyncio.sleep(max(0, due_ms - self._wall_ms()) / 1000)
        return TimePassed()

    def _lease(self, epoch: int) -> Lease:
        return Lease(self._name, epoch, self._wall_ms() + LEASE_MS)


class _Run:
    """A purchase running in this process."""

    def __init__(self, purchase: Purchase, version: int) -> None:
        self.purchase, self.version = purchase, version
        self.saga = Saga(purchase.log)
        self.settled = asyncio.Event()
        self.task: asyncio.Task[None] | None = None

    def on_saved(self, purchase: Purchase) -> None:
        self.purchase = purchase
        if is_settled(purchase):
            self.settled.set()

    async def wait_until_settled(self, timeout_ms: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                await self.settled.wait()


def is_settled(purchase: Purchase) -> bool:
    """Return whether the caller has a result: confirmed, failed or challenged."""
    log = purchase.log
    is_bought = any(each.step is SagaStep.CLEAR and each.state == "done" for each in log.entries)
    return is_bought or log.stage is Stage.FAILED or is_waiting(purchase)
