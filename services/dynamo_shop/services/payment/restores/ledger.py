"""Adopt refunds and disputes from the ledger of the peer named `provider`."""

from contextlib import suppress
from functools import partial

from dynamo_protos.shop.provider_pb2 import LedgerEntry
from dynamo_shop.domain.errors import FailedPrecondition, LimitExceeded
from dynamo_shop.domain.money import from_message
from dynamo_shop.services.payment.events import PaymentEvent, PaymentStep, Phase
from dynamo_shop.services.payment.logic import PaymentState, choose_adopted_remark
from dynamo_shop.services.payment.processor import Execute, PaymentProcessor
from dynamo_shop.services.payment.provider_client import GrpcProvider
from dynamo_shop.services.payment.reconciliation import LedgerIndex
from dynamo_shop.services.payment.restores.discrepancies import (
    ADOPTED_REFUND,
    DIFFERENT_PAYMENT,
    FAILED_REFUND,
    UNKNOWN_PAYMENT,
    Discrepancies,
)
from dynamo_shop.util.deadline import Deadline

NEWEST_ENTRIES = 16
"""About how many entries a process compares when it starts."""


class LedgerSync:
    """Every method may raise ShopError or DynamoError."""

    def __init__(
        self,
        provider: GrpcProvider,
        payments: PaymentProcessor,
        discrepancies: Discrepancies,
        execute: Execute,
    ) -> None:
        self._provider, self._payments = provider, payments
        self._discrepancies, self._execute = discrepancies, execute

    async def compare_page(self, after: str, timeout_ms: float) -> str:
        entries = await self._provider.list_entries(int(after or 0), timeout_ms)
        for id in dict.fromkeys(each.payment_id for each in entries):
            await self.sync(id, Deadline(timeout_ms))
        return str(entries[-1].entry) if entries else ""

    async def compare_newest(self, timeout_ms: float) -> None:
        """The ledger is listed from its start, so its end is found by an exponential search."""
        after, step = 0, NEWEST_ENTRIES
        while step >= NEWEST_ENTRIES:
            if await self._provider.entry(after + step + NEWEST_ENTRIES, timeout_ms):
                after, step = after + step, 2 * step
            else:
                step //= 2
        await self.compare_page(str(after), timeout_ms)

    async def sync(self, id: str, deadline: Deadline) -> None:
        """A request is stored before the provider sees it, so the ledger must be read first."""
        entries = await self._list_outcomes(id, deadline)
        payment = await self._payments.streams.load(id, deadline.left_ms())
        report = partial(
            self._discrepancies.add,
            deadline=deadline,
            payment_id=id,
            order_id=payment.intent.order_id,
        )
        if payment.state is PaymentState.NONE:
            if entries:
                amount = from_message("amount", entries[0].amount)
                await report(
                    UNKNOWN_PAYMENT, id, amount._replace(nanos=_count_kept_nanos(id, entries))
                )
            return
        for entry in entries:
            command = build_command(entry)
            if command.request_id in payment.requests and command.request_id != payment.open_id:
                continue
            with suppress(FailedPrecondition, LimitExceeded):
                if payment.open and command.request_id == payment.open_id:
                    await self._execute(id, payment.open.first_event, deadline)
                    continue
                if command.step is PaymentStep.REFUND:
                    remark = choose_adopted_remark(payment, command.request_id)
                    command = command._replace(remark=remark)
                    kind = ADOPTED_REFUND if entry.result == "succeeded" else FAILED_REFUND
                    await report(
                        kind, f"entry-{entry.entry}", command.amount, request_id=command.request_id
                    )
                if command.step in (PaymentStep.REFUND, PaymentStep.DISPUTE):
                    await self._payments.schedule_recovery(id, deadline)
                    payment = await self._execute(id, command, deadline)
                    continue
            if entry.result == "succeeded":
                await report(DIFFERENT_PAYMENT, id, payment.amount)

    async def _list_outcomes(self, id: str, deadline: Deadline) -> list[LedgerEntry]:
        """Return the successes, and the declined refunds, whose keys must not be used again."""
        found, after = list[LedgerEntry](), 0
        while page := await self._provider.list_entries(after, deadline.left_ms(), id):
            found += (each for each in page if each.payment_id == id)
            after = page[-1].entry
        return [each for each in found if each.result == "succeeded" or each.kind == "refund"]


def build_command(entry: LedgerEntry) -> PaymentEvent:
    """Return the command that records an entry. The provider replays a request that it knows."""
    step, amount = PaymentStep(entry.kind.upper()), from_message("amount", entry.amount)
    if step is PaymentStep.DISPUTE:
        return PaymentEvent(step, Phase.SUCCEEDED, f"(entry {entry.entry})", entry.at_ms, amount)
    request_id = entry.key.removeprefix(f"{entry.payment_id}/")
    return PaymentEvent(step, Phase.REQUESTED, request_id, entry.at_ms, amount)


def _count_kept_nanos(id: str, entries: list[LedgerEntry]) -> int:
    """Return what is held or captured, less refunds."""
    ledger = LedgerIndex()
    for entry in entries:
        ledger.add(entry)
    totals = ledger.totals(id, without="")
    taken = totals["capture"] if totals["voids"] else totals["authorize"] + totals["confirm"]
    return taken - totals["refund"]
