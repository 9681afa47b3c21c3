"""Linearizable reads of strong items straight from their owners (design/requests.md#strong-reads).

    an item ─▶ one owner for its value, the rest of a majority for their ballots

Invariant: a value is returned only if a majority of one epoch's owners report its ballot, in
response to messages that were sent after the read was issued. In any other case the caller asks a
coordinator, which can wait for a sync, decide an expiry or complete an unfinished write.

A `ScatteredRead` chooses, hedges and replaces the owners, for one item as for many.
"""

from functools import partial
from typing import Any, TypeAlias

from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.model.keys import partition_of_key
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey, TableId
from dynamo_client._cluster.router import Router
from dynamo_client._requests.batch.formats import REGISTERS
from dynamo_client._requests.batch.scattered_read import UNREAD, UNRESOLVED, ScatteredRead

Outcome: TypeAlias = Any
"""An item's (payload, changes, expires_ms, ballot), a final `Failure`, or None if a coordinator
must read it. The tuple is a plain one, because a response's fields are zipped in one call."""


def find_direct_table(router: Router, id: TableId) -> TableConfig | None:
    """Return a table's current settings, or None unless its quorum is any R owners, a majority."""
    view = router.view
    table = view.tables.get(id)
    return table if table and table.is_strong and view.rings.has_plain_quorums(table) else None


class RegisterBatch:
    """Reads items of one table. It needs no task."""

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
        self._calls, self.deadline_ms = router.calls, deadline_ms
        self._outcomes: list[Outcome] = [None] * len(keys)
        self.read: ScatteredRead | None = None
        if keys and (config := find_direct_table(router, table)) is not None:
            r, partitions = 1 if asks_one else config.r, [*map(partition_of_key, keys)]
            read = self.read = ScatteredRead(
                router, config, r, deadline_ms, keys, partitions, self._outcomes.__setitem__
            )
            read.bytes_max = BATCH_BYTES_MAX
            read.is_hedged = True

    def begin(self) -> RegisterBatch:
        """Send the messages."""
        if self.read is not None:
            self._calls.begin(self.read, self._calls.now_ms())
        return self

    async def collect(self) -> list[Outcome]:
        """Return each item's outcome. Beyond about BATCH_BYTES_MAX of values, the rest are None."""
        if self.read is None:
            return self._outcomes
        ending = await self._calls.join(self.read)
        outcomes: list[Outcome] = [
            None if it is UNRESOLVED or it is UNREAD else it for it in self._outcomes
        ]
        for at in self.read.votes:
            outcomes[at] = ending
        return outcomes


async def read_in_slices(
    router: Router, table: TableId, keys: list[ItemKey], deadline_ms: float
) -> list[Outcome]:
    """Like `RegisterBatch.collect`, but a large batch yields to other requests."""
    bulk = router.calls.bulk
    if len(keys) <= 1:
        return await RegisterBatch(router, table, keys, deadline_ms).begin().collect()
    read = partial(_read_slice, router, table, keys, deadline_ms, [])
    return await bulk.read_batch(bulk.reads, table, len(keys), deadline_ms, read, REGISTERS.measure)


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
    outcomes = await RegisterBatch(router, table, keys[start:end], deadline_ms).begin().collect()
    if end < len(keys):
        sizes.append(sum(map(REGISTERS.measure, outcomes)))
    return outcomes
