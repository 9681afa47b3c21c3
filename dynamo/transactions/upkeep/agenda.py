"""The items that a node must look at, by the second in which they are due.

Invariant: every item that was added for a second before `horizon_s` is held until it is taken.
"""

from bisect import bisect_right, insort
from math import inf

from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Slot

_ITEM_BYTES, _SECOND_BYTES = 80, 320
"""The memory of an item apart from its keys, and that of a second apart from its items."""


class Agenda:
    def __init__(self, bytes_max: int) -> None:
        self._bytes_max, self._bytes = bytes_max, 0
        self._count, self._takes_oldest = 0, True
        self._seconds: list[int] = []
        self._items: dict[int, dict[bytes, None]] = {}
        self.horizon_s: float = inf
        """Items from this second on were dropped for lack of room."""

    def __len__(self) -> int:
        return self._count

    def add(self, slot: Slot, due_s: int) -> None:
        """Add an item. At the bound, those that are due last are dropped."""
        if due_s >= self.horizon_s:
            return
        if due_s not in self._items:
            self._items[due_s] = {}
            insort(self._seconds, due_s)
            self._bytes += _SECOND_BYTES
        if (item := pack(slot)) not in self._items[due_s]:
            self._items[due_s][item] = None
            self._count += 1
            self._bytes += _ITEM_BYTES + len(item)
        while self._bytes > self._bytes_max:
            self.horizon_s = self._seconds[-1]
            self._pop(len(self._seconds) - 1)

    def take(self, now_s: int) -> Slot | None:
        """Remove a due item: the newest and the oldest in turn, so that neither starves."""
        if not (at := bisect_right(self._seconds, now_s)):
            return None
        self._takes_oldest = not self._takes_oldest
        return unpack(self._pop(0 if self._takes_oldest else at - 1), Slot)

    def reopen(self) -> bool:
        """Return True if dropped items have room again. The caller must then add them."""
        if self.horizon_s == inf or 2 * self._bytes > self._bytes_max:
            return False
        self.horizon_s = inf
        return True

    def measure_lag_s(self, now_s: int) -> float:
        """Return for how long the oldest item has been due."""
        return max(0, now_s - min([self.horizon_s, *self._seconds[:1]]))

    def _pop(self, at: int) -> bytes:
        items = self._items[self._seconds[at]]
        item, _ = items.popitem()
        self._count -= 1
        self._bytes -= _ITEM_BYTES + len(item)
        if not items:
            del self._items[self._seconds.pop(at)]
            self._bytes -= _SECOND_BYTES
        return item
