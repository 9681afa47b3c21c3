"""What was written under the keys of registers, one record after the other: the newest of them.

    group     41       42       43        behind 42: a'' c
    records   a  b     a'       a'' c     behind 41: a' a'' c

A register holds the last value of a strong item only; who follows its changes asks for those before
(dynamo.strong.chain). Nothing is written for that: these are the records of the log's groups, which
a start replays, and a checkpoint keeps the last of them, as of the changed keys.

A change of a strong item pays for this, also if nobody ever asks. So it is one more place that
refers to the group's records; which of them are a register's is looked up when somebody wants it.
"""

from bisect import bisect_left

from dynamo.model.types import ItemKey
from dynamo.storage.memory.memtable import ENTRY_BYTES

REGISTERS_BYTES_MAX = 32 << 20
"""At it the oldest eighth is forgotten. Raising it: who follows strong tables may be away for
longer; lowering it: less memory. A change takes its record and 200 bytes."""
KEPT_REGISTERS_BYTES_MAX = 4 << 20
"""How much of it a checkpoint keeps. Raising it: longer pauses when one begins and when it ends,
about a millisecond for each MiB."""

Records = dict[bytes | str, bytes]
"""Of one group, by the registers' keys."""
Kept = tuple[int, list[int], list[Records]]


class RegisterWrites:
    """The newest records of all registers, in the order of the log."""

    def __init__(self, first: int) -> None:
        """`first`: the number of the next group."""
        self.since = first
        """Of the groups from this one on nothing is forgotten."""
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
        """What a group says of registers."""
        size = keys_bytes + ENTRY_BYTES * len(records) + sum(map(len, records.values()))
        self._numbers.append(number)
        self._groups.append(records)
        self._sizes.append(size)
        self._bytes += size
        if self._bytes > REGISTERS_BYTES_MAX:
            self._forget()

    def behind(self, key: ItemKey, number: int, durable: int) -> tuple[bytes, ...]:
        """The records of a register in the groups from `number` up to `durable`."""
        self._index_new_groups()
        changed = self._index.get(key, [])
        wanted = changed[bisect_left(changed, number) : bisect_left(changed, durable + 1)]
        return tuple([self._groups[bisect_left(self._numbers, each)][key] for each in wanted])

    def kept(self) -> Kept:
        """The newest of them, for a checkpoint."""
        at, left = len(self._groups), KEPT_REGISTERS_BYTES_MAX
        while at and (left := left - self._sizes[at - 1]) >= 0:
            at -= 1
        since = self._numbers[at - 1] + 1 if at else self.since
        return since, self._numbers[at:], self._groups[at:]

    def restore(self, kept: Kept) -> None:
        """What a checkpoint kept of the groups before those to come."""
        self.since, numbers, groups = kept
        self._indexed = self.since
        for number, records in zip(numbers, groups, strict=True):
            self.add(number, records, sum(map(len, records)))

    def _index_new_groups(self) -> None:
        for at in range(bisect_left(self._numbers, self._indexed), len(self._numbers)):
            for key in self._groups[at]:
                self._index.setdefault(key, []).append(self._numbers[at])
            self._indexed = self._numbers[at] + 1

    def _forget(self) -> None:
        """The oldest eighth goes."""
        count = len(self._groups) // 8 + 1
        gone, self.since = self._groups[:count], self._numbers[count - 1] + 1
        self._bytes -= sum(self._sizes[:count])
        del self._numbers[:count], self._groups[:count], self._sizes[:count]
        for key in {key for records in gone for key in records}:
            if (changed := self._index.get(key)) is not None:
                del changed[: bisect_left(changed, self.since)]
                if not changed:
                    del self._index[key]
