"""Direct reads of many strong items, with one message per owner and group.

See design/requests.md#batches.
"""

from functools import partial
from typing import Final

from dynamo.messages.batch import BATCH_BYTES_MAX, ITEMS_AT_ONCE_MAX
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey, TableId
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._requests.register_read import (
    Outcome,
    RegisterRead,
    find_direct_table,
    list_outcomes,
)

READS_AT_ONCE: Final = 64
"""Groups of one batch in flight. Raising it saves round trips in a large cluster; lowering it
holds fewer large values at once."""


class RegisterBatch:
    """Sends its messages when it is created. It needs no task."""

    def __init__(
        self,
        router: Router,
        table: TableId,
        keys: list[ItemKey],
        deadline_ms: float,
        *,
        asks_one: bool = False,
    ) -> None:
        """With `asks_one`, an outcome is a single owner's vote, which may never be decided."""
        self._router, self._table, self._keys = router, table, keys
        self._deadline_ms, self._asks_one = deadline_ms, asks_one
        self._unsent: list[int] = []
        self._sent = self._send(list(range(len(keys))), False)

    async def collect(self) -> list[Outcome]:
        """Return each item's outcome. Beyond about BATCH_BYTES_MAX of values, the rest are None."""
        outcomes: list[Outcome] = [None] * len(self._keys)
        while self._sent:
            unread, self._unsent = self._unsent, []
            is_repeat = not unread
            for read, positions in self._sent:
                found = list_outcomes(await read.future, len(positions))
                for index, outcome in enumerate(found):
                    outcomes[positions[index]] = outcome
                unread += positions[len(found) :]
            if not unread or _measure(outcomes) > BATCH_BYTES_MAX:
                break
            self._sent = self._send(unread, is_repeat)
        return outcomes

    def _send(self, positions: list[int], is_repeat: bool) -> list[tuple[RegisterRead, list[int]]]:
        router, calls, keys = self._router, self._router.calls, self._keys
        table = find_direct_table(router, self._table)
        if table is None:
            return []
        n, now_ms = table.serving, calls.now_ms()
        quorum = 1 if self._asks_one else table.r
        groups: dict[frozenset[Peer], list[int]] = {}
        for at in positions:
            owners = router.owner_set(partition_of_key(keys[at]), n)
            groups.setdefault(owners, []).append(at)
        sent: list[tuple[RegisterRead, list[int]]] = []
        for group in groups.values():
            for first in range(0, len(group), ITEMS_AT_ONCE_MAX):
                chunk = group[first : first + ITEMS_AT_ONCE_MAX]
                if len(sent) == READS_AT_ONCE:
                    self._unsent += chunk
                    continue
                items = [keys[at] for at in chunk]
                read = RegisterRead(router, table, items, quorum, self._deadline_ms)
                read.is_counted = is_repeat
                calls.hedging.budget.earn()
                calls.begin(read, now_ms, is_retry=is_repeat)
                sent.append((read, chunk))
        return sent


async def read_in_slices(
    router: Router, table: TableId, keys: list[ItemKey], deadline_ms: float
) -> list[Outcome]:
    """Like `RegisterBatch.collect`, but a large batch yields to other requests."""
    bulk = router.calls.bulk
    if len(keys) <= 1:
        return await RegisterBatch(router, table, keys, deadline_ms).collect()
    read = partial(_read_slice, router, table, keys, deadline_ms, [])
    return await bulk.read_batch(bulk.reads, table, len(keys), deadline_ms, read, _count_bytes)


async def _read_slice(
    router: Router,
    table: TableId,
    keys: list[ItemKey],
    deadline_ms: float,
    sizes: list[int],
    start: int,
    end: int,
) -> list[Outcome]:
    if sum(sizes) > BATCH_BYTES_MAX:
        return [None] * (end - start)
    outcomes = await RegisterBatch(router, table, keys[start:end], deadline_ms).collect()
    sizes.append(_measure(outcomes))
    return outcomes


def _measure(outcomes: list[Outcome]) -> int:
    return sum([_count_bytes(each) for each in outcomes])


def _count_bytes(outcome: Outcome) -> int:
    return len(outcome[0] or b"") if type(outcome) is tuple else 0
