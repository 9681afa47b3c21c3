"""Refunds that Stripe accepted and the bank returned later. The shop still owes their money.

    OWED ─▶ RETRYING ─▶ REPAID    RETRYING, REPAID ─▶ OWED (that retry failed)    OWED ─▶ SETTLED

The payment keeps counting the amount as refunded, so nothing else pays it again. The order gets a
copy of each state; the payment's timer, which is set before a change, covers a crash in between.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from dynamo_client import Conflict, Entry, StrongTable
from dynamo_protos.shop import order_pb2, payment_pb2
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    MalformedRecord,
    NotFound,
    ShopError,
)
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.stripe_amounts import from_stripe_amount
from dynamo_shop.runtime.clients.order_updates import OrderUpdates
from dynamo_shop.services.payment.events import Phase
from dynamo_shop.services.payment.logic import Payment
from dynamo_shop.services.payment.processor import PaymentProcessor
from dynamo_shop.services.payment.stripe.objects import Refund
from dynamo_shop.services.payment.stripe.provider import VOID_REFUND, StripeProvider
from dynamo_shop.services.payment.stripe.records import FAILED_REFUNDS
from dynamo_shop.store.paging import query_matching
from dynamo_shop.util.deadline import Deadline

OWED, RETRYING, REPAID, SETTLED = "owed", "retrying", "repaid", "settled"
LISTED_MAX = 200
NOTE_CHARS_MAX = 200

_PROGRESS = (RETRYING, REPAID, OWED, SETTLED)
"""The order of the states between two retries."""


class FailedRefund(NamedTuple):
    payment_id: str
    order_id: str
    currency_code: str
    stripe_amount: int
    remark: str
    """Stripe's reason, or how staff settled it until the order has that note."""
    state: str = OWED
    retries: int = 0
    request_id: str = ""
    replacements: Mapping[str, int] = {}
    """Refunds made in the Dashboard in its place, with the retry that each counts as."""

    @property
    def amount(self) -> Money:
        return from_stripe_amount(self.currency_code, self.stripe_amount)


