"""Simulated followers of a table's changes: told under faults, held to what there is in the end.

    cursor ─▶ any node ─▶ items that were written ─▶ a blocking read of each ─▶ cursor ...
       too old? a new cursor, then a read of every item

The reads are checked as always: none shows less than one before it. When all is healed and nothing
is left to tell, what was shown last of each item must cover all that its owners hold; so every
acknowledged write was told, or one that covers it. A follower draws from a generator of its own.
"""

from collections import Counter, deque
from collections.abc import Callable

from dynamo.errors import Code
from dynamo.messages.stream import WatchResponse
from dynamo.model.causal_history import EMPTY, History
from dynamo.model.types import ItemKey, NodeId, TableId
from dynamo.records.codec import opened_context
from dynamo.records.record import Record
from dynamo.testing.checkers.history import Context, KeyHistory
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.client import RETRY_MS, Client


class Watcher:
    """One client's loop."""

    def __init__(
        self, client: Client, histories: list[KeyHistory], is_over: Callable[[], bool]
    ) -> None:
        """`histories`: all items of one table; `is_over`: when to rest."""
        self._client, self._is_over = client, is_over
        self._items = {client.item(history): history for history in histories}
        self._table = TableId(histories[0].table)
        self._cursor = self._next = b""
        self._left: deque[ItemKey] = deque()
        self._shown: dict[ItemKey, History] = {}
        self._counts: Counter[str] = client.counts
        self._ends = False
        self.done = False

    def begin(self) -> None:
        """Follow until it is over."""
        self.done = False
        self._go_on()

    def end(self) -> None:
        """Follow until nothing is left to tell; the cluster is healed."""
        self._client.learn_ring(newest=True)
        self._ends, self.done = True, False
        self._go_on()

    def check(self, name: KeyHistory, item: ItemKey, held: dict[NodeId, Record]) -> None:
        """Raise Violation if an owner holds a write that was not told."""
        shown = self._shown.get(item, EMPTY)
        for node, record in held.items():
            if item in self._items and not shown.descends(record.history):
                raise Violation(
                    f"{self._client.name} was never told of {name.name} as {node} holds it: "
                    f"{record.history}, but {shown}"
                )

    def _go_on(self) -> None:
        if self._is_over() and not self._ends:
            self.done = True
        elif self._left:
            history = self._items[self._left[0]]
            self._client.read(history, self._read, blocking=True)
        else:
            self._cursor = self._next
            self._client.watch(self._table, self._cursor, self._told)

    def _later(self) -> None:
        self._client.world.at(RETRY_MS, self._go_on)

    def _read(self, context: Context | None) -> None:
        """An item as it is now, or it is asked for again."""
        if context is None:
            self._later()
            return
        item = self._left.popleft()
        if context.token:
            self._shown[item] = opened_context(context.token).history
        self._go_on()

    def _told(self, answer: WatchResponse | Code | None) -> None:
        """A page of changes."""
        if not isinstance(answer, WatchResponse):
            if answer is Code.CURSOR_TOO_OLD:
                self._counts["cursor too old"] += 1
                self._next = b""
            self._later()
            return
        self._counts["changes told"] += len(answer.keys)
        self._left.extend(answer.keys if self._cursor else self._items)
        self._next = answer.cursor
        if self._ends and self._cursor and not (answer.keys or answer.left):
            self.done = True
        else:
            self._go_on()
