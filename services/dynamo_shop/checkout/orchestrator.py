"""Carries sagas on: performs what the machine says, one purchase after the other's wishes.

begin ─▶ alarm ─▶ the purchase, written once, with a lease ─▶ its steps ─▶ a milestone ─▶ the rest
                                                                  └─ died? the alarm ─▶ anybody

The lease keeps others from doing the same at the same time. It may end early where clocks differ,
and nothing breaks: every save is a compare-and-set, so whoever was overtaken finds out and stops,
and what it asked of others they did once.
"""

import asyncio
import secrets
from contextlib import suppress

import structlog

from dynamo_client import Conflict, DynamoError
from dynamo_shop.checkout.claims import Claims
from dynamo_shop.checkout.purchase import Lease, Purchase, as_value, from_value, is_waiting
from dynamo_shop.checkout.saga import Answered, Call, Effect, Saga, Save, Stage, Step, TimePassed
from dynamo_shop.checkout.saga import Event as SagaEvent
from dynamo_shop.checkout.steps import Steps
from dynamo_shop.domain.errors import Busy, ShopError
from dynamo_shop.runtime.calls import TIMEOUT_MS_MAX
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import ALARMS, Alarms

SAGAS = TableSpec("shop_saga", "strong")

LEASE_MS = 10_000
"""Raising it: what a dead process left lies for longer; lowering it: two work on slow ones."""
STEP_TIMEOUT_MS = 3_000
"""For one call of another service."""
PATIENCE_MS = 1_000
"""A pause that is no longer is waited for; a longer one is left to the alarm."""
KEPT_MS = 24 * 3600 * 1000
"""So long after its end a purchase answers to its idempotency key."""
CREATED_MS = 2 * TIMEOUT_MS_MAX
"""So long after its alarm was set a purchase may still be written: as long as its call may last, by
clocks that differ. Lowering it: a purchase may be left to a process that dies."""
POLL_MS, SLOWEST_POLL_MS = 50, 800
"""Between two looks at a purchase that another process works on, doubling: if that has died,
all its customers wait for a whole lease."""
RUNNING_MAX = 256
"""Purchases that one process works on. Raising it: more at once, each slower."""


