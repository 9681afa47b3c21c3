"""Which records were written, group after group of the log: the newest of them, by key.

    keys      a b │ c │ a d e │ ...       ends   2  3  6
    group      41   42    43
    position     42·0 ▲   43·1 ▲          group << 20 | how many of its keys were told

Law: behind a position lies every record that was written since, in the order of the log, each write
once, and no sooner than it is durable. A group's number never returns on one disk, so a position
says the same after any restart: a checkpoint keeps the newest keys up to its own group, and the
groups behind it are replayed.

Two flat lists, for a put pays for this: a group makes no object that the collector would look at,
and is taken in with some others, or when somebody asks. Of registers the records are remembered as
well (dynamo.storage.memory.register_writes).
"""

from bisect import bisect_left, bisect_right
from collections.abc import Set as AbstractSet

import msgpack

from dynamo.model.keys import REGISTERS
from dynamo.model.types import ItemKey
from dynamo.ports import Changed, Written
from dynamo.storage.memory.register_writes import RegisterWrites
from dynamo.storage.wal.segment import Writes

PLACE_BITS = 20
"""A group holds fewer records: 4 MiB of them, each with a digest and a history."""
KEYS_MAX = 100_000
"""At it the oldest quarter is forgotten, of keys and of groups. Raising it: who follows the changes
may be away for longer; lowering it: less memory, about 100 bytes a key."""
KEYS_BYTES_MAX = 16 << 20
"""The same for long keys."""
FRESH_MAX, FRESH_BYTES_MAX = 64, 1 << 20
"""Groups that wait to be taken in, and their bytes. Raising it: less work for each, longer pauses;
lowering it: the reverse."""
KEPT_KEYS_MAX = 16_384
"""How many a checkpoint keeps: more than anybody lags behind who is not away. Raising it: longer
pauses when a checkpoint begins, about 50 ns a key."""

_PLACES = (1 << PLACE_BITS) - 1
NOTHING: frozenset[bytes | str] = frozenset()


class ChangedKeys:
    """The order in which one disk's records became durable."""

    def __init__(self, number: int = 0) -> None:
        """`number`: of the last group before those that are added."""
        self._first = number + 1
        self._keys: list[bytes | str] = []
        self._ends: list[int] = []
        """How many keys there were ever, up to the end of each group."""
        self._forgotten = self._bytes = 0
        self._registers = RegisterWrites(self._first)
        self._fresh: list[tuple[Writes, AbstractSet[bytes | str]]] = []
        self._fresh_bytes = 0

    def add(
        self, writes: Writes, silent: AbstractSet[bytes | str] = NOTHING, size: int = 0
    ) -> None:
        """The next group, and the bytes of its records. `silent`: what of it is no change of an
        item: copies, removals, a node's own states."""
        self._fresh.append((writes, silent))
        self._fresh_bytes += size
        if len(self._fresh) >= FRESH_MAX or self._fresh_bytes > FRESH_BYTES_MAX:
            self._take_in()

    def behind(self, position: int, durable: int, limit: int) -> Changed:
        """At most so many changes behind a position, of the groups up to number `durable`."""
        self._take_in()
        number, place = position >> PLACE_BITS, position & _PLACES
        last = min(durable, self._first + len(self._ends) - 1)
        if not self._first <= number <= last + 1:
            return Changed((), last + 1 << PLACE_BITS, 0, reaches=False)
        begin, end = self._end(number - 1) + place, self._end(last)
        upto = min(begin + limit, end)
        found: list[ItemKey] = self._keys[begin - self._forgotten : upto - self._forgotten]  # type: ignore[assignment]
        if upto < end:
            number = self._first + bisect_right(self._ends, upto)
            told = number << PLACE_BITS | upto - self._end(number - 1)
        else:
            told = last + 1 << PLACE_BITS
        return Changed(tuple(found), told, end - upto, reaches=True)

    def written(self, key: ItemKey, position: int, durable: int) -> Written:
        """The records under a register's key behind a position, of the groups up to number
        `durable`."""
        self._take_in()
        number, registers = max(1, position >> PLACE_BITS), self._registers
        reaches = registers.since <= number <= self._first + len(self._ends)
        return Written(registers.behind(key, number, durable), reaches)

    def packed(self) -> bytes:
        """The newest of them, for a checkpoint."""
        self._take_in()
        ends, written = self._ends, self._forgotten + len(self._keys)
        at = bisect_left(ends, written - KEPT_KEYS_MAX) + 1 if written > KEPT_KEYS_MAX else 0
        at = max(at, len(ends) - KEPT_KEYS_MAX)
        last = self._first + len(ends) - 1
        before = self._end(self._first + at - 1)
        keys = self._keys[before - self._forgotten :]
        kept = (last, before, ends[at:], keys, self._registers.kept())
        packed: bytes = msgpack.packb(kept)
        return packed

    def _take_in(self) -> None:
        """All that was added."""
        fresh, self._fresh, self._fresh_bytes = self._fresh, [], 0
        after, until = REGISTERS
        for writes, silent in fresh:
            keys = [key for key in writes if key not in silent] if silent else [*writes]
            size = sum(map(len, keys))
            if keys and max(keys) > after:  # type: ignore[operator]  # no state is among them
                records = {key: writes[key] for key in keys if after < key < until}  # type: ignore[operator]
                self._registers.add(self._first + len(self._ends), records, size)  # type: ignore[arg-type]
            self._keys.extend(keys)
            self._ends.append(self._forgotten + len(self._keys))
            self._bytes += size
            most = max(len(self._ends), len(self._keys))
            if most > KEYS_MAX or self._bytes > KEYS_BYTES_MAX:
                self._forget()

    def _end(self, number: int) -> int:
        """How many keys there were up to the end of a group."""
        return self._forgotten if number < self._first else self._ends[number - self._first]

    def _forget(self) -> None:
        """The oldest quarter goes."""
        at = bisect_left(self._ends, self._forgotten + len(self._keys) // 4)
        at = max(at, len(self._ends) // 4)
        gone = self._ends[at] - self._forgotten
        self._bytes -= sum(map(len, self._keys[:gone]))
        self._forgotten += gone
        self._first += at + 1
        del self._ends[: at + 1]
        del self._keys[:gone]

    def restore(self, data: bytes) -> None:
        """What a checkpoint kept, if it was one of the groups up to here."""
        last, before, ends, keys, *registers = msgpack.unpackb(data)
        if last == self._first - 1:
            for kept in registers:  # none if an earlier version wrote it
                self._registers.restore(kept)
            self._first -= len(ends)
            self._keys, self._ends, self._forgotten = keys, ends, before
            self._bytes = sum(map(len, keys))


def unpacked(data: bytes | None, number: int) -> ChangedKeys:
    """What a checkpoint of the groups up to `number` kept; empty if it kept nothing."""
    changed = ChangedKeys(number)
    if data:
        changed.restore(data)
    return changed
