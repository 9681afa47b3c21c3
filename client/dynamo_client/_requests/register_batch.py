"""Direct reads of many strong items.

See design/requests.md#batches.
"""

from functools import partial

from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey, TableId
from dynamo_client._cluster.router import Router
from dynamo_client._requests.batch.formats import REGISTERS
from dynamo_client._requests.batch.scattered_read import UNREAD, UNRESOLVED, ScatteredRead
from dynamo_client._requests.register_read import Outcome, find_direct_table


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
        self._calls = calls = router.calls
        self._outcomes: list[Outcome] = [None] * len(keys)
        self._read: ScatteredRead | None = None
        if keys and (config := find_direct_table(router, table)) is not None:
            r, partitions = 1 if asks_one else config.r, [*map(partition_of_key, keys)]
            read = self._read = ScatteredRead(
                router, config, r, deadline_ms, keys, partitions, self._outcomes.__setitem__
            )
            read.bytes_max = BATCH_BYTES_MAX
            read.is_hedged = True
            calls.begin(read, calls.now_ms())

    async def collect(self) -> list[Outcome]:
        """Return each item's outcome. Beyond about BATCH_BYTES_MAX of values, the rest are None."""
        if self._read is None:
            return self._outcomes
        ending = await self._calls.join(self._read)
        outcomes: list[Outcome] = [
            None if it is UNRESOLVED or it is UNREAD else it for it in self._outcomes
        ]
        for at in self._read.votes:
            outcomes[at] = ending
        return outcomes


async def read_in_slices(
    router: Router, table: TableId, keys: list[ItemKey], deadline_ms: float
) -> list[Outcome]:
    """Like `RegisterBatch.collect`, but a large batch yields to other requests."""
    bulk = router.calls.bulk
    if len(keys) <= 1:
        return await RegisterBatch(router, table, keys, deadline_ms).collect()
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
    outcomes = await RegisterBatch(router, table, keys[start:end], deadline_ms).collect()
    if end < len(keys):
        sizes.append(sum(map(REGISTERS.measure, outcomes)))
    return outcomes
