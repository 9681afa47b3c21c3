"""Recent records of strong registers, for change streams (dynamo.strong.chain).

    group     41       42       43
    records   a  b     a'       a'' c

A register holds only its latest value, but consumers need every version. This keeps references to
the records of log groups, so it adds no log writes; checkpoints store the newest, and replay adds
the rest. The index by key is built lazily, since most registers have no consumer.
"""

from bisect import bisect_left

from dynamo.model.types import ItemKey
from dynamo.storage.memory.memtable import ENTRY_BYTES

REGISTERS_BYTES_MAX = 32 << 20
"""At this size the oldest eighth is dropped. Raising it: consumers of strong tables may lag
further; lowering it: less memory. A change takes its record plus 200 bytes."""
KEPT_REGISTERS_BYTES_MAX = 4 << 20
"""The size stored by a checkpoint. Raising it: longer checkpoint pauses, about 1 ms per MiB."""

Records = dict[bytes | str, bytes]
"""One group's records by register key."""
SavedGroups = tuple[int, list[int], list[Records]]


class RegisterWrites:
    """The newest records of all registers, in the order of the log."""

    def __init__(self, first: int) -> None:
        """`first` is the number of the next group."""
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

    def add(self, number: int, records: Records, keys_bytes: int) -> None:
        """Append the register records of group `number`."""
        size = keys_bytes + ENTRY_BYTES * len(records) + sum(map(len, records.values()))
        self._numbers.append(number)
        self._groups.append(records)
        self._sizes.append(size)
        self._bytes += size
        if self._bytes > REGISTERS_BYTES_MAX:
            self._evict()

    def behind(self, key: ItemKey, number: int, durable: int) -> tuple[bytes, ...]:
        """The records of a register in the groups from `number` up to `durable`."""
        self._index_new_groups()
        changed = self._index.get(key, [])
        numbers = changed[bisect_left(changed, number) : bisect_left(changed, durable + 1)]
        return tuple([self._groups[bisect_left(self._numbers, each)][key] for each in numbers])

    def kept(self) -> SavedGroups:
        """Return the newest groups, for a checkpoint."""
        index, left = len(self._groups), KEPT_REGISTERS_BYTES_MAX
        while index and (left := left - self._sizes[index - 1]) >= 0:
            index -= 1
        since = self._numbers[index - 1] + 1 if index else self.since
        return since, self._numbers[index:], self._groups[index:]

    def restore(self, kept: SavedGroups) -> None:
        """Load a checkpoint's groups, before any others are added."""
        self.since, numbers, groups = kept
        self._indexed = self.since
        for number, records in zip(numbers, groups, strict=True):
            self.add(number, records, sum(map(len, records)))

    def _index_new_groups(self) -> None:
        for index in range(bisect_left(self._numbers, self._indexed), len(self._numbers)):
            for key in self._groups[index]:
                self._index.setdefault(key, []).append(self._numbers[index])
            self._indexed = self._numbers[index] + 1

    def _evict(self) -> None:
        """Drop the oldest eighth."""
        count = len(self._groups) // 8 + 1
        evicted, self.since = self._groups[:count], self._numbers[count - 1] + 1
        self._bytes -= sum(self._sizes[:count])
        del self._numbers[:count], self._groups[:count], self._sizes[:count]
        for key in {key for records in evicted for key in records}:
            if (changed := self._index.get(key)) is not None:
                del changed[: bisect_left(changed, self.since)]
                if not changed:
                    del self._index[key]
