"""Runs sagas: executes their effects and takes over those of crashed processes.

A purchase sets a timer, is stored with a lease, and then runs its steps. If its process dies or the
choreography is late, the timer lets any process resume it.

The lease only avoids duplicate work, so clock skew is safe: every save is a compare-and-set that
stops a superseded orchestrator, and every step is idempotent.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import structlog

from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo_client import Conflict, DynamoError
from dynamo_shop.domain.errors import Busy, FailedPrecondition, NotFound, ShopError
from dynamo_shop.domain.orders import payments_of
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.calls import TIMEOUT_MS_MAX
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.runtime.transport.retries import repeating
from dynamo_shop.services.checkout.cancelling import CancellationSteps
from dynamo_shop.services.checkout.challenges import OwnChallenges
from dynamo_shop.services.checkout.claims import CartClaims
from dynamo_shop.services.checkout.purchase import (
    Lease,
    Purchase,
    from_value,
    holds_for_challenge,
    is_in_review,
    is_settled,
    is_waiting,
)
from dynamo_shop.services.checkout.records import RETENTION_MS, SagaRecord, SagaRecords
from dynamo_shop.services.checkout.saga import (
    FINAL_STAGES,
    SLOWEST_PACKING_CHECK_MS,
    SLOWEST_RECHECK_MS,
    Abandoned,
    Answered,
    Call,
    Effect,
    Fulfilled,
    Saga,
    SagaEvent,
    SagaLog,
    SagaStep,
    Save,
    Stage,
    TimePassed,
    Waiting,
    assume_confirmed,
    close,
    has_stopped,
    is_stuck,
    may_be_confirmed,
    only_awaits_packing,
    restart,
)
from dynamo_shop.services.checkout.steps import StepExecutor
from dynamo_shop.services.checkout.stuck import StuckSagas
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

LEASE_MS = 10_000
"""Raising it delays recovery after a crash; lowering it duplicates work on slow purchases."""
STEP_TIMEOUT_MS = 3_000
INLINE_BACKOFF_MS = 1_000
"""Backoffs up to this long are slept in process; longer ones are left to the timer."""
CREATION_WINDOW_MS = 2 * TIMEOUT_MS_MAX
"""How long after its timer a purchase may still be created: the longest call plus clock skew.
Lowering it can leave a purchase without a timer."""
POLL_MS, SLOWEST_POLL_MS = 50, 800
"""Exponential backoff for polling another process's purchase. If that process died, all its callers
poll for a whole lease."""
RUNNING_MAX = 256
"""Concurrent purchases per process. Raising it makes each slower under load."""
PREPARED_S = 1.0
"""How long a purchase may use the timer that `prepare` set. It counts towards the creation window.
"""
PREPARATIONS_MAX = 3 * RUNNING_MAX
"""Background calls that make later steps faster. Further ones are left out."""


class Orchestrator:
    def __init__(self, host: ServiceHost) -> None:
        self._records = SagaRecords(host)
        self._claims = CartClaims(host, self._find_claimant)
        self.challenges = OwnChallenges(host.peers, self._claims, self.abandon)
        self._steps = StepExecutor(host.peers, self._claims, self.challenges)
        self._cancelling = CancellationSteps(host.peers)
        self.stuck = StuckSagas(host, self._records)
        self.timers = DurableTimers(
            host.tables.table(TIMERS.name), "saga", host.wall_ms, may_fire_early=True
        )
        self._wall_ms = host.wall_ms
        self._name = secrets.token_hex(8)
        self._running: dict[str, _Run] = {}
        self._prepared = Cache[str, None](RUNNING_MAX, PREPARED_S)
        self._preparations: dict[asyncio.Task[None], None] = {}

    async def find(self, order_id: str, deadline: Deadline) -> Purchase | None:
        record = await self._records.load(order_id, deadline)
        return record.purchase if record else None

    async def describe(self, order_id: str, deadline: Deadline) -> Purchase:
        """Return the purchase, with its progress since the last save. Raises NotFound."""
        return (await self._load_progress(order_id, deadline)).purchase

    def is_known(self, order_id: str) -> bool:
        """Return whether this process has run the purchase recently."""
        cached = self._records.unsaved.peek(order_id) or self._records.ended.peek(order_id)
        return order_id in self._running or bool(cached)

    async def prepare(self, order_id: str, cart_id: str, deadline: Deadline) -> None:
        """Set the timer of a purchase that is about to begin, and read ahead for its claim."""

        async def start() -> None:
            await self._records.prepare(order_id)
            self.run_ahead(partial(self._claims.prepare, order_id, cart_id))
            await self._set_timer(order_id, Deadline(min(deadline.left_ms(), STEP_TIMEOUT_MS)))

        await self._prepared.get(order_id, start)

    async def begin(self, purchase: Purchase, deadline: Deadline) -> Purchase:
        """Store and start the purchase, or return the existing one with its id. Raises Busy."""
        order_id = purchase.order.order_id
        if len(self._running) >= RUNNING_MAX:
            raise Busy(f"{RUNNING_MAX} purchases are in progress; retry later")
        # An expired key's purchase fails at its payment. A free one has none, and the compensation
        # of one with promotions would release those of the earlier order.
        needs_check = purchase.log.has_promotions or not payments_of(purchase.order)
        if needs_check and await self._steps.find_order(purchase, deadline):
            message = "idempotency_key was used for an earlier order; use a new key"
            raise FailedPrecondition("IDEMPOTENCY_MISMATCH", message)
        await self.prepare(order_id, purchase.cart_id, deadline)
        self._prepared.invalidate(order_id)
        self.run_ahead(partial(self._steps.prepare_reservation, purchase))
        self.run_ahead(partial(self._steps.paying.prepare, purchase))
        purchase = purchase._replace(lease=self._lease(1))
        try:
            version = await self._records.save(purchase, 0, deadline.left_ms())
        except Conflict as conflict:
            return from_value(conflict.item.value)
        if order_id not in self._running:  # a concurrent call may have resumed it already
            self._start(_Run(SagaRecord(purchase, version)), [Call(purchase.log.entries[-1].step)])
        return purchase

    async def answer_challenge(
        self, order_id: str, challenge_id: str, answer: str, deadline: Deadline
    ) -> None:
        """Resume a purchase with the cardholder's answer, if it still awaits that challenge."""
        await self._wait_for_run(order_id, deadline)
        await self._set_timer(order_id, deadline)
        record = await self._load(order_id, deadline)
        if record.purchase.log.challenge_id in ("", challenge_id):
            self._resume(record, Answered(answer))

    async def wait_for_result(self, order_id: str, deadline: Deadline) -> Purchase:
        """Wait until `is_settled`, the start of a review or the deadline; return the purchase."""
        pause_ms: float = POLL_MS
        while True:
            run = self._running.get(order_id)
            if run is not None:
                await run.wait_until_settled(deadline.left_ms() - POLL_MS)
            record = run.record if run else await self._load_progress(order_id, deadline)
            if is_settled(record.purchase) or deadline.is_over(2 * POLL_MS):
                return record.purchase
            if run is not None and run.starts_review:
                return record.purchase
            if run is None:
                pause_ms = min(pause_ms, deadline.left_ms() - 2 * POLL_MS + 1)
                if self._is_due(record) and self._resume(record, TimePassed()):
                    pause_ms = POLL_MS
                await asyncio.sleep(pause_ms / 1000)
                pause_ms = min(2 * pause_ms, SLOWEST_POLL_MS)

    async def wake(self, order_id: str, event: SagaEvent, deadline: Deadline) -> None:
        """Resume a waiting purchase early. If this fails, its timer still resumes it."""
        await self._wait_for_run(order_id, deadline)
        if self._records.ended.peek(order_id):
            return
        record = self._records.unsaved.peek(order_id)
        record = record or await self._load_progress(order_id, deadline)
        last = record.purchase.log.entries[-1]
        if last.state == "waiting":
            is_ending = isinstance(event, Fulfilled) and only_awaits_packing(record.purchase.log)
            if not (is_ending or last.step is SagaStep.CAPTURE):  # its timer may be minutes away
                await self._set_timer(order_id, deadline)
            self._resume(record, event)
            await self._wait_for_run(order_id, deadline)

    async def retry(self, order_id: str, deadline: Deadline) -> None:
        """Unpark or reopen a purchase and run its step now, taking over any lease."""
        await self._wait_for_run(order_id, deadline)
        while True:
            purchase, version, _ = await self._load(order_id, deadline)
            if purchase.log.stage in FINAL_STAGES and not has_stopped(purchase.log):
                return
            await self._set_timer(order_id, deadline)
            lease = self._lease(purchase.lease.epoch + 1)
            purchase = purchase._replace(log=restart(purchase.log), lease=lease)
            with suppress(Conflict):
                version = await self._records.save(purchase, version, deadline.left_ms())
                break
        self._resume(SagaRecord(purchase, version), TimePassed())
        await self._wait_for_run(order_id, deadline)

    async def park(self, order_id: str, note: str, deadline: Deadline) -> None:
        """Stop a purchase at its next save. Raises FailedPrecondition if it has ended."""
        while True:
            purchase, version, _ = await self._load(order_id, deadline)
            if purchase.log.stage in FINAL_STAGES:
                message = (
                    f"purchase {order_id!r} is {purchase.log.stage.value}; nothing is left to park"
                )
                raise FailedPrecondition("SAGA_ENDED", message)
            purchase = purchase._replace(log=purchase.log._replace(parked=note))
            with suppress(Conflict):
                await self._records.save(purchase, version, deadline.left_ms())
                break
        await self.stuck.add(order_id, deadline)

    async def close(self, order_id: str, note: str, deadline: Deadline) -> None:
        """End a stopped purchase. Raises FailedPrecondition for one that was not cancelled."""
        while True:
            purchase, version, _ = await self._load(order_id, deadline)
            if purchase.log.stage is not Stage.CANCELLED:
                message = (
                    f"purchase {order_id!r} has not stopped at a refused step; retry or park it"
                )
                raise FailedPrecondition("NOT_STOPPED", message)
            with suppress(Conflict):
                if has_stopped(purchase.log):
                    if purchase.log.entries[-1].step is SagaStep.REPAY:
                        await self._cancelling.record_paid_by_hand(purchase, deadline)
                    closed = purchase._replace(log=close(purchase.log, note, self._wall_ms()))
                    await self._records.save(closed, version, deadline.left_ms())
                return

    async def abandon(self, order_id: str, reason: str, deadline: Deadline) -> bool:
        """Compensate a purchase if it awaits a challenge answer; return False while that lasts."""
        await self._wait_for_run(order_id, deadline)
        record = await self._load(order_id, deadline)
        if is_waiting(record.purchase):
            await self._set_timer(order_id, deadline)
            self._resume(record, Abandoned(reason))
            await self._wait_for_run(order_id, deadline)
            record = await self._load(order_id, deadline)
        return not holds_for_challenge(record.purchase)

    async def on_timer(self, order_id: str, since_ms: int) -> int | None:
        """Resume a purchase that is abandoned or late, and report one that is stuck."""
        if self._records.ended.peek(order_id):
            return None
        deadline, now_ms = Deadline(STEP_TIMEOUT_MS), self._wall_ms()
        record = await self._records.load(order_id, deadline)
        if record is None:
            return now_ms + LEASE_MS if now_ms < since_ms + CREATION_WINDOW_MS else None
        log = record.purchase.log
        due_ms = Saga(log).deadline()
        if is_stuck(log, now_ms):
            await self.stuck.add(order_id, deadline)
            if has_stopped(log) and record.purchase.lease.holder:
                # Release 0.2.0 stored it with a TTL. The empty lease marks that this is removed.
                kept = record.purchase._replace(lease=Lease(epoch=record.purchase.lease.epoch))
                with suppress(Conflict):
                    await self._records.save(kept, record.version, deadline.left_ms())
            due_ms = now_ms + SLOWEST_RECHECK_MS if due_ms is None else due_ms
        if due_ms is None:
            return None if record.expires else await self._delete_if_old(record, deadline)
        if due_ms > now_ms:
            return due_ms
        if log.is_choreographed and only_awaits_packing(log):  # no news needs no save
            outcome = await self._steps.call(SagaStep.SHIP, record.purchase, STEP_TIMEOUT_MS)
            if isinstance(outcome, Waiting):
                return now_ms + min(now_ms - log.entries[-1].at_ms, SLOWEST_PACKING_CHECK_MS)
        self._resume(record, TimePassed())
        return now_ms + LEASE_MS

    async def stop(self) -> None:
        """Cancel all running sagas; other processes will resume them."""
        tasks = [run.task for run in self._running.values() if run.task is not None]
        tasks += self._preparations
        await cancel_and_wait(*tasks)

    def run_ahead(self, prepare: Callable[[Deadline], Awaitable[object]]) -> None:
        """Start work that no step waits for. If it fails, the step does it."""

        async def run() -> None:
            with suppress(DynamoError, ShopError):
                await prepare(Deadline(STEP_TIMEOUT_MS))

        if len(self._preparations) < PREPARATIONS_MAX:
            task = asyncio.get_running_loop().create_task(run())
            self._preparations[task] = None
            task.add_done_callback(self._preparations.pop)

    async def _find_claimant(self, order_id: str, deadline: Deadline) -> Purchase | None:
        return self._records.recall_decided(order_id) or await self.find(order_id, deadline)

    async def _load(self, order_id: str, deadline: Deadline) -> SagaRecord:
        record = await self._records.load(order_id, deadline)
        if record is None:
            raise NotFound(f"there is no purchase {order_id!r}")
        return record

    async def _load_progress(self, order_id: str, deadline: Deadline) -> SagaRecord:
        """A confirmed purchase saves nothing until it ends, so ask whether its order exists."""
        record = await self._load(order_id, deadline)
        purchase = record.purchase
        if may_be_confirmed(purchase.log):
            with suppress(ShopError):  # the purchase then appears to be pending
                if await self._steps.find_order(purchase, deadline):
                    await await_both(
                        self._steps.clear(purchase, deadline),
                        self._steps.remove_holds(purchase, deadline),
                    )
                    log = assume_confirmed(purchase.log)
                    return record._replace(purchase=purchase._replace(log=log))
        return record

    async def _delete_if_old(self, record: SagaRecord, deadline: Deadline) -> int | None:
        forget_ms = record.purchase.log.entries[-1].at_ms + RETENTION_MS
        if self._wall_ms() < forget_ms:
            return forget_ms
        await self._claims.forget(record.purchase, deadline)
        await self._records.delete(record, deadline)
        return None

    async def _set_timer(self, order_id: str, deadline: Deadline) -> None:
        await self.timers.set(order_id, self._wall_ms() + LEASE_MS, deadline.left_ms())

    async def _wait_for_run(self, order_id: str, deadline: Deadline) -> None:
        """Wait for this process's run of the purchase, for at most half the remaining time."""
        run = self._running.get(order_id)
        if run is not None and run.task is not None:
            await asyncio.wait([run.task], timeout=deadline.left_ms() / 2000)

    def _is_due(self, record: SagaRecord) -> bool:
        due_ms = Saga(record.purchase.log).deadline()
        return due_ms is not None and due_ms <= self._wall_ms()

    def _resume(self, record: SagaRecord, event: SagaEvent) -> bool:
        """Take over a purchase unless it is running here or leased; return whether it was."""
        purchase = record.purchase
        if purchase.order.order_id in self._running or len(self._running) >= RUNNING_MAX:
            return False
        is_idle = purchase.log.entries[-1].state == "waiting"
        holder, epoch, until_ms = purchase.lease
        if not (is_idle or holder == self._name or until_ms <= self._wall_ms()):
            return False
        self._records.unsaved.invalidate(purchase.order.order_id)
        run = _Run(record)
        run.epoch = epoch + 1
        self._start(run, run.saga.handle(event, self._wall_ms()))
        return True

    def _start(self, run: _Run, effects: list[Effect]) -> None:
        order_id = run.record.purchase.order.order_id
        self._running[order_id] = run
        run.task = asyncio.get_running_loop().create_task(self._run_saga(run, effects))
        run.task.add_done_callback(lambda _: self._on_done(order_id))

    def _on_done(self, order_id: str) -> None:
        self._running.pop(order_id).settled.set()

    async def _run_saga(self, run: _Run, effects: list[Effect]) -> None:
        """Run until the saga ends or must wait. After a failure its timer resumes it."""
        purchase = run.record.purchase
        order_id = purchase.order.order_id
        try:
            with tracing.span("checkout saga", purchase.trace_parent):
                while effects:
                    event = await self._execute(run, effects) or await self._back_off(run)
                    effects = [] if event is None else run.saga.handle(event, self._wall_ms())
            if run.saga.log is not run.record.purchase.log:
                run.show_progress()
                self._records.unsaved.put(order_id, run.record)
        except Conflict:
            structlog.get_logger().info("purchase taken over", order=order_id)
        except (DynamoError, ShopError) as error:
            structlog.get_logger().warning("purchase suspended", order=order_id, why=str(error))

    async def _execute(self, run: _Run, effects: list[Effect]) -> SagaEvent | None:
        """Execute the effects; return the participant's response, if one was called."""
        event = None
        for effect in effects:
            match effect:
                case Save(log):
                    await self._save(run, log)
                case Call(step):
                    if run.record.purchase.lease.until_ms < self._wall_ms() + STEP_TIMEOUT_MS:
                        await self._save(run, run.saga.log)  # renews the lease
                    run.show_progress()
                    if step is SagaStep.RESERVE:  # no earlier, so that the counts are recent
                        screening = self._steps.paying.prepare_screening
                        self.run_ahead(partial(screening, run.record.purchase))
                    call = self._steps.call(step, run.record.purchase, STEP_TIMEOUT_MS)
                    if run.saga.log.entries[-1].attempts > 1:
                        with repeating():
                            event = await call
                    else:
                        event = await call
        return event

    async def _save(self, run: _Run, log: SagaLog) -> None:
        purchase = run.record.purchase._replace(log=log, lease=self._lease(run.epoch))
        version = await self._records.save(purchase, run.record.version, STEP_TIMEOUT_MS)
        run.record = SagaRecord(purchase, version)
        run.show_progress()

    async def _back_off(self, run: _Run) -> SagaEvent | None:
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

    def __init__(self, record: SagaRecord) -> None:
        self.record, self.saga = record, Saga(record.purchase.log)
        self.epoch = record.purchase.lease.epoch
        self.settled = asyncio.Event()
        self.task: asyncio.Task[None] | None = None
        self._was_reviewed = record.purchase.log.is_reviewed

    @property
    def starts_review(self) -> bool:
        return not self._was_reviewed and is_in_review(self.record.purchase)

    def show_progress(self) -> None:
        """Make the log visible to callers and steps. Any save that it needs must be done."""
        purchase = self.record.purchase._replace(log=self.saga.log)
        self.record = self.record._replace(purchase=purchase)
        if is_settled(purchase):
            self.settled.set()

    async def wait_until_settled(self, timeout_ms: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                await self.settled.wait()