class FailedRefunds:
    def __init__(
        self, records: StrongTable, payments: PaymentProcessor, orders: OrderUpdates
    ) -> None:
        self._records, self._payments, self._orders = records, payments, orders

    async def record(self, id: str, payment: Payment, refund: Refund, deadline: Deadline) -> None:
        """List a failed refund once, unless its caller has already been told of the failure."""
        if await self.record_retry(refund, deadline):
            return
        async for failed_id, failed in self._scan(deadline):
            if refund.id in failed.replacements:
                await self._end_retry(failed_id, failed.replacements[refund.id], OWED, deadline)
                return
        request = payment.requests.get(refund.request_id)
        if refund.request_id == VOID_REFUND or (request and request.phase is Phase.SUCCEEDED):
            currency_code, reason = payment.amount.currency_code, refund.failure_reason or "unknown"
            failed = FailedRefund(id, payment.intent.order_id, currency_code, refund.amount, reason)
            with suppress(Conflict):
                await self._put(
                    refund.id, failed._replace(request_id=refund.request_id), 0, deadline
                )

    async def record_retry(self, refund: Refund, deadline: Deadline) -> bool:
        """Record the outcome of a listed refund's retry. Return False for any other refund."""
        if not refund.is_retry:
            return False
        _, count, _, id = refund.request_id.strip("()").split()
        retry, state = int(count), OWED if refund.has_failed else REPAID

        def catch_up(old: FailedRefund) -> FailedRefund:
            is_lost = old.retries < retry and old.state != SETTLED  # by a restore
            return old._replace(state=RETRYING, retries=retry) if is_lost else old

        with suppress(NotFound):  # a restore has also lost the refund that failed first
            await self._change(id, catch_up, deadline)
            await self._end_retry(id, retry, state, deadline)
            return True
        return False

    async def adopt(self, payment_id: str, refund: Refund, deadline: Deadline) -> bool:
        """Count a Dashboard refund as the retry of an owed one of its amount, if there is one."""
        while True:
            own = [each async for each in self._scan(deadline) if each[1].payment_id == payment_id]
            if any(refund.id in failed.replacements for _, failed in own):
                return True
            owed = (id for id, f in own if (f.state, f.stripe_amount) == (OWED, refund.amount))
            if (id := next(owed, None)) is None:
                return False
            await self._change(id, partial(_replace_with, refund.id), deadline)

    async def update_order(self, payment_id: str, deadline: Deadline) -> None:
        """Report a payment's failed refunds to its order. Raises ShopError or DynamoError."""
        async for id, failed in self._scan(deadline):
            if failed.payment_id == payment_id and failed.order_id:
                await self._report(id, failed, deadline)
                if failed.state == SETTLED:  # an erasure reaches only the order's copy of the note
                    await self._change(id, lambda old: old._replace(remark=""), deadline)

    async def list_owed(
        self, page_token: str, deadline: Deadline
    ) -> tuple[list[payment_pb2.FailedRefund], str]:
        async def load(entry: Entry) -> payment_pb2.FailedRefund | None:
            id, failed = entry.sort_key.decode(), _decode(entry.value)
            with suppress(ShopError):  # without its order, it is listed
                if await self._is_repaid_by_bank(id, failed, Deadline(deadline.left_ms() / 4)):
                    return None
            return _to_proto(id, failed) if failed.state in (OWED, RETRYING) else None

        table = self._records
        return await query_matching(table, FAILED_REFUNDS, load, LISTED_MAX, page_token, deadline)

    async def retry(
        self, id: str, provider: StripeProvider, deadline: Deadline
    ) -> payment_pb2.FailedRefund:
        """Refund again. After an unknown outcome, a repeat continues the same attempt."""

        def begin(old: FailedRefund) -> FailedRefund:
            if old.state == SETTLED:
                raise FailedPrecondition("NOTHING_OWED", "this refund was paid in another way")
            return (
                old._replace(state=RETRYING, retries=old.retries + 1) if old.state == OWED else old
            )

        failed = await self._load_unless_charged_back(id, deadline)
        if failed.state == OWED and await provider.has_later_external_refund(
            failed.payment_id, id, deadline
        ):
            problem = "a later refund was made in Stripe's Dashboard"
            remedy = "check the payment there, and refund this amount there if it is still owed"
            raise FailedPrecondition("ALREADY_REPAID", f"{problem}; {remedy}")
        failed = await self._change(id, begin, deadline)
        if failed.state == RETRYING:
            request_id = f"(retry {failed.retries} of {id})"
            phase, _ = await provider.refund(failed.payment_id, request_id, failed.amount, deadline)
            state = REPAID if phase is Phase.SUCCEEDED else OWED
            failed = await self._end_retry(id, failed.retries, state, deadline)
        return _to_proto(id, failed)

    async def settle(self, id: str, note: str, deadline: Deadline) -> payment_pb2.FailedRefund:
        if not 1 <= len(note := note.strip()) <= NOTE_CHARS_MAX:
            raise InvalidArgument("note", f"note must have 1 to {NOTE_CHARS_MAX} characters")

        def close(old: FailedRefund) -> FailedRefund:
            if old.state in (RETRYING, REPAID):
                message = "this refund was sent to the card again; retry it to see the result"
                raise FailedPrecondition("NOTHING_OWED", message)
            return old._replace(state=SETTLED, remark=note) if old.state == OWED else old

        await self._load_unless_charged_back(id, deadline)
        return _to_proto(id, await self._change(id, close, deadline))

    async def _load_unless_charged_back(self, id: str, deadline: Deadline) -> FailedRefund:
        failed, _ = await self._load(id, deadline)
        if await self._is_repaid_by_bank(id, failed, deadline):
            problem = "a chargeback has repaid this refund"
            remedy = "it is listed again if the shop wins the dispute"
            raise FailedPrecondition("ALREADY_REPAID", f"{problem}; {remedy}")
        return failed

    async def _is_repaid_by_bank(self, id: str, failed: FailedRefund, deadline: Deadline) -> bool:
        if failed.state != OWED or not failed.order_id:
            return False
        return await self._orders.is_repaid_by_bank(failed.order_id, id, deadline)

    async def _end_retry(self, id: str, retry: int, state: str, deadline: Deadline) -> FailedRefund:
        """A failure is final, whether it is reported before or after the retry's acceptance."""

        def end(old: FailedRefund) -> FailedRefund:
            is_current = old.retries == retry and old.state in (RETRYING, REPAID)
            return old._replace(state=state) if is_current else old

        return await self._change(id, end, deadline)

    async def _change(
        self, id: str, change: Callable[[FailedRefund], FailedRefund], deadline: Deadline
    ) -> FailedRefund:
        while True:
            old, version = await self._load(id, deadline)
            with suppress(Conflict):
                if (new := change(old)) != old:
                    await self._put(id, new, version, deadline)
                return new

    async def _scan(self, deadline: Deadline) -> AsyncIterator[tuple[str, FailedRefund]]:
        async for entry in self._records.query(FAILED_REFUNDS, timeout_ms=deadline.left_ms()):
            yield entry.sort_key.decode(), _decode(entry.value)

    async def _load(self, id: str, deadline: Deadline) -> tuple[FailedRefund, int]:
        item = await self._records.get(FAILED_REFUNDS, sort_key=id, timeout_ms=deadline.left_ms())
        if item.get() is None:
            raise NotFound(f"there is no failed refund {id!r}")
        return _decode(item.get()), item.version

    async def _put(self, id: str, failed: FailedRefund, version: int, deadline: Deadline) -> None:
        await self._payments.schedule_recovery(failed.payment_id, deadline)
        value, timeout_ms = list(failed), deadline.left_ms()
        await self._records.put(
            FAILED_REFUNDS, value, sort_key=id, if_version=version, timeout_ms=timeout_ms
        )
        if failed.order_id:
            with suppress(ShopError):  # the timer repeats it
                await self._report(id, failed, deadline)

    async def _report(self, id: str, failed: FailedRefund, deadline: Deadline) -> None:
        failure = order_pb2.LateFailure(
            refund_id=id,
            amount=as_message(failed.amount),
            is_owed=failed.state in (OWED, RETRYING),
            settlement_note=failed.remark if failed.state == SETTLED else "",
            revision=failed.retries * len(_PROGRESS) + _PROGRESS.index(failed.state),
        )
        await self._orders.record_late_failure(
            failed.order_id, failure, failed.request_id, deadline
        )


def _replace_with(refund_id: str, old: FailedRefund) -> FailedRefund:
    if old.state != OWED or refund_id in old.replacements:
        return old
    replacements = {**old.replacements, refund_id: old.retries + 1}
    return old._replace(state=REPAID, retries=old.retries + 1, replacements=replacements)


def _decode(value: Any) -> FailedRefund:
    try:
        return FailedRefund(*value)
    except TypeError as error:
        raise MalformedRecord("failed refund", error) from error


def _to_proto(id: str, failed: FailedRefund) -> payment_pb2.FailedRefund:
    return payment_pb2.FailedRefund(
        refund_id=id,
        payment_id=failed.payment_id,
        order_id=failed.order_id,
        amount=as_message(failed.amount),
        state=failed.state,
        remark=failed.remark,
        retries=failed.retries,
    )
