"""Wishes fulfilled: events written and the provider asked, in turn, until nothing is left to do.

    Authorize:  AUTHORIZE_REQUESTED ──▶ provider ──▶ AUTHORIZE_SUCCEEDED        two writes, no read

Any number of processes may do so for one payment at once, and each may die anywhere. What a payment
was when this process last saw it may decide which event to write, for writing it proves that right.
An answer without a write, and a question to the provider, follow only from what was read meanwhile.
"""

from contextlib import suppress

from dynamo_client import DynamoError, OutcomeUnknown, Unavailable
from dynamo_shop.domain.errors import PeerFailed, ShopError, Unsettled
from dynamo_shop.payment.events import Event, Phase
from dynamo_shop.payment.logic import (
    LOOK_AFTER_MS,
    UNANSWERED,
    Payment,
    Request,
    left_to_do,
    next_look_ms,
    next_move,
)
from dynamo_shop.payment.provider_client import Provider
from dynamo_shop.payment.streams import Streams
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.store.timers import ALARMS, Alarms

PAYMENTS = TableSpec("shop_payment", "strong")

RESERVE_MS = 100.0
"""What the provider leaves of a call's time, at most a quarter, to write that it did not answer."""
LOOK_MS = 10_000
"""What an alarm's look may take."""


class Payments:
    """All payments."""

    def __init__(self, host: Host, provider: Provider) -> None:
        self.streams = Streams(host.tables.strong(PAYMENTS.name))
        self.alarms = Alarms(host.tables.table(ALARMS.name), "payment", host.wall_ms)
        self._provider, self._wall_ms = provider, host.wall_ms

    async def watched(self, id: str, until: Deadline) -> None:
        """Have somebody look after what this call is about to write. Raises DynamoError."""
        await self.alarms.set(id, self._wall_ms() + LOOK_AFTER_MS, until.left_ms())

    async def look(self, id: str, _: int) -> int | None:
        """Do what the callers of a payment left to do; when to look again. Several processes may do
        so at once: they are told the same time. Raises DynamoError."""
        payment = await self.streams.load(id, LOOK_MS)
        wish = left_to_do(payment, self._wall_ms())
        if wish is not None:
            with suppress(ShopError):  # declined, or no answer again: the payment says which
                await self.fulfilled(id, wish, Deadline(LOOK_MS))
            payment = await self.streams.load(id, LOOK_MS)
        return next_look_ms(payment, self._wall_ms())

    async def fulfilled(self, id: str, wish: Event, until: Deadline) -> Payment:
        """The payment once the wish is done, by whomever. Raises ShopError, DynamoError.

        What is written will be carried out, by the next who asks or by who looks after it: from
        there on a failure leaves the outcome unknown, whatever it was that failed.
        """
        payment, is_fresh = self.streams.guess(id), False
        while True:
            try:
                after = await self._nearer(id, payment, is_fresh, wish, until)
            except (Unavailable, PeerFailed) as error:
                raise _told(error, wish.request_id in payment.requests) from None
            if after is None:
                return payment
            payment, is_fresh = after, True

    async def _nearer(
        self, id: str, payment: Payment, is_fresh: bool, wish: Event, until: Deadline
    ) -> Payment | None:
        """The payment one step further; None: the wish is fulfilled."""
        move: Event | Request | None = None
        try:
            move = next_move(payment, wish)
        except ShopError:
            if is_fresh:
                raise
        after: Payment | None = None
        if isinstance(move, Event):
            after = await self._begun(id, payment, move, until)
        elif is_fresh:
            if move is None:
                return None
            after = await self._ended(id, payment, move, until)
        return after or await self.streams.load(id, until.left_ms())

    async def _begun(
        self, id: str, payment: Payment, event: Event, until: Deadline
    ) -> Payment | None:
        """The payment with a new request or fact; None if others were quicker."""
        if event.phase is Phase.REQUESTED and payment.state not in UNANSWERED:
            await self.watched(id, until)  # the others have been since they were created
        return await self.streams.append(id, payment, event, until.left_ms())

    async def _ended(
        self, id: str, payment: Payment, request: Request, until: Deadline
    ) -> Payment | None:
        """The payment with the provider's answer; None if others were quicker. Raises PeerFailed if
        there is no answer: the request stays open."""
        reserve_ms = min(RESERVE_MS, until.left_ms() / 4)
        try:
            phase, remark = await self._provider.ask(
                id, payment, request, until.left_ms() - reserve_ms
            )
        except PeerFailed:
            if request.phase is not Phase.UNKNOWN:
                with suppress(DynamoError, ShopError):  # it is as open without
                    await self._written(id, payment, request, Phase.UNKNOWN, "", until)
            raise
        return await self._written(id, payment, request, phase, remark, until)

    async def _written(
        self,
        id: str,
        payment: Payment,
        request: Request,
        phase: Phase,
        remark: str,
        until: Deadline,
    ) -> Payment | None:
        """The payment with what became of a request."""
        event = request.asked._replace(phase=phase, remark=remark, at_ms=self._wall_ms())
        return await self.streams.append(id, payment, event, until.left_ms())


def _told(error: Unavailable | PeerFailed, is_written: bool) -> DynamoError | ShopError:
    """A failure, with what it means for a request that is written, or is not."""
    if isinstance(error, PeerFailed):
        return PeerFailed(error.code, error.reason, f"the payment provider: {error}", is_written)
    if not is_written or isinstance(error, OutcomeUnknown):
        return error
    return Unsettled(f"the request was written and is not over: {error}")
