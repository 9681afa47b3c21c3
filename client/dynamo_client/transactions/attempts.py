"""When the attempts of one `transact` run: in turn with other clients, or after a backoff.

A transaction queues for one item at a time, so no two wait for each other's turns. It queues only
for items that this connection writes, because a queue needs write access.
"""

from collections.abc import Iterable

from dynamo.transactions.engine.registers import ItemBackoff
from dynamo.transactions.storage.layout import name_items, shorten_key
from dynamo.transactions.storage.port import Store
from dynamo_client._requests.contention.contender import Contender, ContentionHistory, ItemName


class TransactionAttempts:
    """Items are named by their transactional table. Without a `history`, nothing queues."""

    def __init__(self, store: Store, history: ContentionHistory | None, deadline_ms: float) -> None:
        self._history, self._began_ms, self._deadline_ms = history, store.now_ms(), deadline_ms
        self._backoff = ItemBackoff(store, deadline_ms)
        self._contender: Contender | None = None

    @property
    def has_queued(self) -> bool:
        """Whether `finish` has a queue to leave."""
        return self._contender is not None

    async def wait_before_read(self, item: ItemName) -> None:
        """Wait for a turn at the first item that is known to be contended."""
        if self._history is not None and self._contender is None:
            register = _name_register(item)
            if self._history.should_queue(register):
                self._contender = Contender(self._history, register)
                await self._contender.queue(self._deadline_ms)

    async def wait_after_conflict(self, item: ItemName | None) -> bool:
        """`item` is the written item that had changed, if any. Return False at the deadline."""
        if self._history is None or item is None:
            self.finish()
            return await self._backoff.wait()
        register = _name_register(item)
        if self._contender is None or self._contender.item != register:
            self.finish()
            self._contender = Contender(self._history, register, self._began_ms)
        return await self._contender.wait_after_conflict(self._deadline_ms)

    def finish(self, written: Iterable[ItemName] = ()) -> None:
        """Leave the queue, and note the items that a commit has read and written."""
        contender, self._contender = self._contender, None
        if contender is not None:
            contender.finish()
        if self._history is not None:
            for item in map(_name_register, written):
                if contender is None or item != contender.item:
                    self._history.record(item, self._began_ms, has_queued=False, is_contended=False)


def _name_register(item: ItemName) -> ItemName:
    table, key, sort_key = item
    return name_items(table), shorten_key(key), sort_key
