"""Recent records of strong registers, for change streams (dynamo.strong.chain).

    group     41       42       43
    records   a  b     a'       a'' c

A register holds only its latest value, but consumers need every version. This keeps references to
the records of log groups, so it adds no log writes; checkpoints store them, and replay adds
the rest. The index by key is built lazily, since most registers have no consumer.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain, compress, count
from operator import methodcaller

from dynamo.model.keys import REGISTERS
from dynamo.model.types import ItemKey
from dynamo.storage.memory.memtable import ENTRY_BYTES

KEPT_REGISTERS_BYTES_MAX = 4 << 20
"""The size of the tail (`saved_history`). Raising it: longer pauses, about 1 ms per MiB."""

Records = dict[bytes | str, bytes]
"""One group's records by register key."""
SavedGroups = tuple[int, list[int], list[Records]]

_is_register = methodcaller("startswith", REGISTERS[0])
_measure_each = partial(map, len)


class RegisterWrites:
    """The newest records of all registers, in the order of the log."""

    def __init__(self, first: int, bytes_max: int) -> None:
        """`first` is the number of the next group. At least `bytes_max` are retained."""
        self._bytes_max = bytes_max
        self.since = first
        """The history is complete from this group on."""
        self._numbers: list[int] = []
        """The groups that have changed a register."""
        self._groups: list[Records] = []
        self._sizes: list[int] = []
        self._bytes = 0
        self._indexed = first
        """The groups before this one are in the index."""
        self._index: dict[bytes | str, list[int]] = {}
        """The groups that have changed each register."""

    def add(self, first: int, groups: list[Records]) -> None:
        """Append the register records of consecutive groups, which must no longer be modified."""
        if not all(map(_is_register, chain.from_iterable(groups))):
            groups = [{key: each[key] for key in filter(_is_register, each)} for each in groups]
        self._extend(compress(count(first), groups), [*filter(None, groups)])

    def _extend(self, numbers: Iterable[int], groups: list[Records]) -> None:
        contents = map(chain, groups, map(dict.values, groups), strict=False)
        overheads = map(ENTRY_BYTES.__mul__, map(len, groups))
        sizes: list[int] = [*map(sum, map(_measure_each, contents), overheads, strict=False)]
        self._numbers += numbers
        self._groups += groups
        self._sizes += sizes
        self._bytes += sum(sizes)
        if self._bytes > self._bytes_max + self._bytes_max // 8:
            self._evict()

    def behind(self, key: ItemKey, number: int, durable: int) -> tuple[bytes, ...]:
        """The records of a register in the groups from `number` up to `durable`."""
        self._index_new_groups()
        changed = self._index.get(key, [])
        numbers = changed[bisect_left(changed, number) : bisect_left(changed, durable + 1)]
        return tuple([self._groups[bisect_left(self._numbers, each)][key] for each in numbers])

    def find_tail(self) -> int:
        index, left = len(self._groups), KEPT_REGISTERS_BYTES_MAX
        while index and (left := left - self._sizes[index - 1]) >= 0:
            index -= 1
        return self._numbers[index - 1] + 1 if index else self.since

    def cut(self, first: int, end: int, size: int) -> tuple[int, tuple[list[int], list[Records]]]:
        start = stop = bisect_left(self._numbers, first)
        last = bisect_left(self._numbers, end)
        while stop < last and size > 0:
            size -= self._sizes[stop]
            stop += 1
        copy = self._numbers[start:stop], self._groups[start:stop]
        return self._numbers[stop] if stop < last else end, copy

    def prepend(self, first: int, copies: list[tuple[list[int], list[Records]]]) -> None:
        copies = [*copies, (self._numbers, self._groups)]
        self._numbers, self._groups, self._sizes, self._bytes, self._index = [], [], [], 0, {}
        self.since = self._indexed = first
        for numbers, groups in copies:
            self._extend(numbers, groups)

    def kept(self) -> SavedGroups:
        """Return the tail, for a checkpoint."""
        since = self.find_tail()
        index = bisect_left(self._numbers, since)
        return since, self._numbers[index:], self._groups[index:]

    def restore(self, kept: SavedGroups) -> None:
        """Load a checkpoint's tail, before any other groups are added."""
        since, numbers, groups = kept
        self.prepend(since, [(numbers, groups)])

    def forget(self, is_erased: Callable[[bytes], bool]) -> None:
        """Drop the records of some registers."""
        self._groups = [
            {key: record for key, record in records.items() if not is_erased(key)}  # type: ignore[arg-type]
            for records in self._groups
        ]
        self._indexed, self._index = self.since, {}

    def _index_new_groups(self) -> None:
        for index in range(bisect_left(self._numbers, self._indexed), len(self._numbers)):
            for key in self._groups[index]:
                self._index.setdefault(key, []).append(self._numbers[index])
            self._indexed = self._numbers[index] + 1

    def _evict(self) -> None:
        """Drop the oldest groups that exceed the retained size."""
        dropped, surplus = 0, self._bytes - self._bytes_max
        while (surplus := surplus - self._sizes[dropped]) >= 0:
            dropped += 1
        if not dropped:
            return
        evicted, self.since = self._groups[:dropped], self._numbers[dropped - 1] + 1
        self._bytes -= sum(self._sizes[:dropped])
        del self._numbers[:dropped], self._groups[:dropped], self._sizes[:dropped]
        for key in {key for records in evicted for key in records}:
            if (changed := self._index.get(key)) is not None:
                del changed[: bisect_left(changed, self.since)]
                if not changed:
                    del self._index[key]
