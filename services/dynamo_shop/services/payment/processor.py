"""Execute payment commands by appending events and calling the provider.

    Authorize:  AUTHORIZE_REQUESTED ──▶ provider ──▶ AUTHORIZE_SUCCEEDED     two writes, no read

Several processes may work on one payment and crash at any point. Cached state may decide which
event to append, because the append validates it. Calling the provider, or responding without a
write, requires fresh state.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from dynamo_client import DynamoError, OutcomeUnknown, Unavailable
from dynamo_shop.domain.errors import Indeterminate, PeerFailed, ShopError
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.payment.events import PaymentEvent, Phase
from dynamo_shop.services.payment.logic import (
    AWAITING_CALLER,
    NOTHING,
    RECOVERY_DELAY_MS,
    Payment,
    PaymentRequest,
    next_recovery_ms,
    plan_next_action,
    plan_recovery,
)
from dynamo_shop.services.payment.provider_client import Provider
from dynamo_shop.services.payment.streams import EventStreams
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.deadline import Deadline

PAYMENTS = TableSpec("shop_payment", "strong")

RESERVE_MS = 100.0
"""Time kept back from the provider call (at most a quarter) to record a missing response."""
TIMER_TIMEOUT_MS = 10_000

Execute = Callable[[str, PaymentEvent, Deadline], Awaitable[Payment]]
"""Runs a command on a payment and updates its order."""


class PaymentProcessor:
    def __init__(self, host: ServiceHost, provider: Provider) -> None:
        self.streams = EventStreams(host.tables.strong(PAYMENTS.name))
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "payment", host.wall_ms)
        self._provider, self._wall_ms = provider, host.wall_ms

    async def schedule_recovery(self, id: str, deadline: Deadline) -> None:
        """Set the recovery timer. Call this before the write that it protects."""
        await self.timers.set(id, self._wall_ms() + RECOVERY_DELAY_MS, deadline.left_ms())

    async def on_timer(self, id: str, _: int) -> int | None:
        """Recover an abandoned payment and return when to check it again."""
        payment = await self.streams.load(id, TIMER_TIMEOUT_MS)
        command = plan_recovery(payment, self._wall_ms())
        if command is not None:
            with suppress(ShopError):  # the reloaded payment shows the outcome
                await self.execute(id, command, Deadline(TIMER_TIMEOUT_MS))
            payment = await self.streams.load(id, TIMER_TIMEOUT_MS)
        return next_recovery_ms(payment, self._wall_ms())

    async def create_and_authorize(
        self, id: str, create: PaymentEvent, authorize: PaymentEvent, deadline: Deadline
    ) -> Payment:
        """Execute both commands. A new payment's first two events take one write."""
        if self.streams.get_cached(id) is NOTHING:
            plan_next_action(NOTHING, create)  # validates the amount
            events = [create, authorize._replace(amount=create.amount)]
            await self.streams.prepare(id, len(events) + 1)  # the outcome
            if payment := await self.streams.append(id, NOTHING, events, deadline.left_ms()):
                return await self._complete(id, payment, True, authorize, deadline, False)
        await self.execute(id, create, deadline)
        return await self.execute(id, authorize, deadline)

    async def execute(
        self, id: str, command: PaymentEvent, deadline: Deadline, will_retry: bool = False
    ) -> Payment:
        """Drive the command to completion. Raises ShopError or DynamoError.

        Once its request is stored, the next caller or the timer will complete it, so any later
        failure has an unknown outcome. A caller that will durably retry needs no timer.
        """
        cached = self.streams.get_cached(id)
        return await self._complete(id, cached, False, command, deadline, will_retry)

    async def _complete(
        self,
        id: str,
        payment: Payment,
        is_fresh: bool,
        command: PaymentEvent,
        deadline: Deadline,
        will_retry: bool,
    ) -> Payment:
        while True:
            try:
                after = await self._advance(id, payment, is_fresh, command, deadline, will_retry)
            except (Unavailable, PeerFailed) as error:
                raise _classify_error(error, command.request_id in payment.requests) from None
            if after is None:
                return payment
            payment, is_fresh = after, True

    async def _advance(
        self,
        id: str,
        payment: Payment,
        is_fresh: bool,
        command: PaymentEvent,
        deadline: Deadline,
        will_retry: bool,
    ) -> Payment | None:
        """Take one step and return the new state, or None if the command is complete."""
        action: PaymentEvent | PaymentRequest | None = None
        try:
            action = plan_next_action(payment, command)
        except ShopError:
            if is_fresh:
                raise
        after: Payment | None = None
        if isinstance(action, PaymentEvent):
            is_covered = will_retry or payment.state in AWAITING_CALLER  # by its first timer
            if action.phase is Phase.REQUESTED and not is_covered:
                await self.schedule_recovery(id, deadline)
            after = await self.streams.append(id, payment, [action], deadline.left_ms())
        elif is_fresh:
            if action is None:
                return None
            after = await self._resolve_request(id, payment, action, deadline)
        return after or await self.streams.load(id, deadline.left_ms())

    async def _resolve_request(
        self, id: str, payment: Payment, request: PaymentRequest, deadline: Deadline
    ) -> Payment | None:
        """Call the provider and append its response; return None on a conflict.

        Without a response, raise PeerFailed and leave the request open.
        """
        reserve_ms = min(RESERVE_MS, deadline.left_ms() / 4)
        try:
            phase, remark = await self._provider.ask(
                id, payment, request, deadline.left_ms() - reserve_ms
            )
        except PeerFailed:
            if request.phase is not Phase.UNKNOWN:
                with suppress(DynamoError, ShopError):  # the request stays open either way
                    await self._append_outcome(id, payment, request, Phase.UNKNOWN, "", deadline)
            raise
        return await self._append_outcome(id, payment, request, phase, remark, deadline)

    async def _append_outcome(
        self,
        id: str,
        payment: Payment,
        request: PaymentRequest,
        phase: Phase,
        remark: str,
        deadline: Deadline,
    ) -> Payment | None:
        event = request.first_event._replace(phase=phase, remark=remark, at_ms=self._wall_ms())
        return await self.streams.append(id, payment, [event], deadline.left_ms())


def _classify_error(error: Unavailable | PeerFailed, is_written: bool) -> DynamoError | ShopError:
    """Mark the error's outcome as unknown if the request was stored."""
    if isinstance(error, PeerFailed):
        return PeerFailed(error.code, error.reason, f"the payment provider: {error}", is_written)
    if not is_written or isinstance(error, OutcomeUnknown):
        return error
    return Indeterminate(
        f"the request was stored but did not finish: {error}; retry with the same request_id"
    )
