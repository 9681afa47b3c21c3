"""A change stream consumer for an eventually consistent table.

It fetches changed keys and reads each with blocking repair; after a cursor reset it reads every
item. Once it has caught up with a healed cluster, its last read of each item must cover everything
the owners hold.
"""

from collections import Counter, deque
from collections.abc import Callable

from dynamo.errors import Code
from dynamo.messages.stream import WatchResponse
from dynamo.model.causal_history import EMPTY, History
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.codec import parse_context
from dynamo.records.record import Record
from dynamo.testing.checkers.history import Context, KeyHistory
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.client import RETRY_MS, Client


class Watcher:
    def __init__(
        self, client: Client, histories: list[KeyHistory], should_stop: Callable[[], bool]
    ) -> None:
        """`histories` are all items of one table."""
        self._client, self._should_stop = client, should_stop
        self._items = {client.item(history): history for history in histories}
        self._table = TableId(histories[0].table)
        self._cursor = self._next_cursor = b""
        self._pending: deque[ItemKey] = deque()
        self._delivered: dict[ItemKey, History] = {}
        self._counts: Counter[str] = client.counts
        self._draining = False
        self.done = False

    def begin(self) -> None:
        """Consume until `should_stop()`."""
        self.done = False
        self._advance()

    def end(self) -> None:
        """Resume until caught up. Call after the cluster has healed."""
        self._client.refresh_ring(newest=True)
        self._draining, self.done = True, False
        self._advance()

    def check(self, history: KeyHistory, item: ItemKey, records: dict[NodeId, Record]) -> None:
        """Raise Violation if an owner holds a write that was not delivered."""
        delivered = self._delivered.get(item, EMPTY)
        for node, record in records.items():
            if item in self._items and not delivered.descends(record.history):
                raise Violation(
                    f"{self._client.name} missed a change of {history.name}: "
                    f"{node} holds {record.history}, the stream delivered {delivered}"
                )

    def _advance(self) -> None:
        if self._should_stop() and not self._draining:
            self.done = True
        elif self._pending:
            history = self._items[self._pending[0]]
            self._client.read(history, self._on_read, blocking=True)
        else:
            self._cursor = self._next_cursor
            self._client.watch(self._table, self._cursor, self._on_page)

    def _retry_later(self) -> None:
        self._client.world.at(RETRY_MS, self._advance)

    def _on_read(self, context: Context | None) -> None:
        if context is None:
            self._retry_later()
            return
        item = self._pending.popleft()
        if context.token:
            self._delivered[item] = parse_context(context.token).history
        self._advance()

    def _on_page(self, response: WatchResponse | Code | None) -> None:
        if not isinstance(response, WatchResponse):
            if response is Code.CURSOR_TOO_OLD:
                self._counts["cursor too old"] += 1
                self._next_cursor = b""
            self._retry_later()
            return
        self._counts["changes delivered"] += len(response.keys)
        self._pending.extend(response.keys if self._cursor else self._items)
        self._next_cursor = response.cursor
        if self._draining and self._cursor and not (response.keys or response.left):
            self.done = True
        else:
            self._advance()
