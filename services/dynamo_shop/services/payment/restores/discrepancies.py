"""The progress of the comparison, and what it has found for staff.

shop_stripe    `compared with PROVIDER`, restore id -> whether it is pending, position
               `discrepancies`, the provider's reference -> Discrepancy
"""

from contextlib import suppress
from typing import NamedTuple

import structlog

from dynamo_client import Conflict, Entry
from dynamo_protos.shop.payment_pb2 import Discrepancy, Reconciliation
from dynamo_shop.domain.errors import NotFound
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.runtime.clients.restores import RestoreWatch
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.payment.stripe.records import STRIPE_RECORDS
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.paging import query_matching
from dynamo_shop.util.deadline import Deadline

UNKNOWN_PAYMENT, DIFFERENT_PAYMENT = "unknown_payment", "different_payment"
ADOPTED_REFUND, FAILED_REFUND = "adopted_refund", "failed_refund"
PAGE_LENGTH = 50

_LIST = "discrepancies"


class Progress(NamedTuple):
    is_pending: bool = True
    after: str = ""
    """The last of the provider's records that was compared."""
    version: int = 0
    restore_id: str = ""


class Discrepancies:
    """Every coroutine may raise DynamoError."""

    def __init__(self, host: ServiceHost, provider: str) -> None:
        self._progress_key = f"compared with {provider}"
        self.restores, self._records = RestoreWatch(host), host.tables.strong(STRIPE_RECORDS.name)

    async def load_progress(self, deadline: Deadline) -> Progress:
        if not (id := self.restores.id):
            return Progress(is_pending=False)
        item = await self._records.get(
            self._progress_key, sort_key=id, timeout_ms=deadline.left_ms()
        )
        is_pending, after = item.get([True, ""])
        return Progress(is_pending, after, item.version, id)

    async def save_progress(self, progress: Progress, deadline: Deadline) -> None:
        with suppress(Conflict):  # another process has compared the same page
            await self._records.put(
                self._progress_key,
                [progress.is_pending, progress.after],
                sort_key=progress.restore_id,
                if_version=progress.version,
                timeout_ms=deadline.left_ms(),
            )

    async def add(
        self,
        kind: str,
        reference: str,
        amount: Money,
        deadline: Deadline,
        *,
        payment_id: str,
        order_id: str,
        request_id: str = "",
    ) -> None:
        """List a reference once, so that it stays closed if it is found again.

        A lost record that no sweep is looking for shows a restore that was not noticed yet.
        """
        known = await self._records.get(_LIST, sort_key=reference, timeout_ms=deadline.left_ms())
        if known.found:
            return
        progress = await self.load_progress(deadline)
        if not progress.is_pending and kind != DIFFERENT_PAYMENT:
            await self.restores.check(deadline, f"{kind} {reference}", progress.restore_id)
        found = Discrepancy(
            reference=reference,
            kind=kind,
            payment_id=payment_id,
            order_id=order_id,
            amount=as_message(amount),
            request_id=request_id,
            is_closed=not amount.nanos,
        )
        value, timeout_ms = encode_message(found), deadline.left_ms()
        with suppress(Conflict):
            await self._records.put(
                _LIST, value, sort_key=reference, if_absent=True, timeout_ms=timeout_ms
            )
            structlog.get_logger().warning(
                "the provider has a record that the store lacked; see /staff/stuck",
                kind=kind,
                reference=reference,
            )

    async def load(self, reference: str, deadline: Deadline) -> Discrepancy:
        """Raises NotFound."""
        item = await self._records.get(_LIST, sort_key=reference, timeout_ms=deadline.left_ms())
        if not item.found:
            raise NotFound(f"there is no discrepancy {reference!r}")
        return decode_message(Discrepancy, item.value)

    async def find_refund(
        self, payment_id: str, request_id: str, deadline: Deadline
    ) -> Discrepancy | None:
        async for entry in self._records.query(_LIST, timeout_ms=deadline.left_ms()):
            found = decode_message(Discrepancy, entry.value)
            if (found.payment_id, found.request_id) == (payment_id, request_id):
                return found
        return None

    async def close(self, found: Discrepancy, deadline: Deadline) -> Discrepancy:
        found.is_closed = True
        value, timeout_ms = encode_message(found), deadline.left_ms()
        await self._records.put(_LIST, value, sort_key=found.reference, timeout_ms=timeout_ms)
        return found

    async def describe(self, page_token: str, deadline: Deadline) -> Reconciliation:
        async def load(entry: Entry) -> Discrepancy | None:
            found = decode_message(Discrepancy, entry.value)
            return None if found.is_closed else found

        progress = await self.load_progress(deadline)  # first, so that a finished list is whole
        page, token = await query_matching(
            self._records, _LIST, load, PAGE_LENGTH, page_token, deadline
        )
        return Reconciliation(
            restore_id=progress.restore_id,
            is_pending=progress.is_pending,
            discrepancies=page,
            next_page_token=token,
        )
