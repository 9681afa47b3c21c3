"""Limits a client's concurrent writes of one strong item, so that each keeps its receipt.

Invariant: a write gets its operation id only after `enter` or `wait`, so waiting never ages an id.
"""

import asyncio
from collections import defaultdict
from typing import Final

from dynamo.errors import Code, Failure
from dynamo.operations.key_locks import ItemId
from dynamo.strong.slots import Slots
from dynamo_client._cluster.calls import Calls

ITEM_SLOTS_MAX = 512
"""Raising it lets fewer clients use up an item's receipts; lowering it slows a distant client."""

_NO_SLOT: Final = Failure(
    Code.DEADLINE_EXCEEDED, "the write timed out behind this client's other writes of the item"
)


class WriteSlots(Slots):
    def __init__(self, calls: Calls) -> None:
        super().__init__()
        self._calls = calls
        self.writers: dict[ItemId, int] = {}
        """The unfinished writes of each item, including those that wait."""
        self._queues: dict[ItemId, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(0))

    def enter(self, item: ItemId) -> bool:
        """Count a write, and return whether it has a slot. Otherwise it must `wait`."""
        count = self.writers.get(item, 0)
        self.writers[item] = count + 1
        return count < ITEM_SLOTS_MAX

    async def wait(self, item: ItemId, deadline_ms: float) -> None:
        """Wait for a slot. A write for which this raises has left."""
        calls = self._calls
        calls.waiting_writes += 1
        try:
            async with asyncio.timeout((deadline_ms - calls.now_ms()) / 1000):
                await self._queues[item].acquire()
        except BaseException as error:
            self._forget(item)
            if isinstance(error, TimeoutError):
                raise _NO_SLOT.error() from None
            raise
        finally:
            calls.waiting_writes -= 1

    def leave(self, item: ItemId) -> None:
        """Pass a write's slot on to the next that waits."""
        if self._forget(item) >= ITEM_SLOTS_MAX:
            self._queues[item].release()

    def _forget(self, item: ItemId) -> int:
        count = self.writers.pop(item) - 1
        if count:
            self.writers[item] = count
        elif self._queues:
            self._queues.pop(item, None)
        return count
