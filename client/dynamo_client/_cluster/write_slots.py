"""Limits a client's concurrent writes of one strong item, so that each keeps its receipt.

Invariant: a write gets its operation id only after `enter` or `wait`, so waiting never ages an id.
"""

import asyncio
from collections import deque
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
        """How many writes of each item have a slot."""
        self._queues: dict[ItemId, deque[asyncio.Future[None]]] = {}

    def enter(self, item: ItemId) -> bool:
        """Take a slot, and return whether one was free. Otherwise the write must `wait`."""
        count = self.writers.get(item, 0)
        if count >= ITEM_SLOTS_MAX:
            return False
        self.writers[item] = count + 1
        return True

    async def wait(self, item: ItemId, deadline_ms: float) -> None:
        """Wait for a slot. A write for which this raises has none."""
        calls = self._calls
        turn = asyncio.get_running_loop().create_future()
        self._queues.setdefault(item, deque()).append(turn)
        calls.waiting_writes += 1
        try:
            async with asyncio.timeout((deadline_ms - calls.now_ms()) / 1000):
                await turn
        except BaseException as error:
            turn.cancel()
            if not turn.cancelled():  # the slot has just arrived
                self.leave(item)
            if isinstance(error, TimeoutError):
                raise _NO_SLOT.error() from None
            raise
        finally:
            calls.waiting_writes -= 1

    def leave(self, item: ItemId) -> None:
        """Pass a write's slot on to the next that waits, or free it."""
        queue = self._queues.get(item) if self._queues else None
        while queue:
            turn = queue.popleft()
            if not queue:
                del self._queues[item]
            if not turn.cancelled():
                turn.set_result(None)
                return
        if self.writers[item] > 1:
            self.writers[item] -= 1
        else:
            del self.writers[item]