class Orchestrator:
    """All purchases that this process works on."""

    def __init__(self, host: Host) -> None:
        self._sagas = host.tables.strong(SAGAS.name)
        self._claims = Claims(host, self.find)
        self._steps = Steps(host.peers, self._claims)
        self.alarms = Alarms(host.tables.table(ALARMS.name), "saga", host.wall_ms)
        self._wall_ms = host.wall_ms
        self._name = secrets.token_hex(8)
        self._running: dict[str, _Run] = {}

    async def find(self, order_id: str, until: Deadline) -> Purchase | None:
        """A purchase as it is now."""
        item = await self._sagas.get(order_id, timeout_ms=until.left_ms())
        return from_value(item.value) if item.found else None

    async def begin(self, purchase: Purchase, until: Deadline) -> Purchase:
        """The purchase, which is worked on here, if it is the first of its id; else the one that is
        there. Raises Busy, DynamoError."""
        order_id = purchase.order.order_id
        if len(self._running) >= RUNNING_MAX:
            raise Busy(f"{RUNNING_MAX} purchases are underway; try again later")
        await self.alarms.set(order_id, self._wall_ms() + LEASE_MS, until.left_ms())
        purchase = purchase._replace(lease=self._lease(1))
        try:
            version = await self._sagas.put(
                order_id, as_value(purchase), if_absent=True, timeout_ms=until.left_ms()
            )
        except Conflict as conflict:
            return from_value(conflict.item.value)
        if order_id not in self._running:  # else another call found it before this one was told
            self._start(_Run(purchase, version), [Call(purchase.log.entries[-1].step)])
        return purchase

    async def answered(self, order_id: str, answer: str, until: Deadline) -> None:
        """A card's holder answered the challenge that a purchase waits for."""
        ending = self._running.get(order_id)
        if ending is not None and ending.task is not None:
            await asyncio.wait([ending.task], timeout=until.left_ms() / 1000)
        await self.alarms.set(order_id, self._wall_ms() + LEASE_MS, until.left_ms())
        await self._take_up(order_id, Answered(answer), until)

    async def settled(self, order_id: str, until: Deadline) -> Purchase:
        """The purchase once it is bought, has failed or waits for an answer, or as it is when the
        time runs out."""
        pause_ms: float = POLL_MS
        while True:
            run = self._running.get(order_id)
            if run is not None:
                await run.settled_within(until.left_ms() - POLL_MS)
            purchase = run.purchase if run else await self.find(order_id, until)
            assert purchase is not None, "it was begun"
            if is_settled(purchase) or until.is_over(2 * POLL_MS):
                return purchase
            if run is None:
                pause_ms = min(pause_ms, until.left_ms() - 2 * POLL_MS + 1)
                if self._is_free(purchase):
                    await self._take_up(order_id, TimePassed(), until)
                    pause_ms = POLL_MS
                await asyncio.sleep(pause_ms / 1000)
                pause_ms = min(2 * pause_ms, SLOWEST_POLL_MS)

    async def look(self, order_id: str, since_ms: int) -> int | None:
        """What an alarm does: take up what nobody works on, and forget what is long over."""
        until, now_ms = Deadline(STEP_TIMEOUT_MS), self._wall_ms()
        item = await self._sagas.get(order_id, timeout_ms=until.left_ms())
        if not item.found:
            return now_ms + LEASE_MS if now_ms < since_ms + CREATED_MS else None
        purchase = from_value(item.value)
        due_ms = Saga(purchase.log).deadline()
        if due_ms is None:
            forget_ms = purchase.log.entries[-1].at_ms + KEPT_MS
            if now_ms < forget_ms:
                return forget_ms
            await self._claims.forget(purchase, until)
            await self._sagas.delete(order_id, if_version=item.version, timeout_ms=until.left_ms())
            return None
        if due_ms > now_ms:
            return due_ms
        await self._take_up(order_id, TimePassed(), until)
        return now_ms + LEASE_MS

    async def stop(self) -> None:
        """Leave all purchases to others."""
        tasks = [run.task for run in self._running.values() if run.task is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _take_up(self, order_id: str, event: SagaEvent, until: Deadline) -> None:
        """Go on with a purchase, unless somebody does, or its next attempt is not due."""
        if order_id in self._running or len(self._running) >= RUNNING_MAX:
            return
        item = await self._sagas.get(order_id, timeout_ms=until.left_ms())
        purchase = from_value(item.value)
        due_ms = Saga(purchase.log).deadline()
        if isinstance(event, TimePassed) and (due_ms is None or due_ms > self._wall_ms()):
            return
        if self._is_free(purchase) and order_id not in self._running:
            lease = self._lease(purchase.lease.epoch + 1)
            run = _Run(purchase._replace(lease=lease), item.version)
            self._start(run, run.saga.handle(event, self._wall_ms()))

    def _is_free(self, purchase: Purchase) -> bool:
        holder, _, until_ms = purchase.lease
        return is_waiting(purchase) or holder == self._name or until_ms <= self._wall_ms()

    def _start(self, run: "_Run", effects: list[Effect]) -> None:
        order_id = run.purchase.order.order_id
        self._running[order_id] = run
        run.task = asyncio.get_running_loop().create_task(self._carry_on(run, effects))
        run.task.add_done_callback(lambda _: self._over(order_id))

    def _over(self, order_id: str) -> None:
        self._running.pop(order_id).settled.set()

    async def _carry_on(self, run: "_Run", effects: list[Effect]) -> None:
        """Until nothing is to be done now. What fails here is taken up again by an alarm."""
        try:
            while effects:
                event = await self._performed(run, effects)
                if event is None:
                    event = await self._paused(run)
                effects = [] if event is None else run.saga.handle(event, self._wall_ms())
        except Conflict:
            structlog.get_logger().info("overtaken", order=run.purchase.order.order_id)
        except (DynamoError, ShopError) as error:
            order_id = run.purchase.order.order_id
            structlog.get_logger().warning("a purchase waits", order=order_id, why=str(error))

    async def _performed(self, run: "_Run", effects: list[Effect]) -> SagaEvent | None:
        """What the participant said, if one was asked."""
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
                    run.saved(purchase)
                case Call(step):
                    event = await self._steps.call(step, run.purchase, STEP_TIMEOUT_MS)
        return event

    async def _paused(self, run: "_Run") -> SagaEvent | None:
        """TimePassed after a short pause; None if it is a long one."""
        due_ms = run.saga.deadline()
        if due_ms is None or due_ms - self._wall_ms() > PATIENCE_MS:
            return None
        await asyncio.sleep(max(0, due_ms - self._wall_ms()) / 1000)
        return TimePassed()

    def _lease(self, epoch: int) -> Lease:
        return Lease(self._name, epoch, self._wall_ms() + LEASE_MS)


class _Run:
    """A purchase that this process works on."""

    def __init__(self, purchase: Purchase, version: int) -> None:
        self.purchase, self.version = purchase, version
        self.saga = Saga(purchase.log)
        self.settled = asyncio.Event()
        self.task: asyncio.Task[None] | None = None

    def saved(self, purchase: Purchase) -> None:
        """It is durable so far."""
        self.purchase = purchase
        if is_settled(purchase):
            self.settled.set()

    async def settled_within(self, timeout_ms: float) -> None:
        """Wait for what a customer waits for."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_ms / 1000):
                await self.settled.wait()


def is_settled(purchase: Purchase) -> bool:
    """Whether a customer can be told something: bought, failed, or asked for an answer."""
    log = purchase.log
    is_bought = any(each.step is Step.CLEAR and each.state == "done" for each in log.entries)
    return is_bought or log.stage is Stage.FAILED or is_waiting(purchase)
