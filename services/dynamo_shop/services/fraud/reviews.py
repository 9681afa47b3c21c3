"""The manual review queue. A case is decided once, by compare-and-set.

    order id -> assessment          queue; time and order id -> order id

The case is the truth; readers of the queue skip and remove entries of decided cases.
"""

from typing import Any

from dynamo_client import Conflict, Entry, StrongTable
from dynamo_protos.shop import fraud_pb2
from dynamo_shop.domain.errors import FailedPrecondition, NotFound
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.paging import query_matching
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

CASES = TableSpec("shop_fraud_case", "strong", {"ttl": "30d"})
PAGE_MAX = 100

_QUEUE = "review queue"
"""Cannot collide with an order: ids contain no spaces."""


class ReviewQueue:
    def __init__(self, table: StrongTable) -> None:
        self._table = table

    async def find(self, order_id: str, deadline: Deadline) -> fraud_pb2.Assessment | None:
        item = await self._table.get(order_id, timeout_ms=deadline.left_ms())
        return decode_message(fraud_pb2.Assessment, item.value) if item.found else None

    async def open(self, new: fraud_pb2.Assessment, deadline: Deadline) -> fraud_pb2.Assessment:
        """Queue an order unless it has a case, and return the case."""
        while (case := await self.find(new.order_id, deadline)) is None:
            await self._table.put(
                _QUEUE, new.order_id, sort_key=_sort_key(new), timeout_ms=deadline.left_ms()
            )
            try:
                await self._table.put(
                    new.order_id,
                    encode_message(new),
                    if_absent=True,
                    timeout_ms=deadline.left_ms(),
                )
            except Conflict:
                continue
            return new
        return case

    async def decide(
        self, request: fraud_pb2.DecideRequest, deadline: Deadline
    ) -> fraud_pb2.Assessment:
        action = fraud_pb2.FRAUD_ACTION_APPROVE if request.approve else fraud_pb2.FRAUD_ACTION_BLOCK

        def apply(value: Any) -> list[Any]:
            if value is None:
                raise NotFound(f"order {request.order_id!r} was not sent to review")
            case = decode_message(fraud_pb2.Assessment, value)
            if case.action == fraud_pb2.FRAUD_ACTION_REVIEW:
                case.action, case.decided_by, case.note = action, request.decided_by, request.note
            elif case.action != action:
                raise FailedPrecondition(
                    "ALREADY_DECIDED",
                    f"{case.decided_by!r} has already decided otherwise on {case.order_id!r}",
                )
            return encode_message(case)

        item = await self._table.update(request.order_id, apply, timeout_ms=deadline.left_ms())
        return decode_message(fraud_pb2.Assessment, item.value)

    async def dequeue(self, case: fraud_pb2.Assessment, deadline: Deadline) -> None:
        await self._table.delete(_QUEUE, sort_key=_sort_key(case), timeout_ms=deadline.left_ms())

    async def list_open(
        self, page_token: str, deadline: Deadline
    ) -> tuple[list[fraud_pb2.Assessment], str]:
        async def load(entry: Entry) -> fraud_pb2.Assessment | None:
            if (case := await self.find(entry.value, deadline)) is None:
                return None  # it is being opened
            is_own = entry.sort_key.decode() == _sort_key(case)  # or a failed opening left it
            if is_own and case.action == fraud_pb2.FRAUD_ACTION_REVIEW:
                return case
            await self._table.delete(_QUEUE, sort_key=entry.sort_key, timeout_ms=deadline.left_ms())
            return None

        return await query_matching(self._table, _QUEUE, load, PAGE_MAX, page_token, deadline)


def _sort_key(assessment: fraud_pb2.Assessment) -> str:
    return f"{assessment.assessed_ms:015}/{assessment.order_id}"
