"""The change index: recently written keys in log order, for change streams.

    keys      a b │ c │ a d e │ ...       ends   2  3  6
    group      41   42    43              position = group << 20 | index in the group

Invariant: after a position comes every later write, once, in log order, and only when it is
durable. Positions survive restarts: group numbers are never reused on a disk, checkpoints store the
keys (`saved_history`), and replay adds the rest.

Every put pays for the index, so it is two flat lists that give the garbage collector no work, and
groups are indexed in batches. Strong registers also keep their records (`register_writes`).
A watched table has a second history, which reaches further back (`table_history`).

A node retains less history than usual in three cases:

- If the keys of its last 100,000 writes together exceed `watch_bytes_max`, the node retains fewer
  writes.
- The node also retains fewer writes while most commits to its write-ahead log change no item, as
  during a rebuild.
- If the node restarts with a nearly full disk, it shortens each history. It retains its last 16,384
  writes, 4 MiB of recent versions of strong items, and 16 KiB of each watched table's own history.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from itertools import accumulate, chain, islice
from typing import Any

import msgpack

from dynamo.limits import NodeLimits
from dynamo.model.keys import ITEM_KEY_BYTES_MIN, REGISTERS, is_register_key, item_of_register
from dynamo.model.types import ItemKey, TableId
from dynamo.ports import PLACE_BITS, ChangeLogPage, KeyWrites
from dynamo.storage.memory.register_writes import RegisterWrites
from dynamo.storage.memory.saved_history import History
from dynamo.storage.memory.table_history import TableHistory, WatchedTables
from dynamo.storage.wal.segment import Writes

SEARCHED_KEYS_MAX = 100_000
"""The newest keys among which anti-entropy looks for missed writes. Raising it: longer pauses."""
FRESH_BYTES_MAX = 1 << 20
"""Bytes buffered before indexing. Raising it: less work per group, longer pauses."""
KEPT_KEYS_MAX = 16_384
"""Keys in the tail. Raising it: a longer pause at each checkpoint, about 50 ns per key."""

_REGISTER_TABLE_AT = len(REGISTERS[0]) + 2
"""In a register's key, the table id follows the prefix and the partition."""
_GROUP_BYTES = 15 << 10
"""What a buffered group counts besides its own bytes, so that at most 69 are buffered."""
_OFFSET_MASK = (1 << PLACE_BITS) - 1
_OVERHEAD_BYTES = 8
"""What a saved key takes besides its own bytes."""
_ERASED = b"\xff" * ITEM_KEY_BYTES_MIN
"""Keeps the place of an erased key. Like the key of a hint, it matches no table."""
NOTHING: frozenset[bytes | str] = frozenset()

SavedKeys = tuple[int, list[int], list[bytes | str]]
"""The cumulative key count before some groups and at the end of each, and their keys."""


class ChangedKeys:
    """The order in which one disk's records became durable."""

    def __init__(
        self,
        number: int = 0,
        keys_max: int = NodeLimits.watch_writes_max,
        bytes_max: int = NodeLimits.watch_bytes_max,
        watched_bytes_max: int = 0,
    ) -> None:
        """`number` is the group before the first one to be added.

        At least `keys_max` keys are retained, unless they exceed `bytes_max` or are spread over
        twice as many groups; and at least `bytes_max` of register records. Watched tables share
        `watched_bytes_max` more.
        """
        self._keys_max, self._bytes_max = keys_max, bytes_max
        self.since = number + 1
        self._keys: list[bytes | str] = []
        self._ends: list[int] = []
        """The cumulative key count at the end of each group."""
        self._evicted = self._bytes = 0
        self._registers = RegisterWrites(self.since, bytes_max)
        self._watched = WatchedTables(watched_bytes_max)
        self._fresh: list[Writes] = []
        """The groups that are not indexed yet, without their silent keys."""
        self._fresh_bytes = 0

    def add(
        self, writes: Writes, silent: AbstractSet[bytes | str] = NOTHING, size: int = 0
    ) -> None:
        """Append a group of `size` bytes, skipping `silent` keys: copies, removals and metadata."""
        if silent:
            writes = writes.copy()
            for key in silent:
                writes.pop(key, None)
            writes = {**writes}  # `_registers` may retain it, and `pop` frees no memory
        self._fresh.append(writes)
        self._fresh_bytes += size + _GROUP_BYTES
        if self._fresh_bytes > FRESH_BYTES_MAX:
            self._index_buffered()

    def behind(self, position: int, durable: int, limit: int) -> ChangeLogPage:
        """Return up to `limit` keys after a position, from groups up to `durable`."""
        self._index_buffered()
        number, offset = position >> PLACE_BITS, position & _OFFSET_MASK
        last = min(durable, self.since + len(self._ends) - 1)
        if not self.since <= number <= last + 1:
            return ChangeLogPage((), last + 1 << PLACE_BITS, 0, reaches=False)
        begin, end = self._end(number - 1) + offset, self._end(last)
        upto = min(begin + limit, end)
        keys: list[ItemKey] = self._keys[begin - self._evicted : upto - self._evicted]  # type: ignore[assignment]
        if upto < end:
            number = self.since + bisect_right(self._ends, upto)
            next_position = number << PLACE_BITS | upto - self._end(number - 1)
        else:
            next_position = last + 1 << PLACE_BITS
        return ChangeLogPage(tuple(keys), next_position, end - upto, reaches=True)

    def behind_in(self, table: TableId, position: int, durable: int, limit: int) -> ChangeLogPage:
        """Like `behind`, but continue in the table's own history where that does not reach.

        If neither reaches, the page has the table's newest registers.
        """
        page = self.behind(position, durable, limit)
        if page.reaches:
            return page
        own = self._watched.histories.get(table)
        if own is not None and own.since << PLACE_BITS <= position <= page.upto:
            return own.read_keys(position, (page.upto >> PLACE_BITS) - 1, limit)
        return page._replace(keys=self._list_newest_registers_in(table, limit))

    def watch(self, table: TableId, first: int) -> bool:
        """Keep a table's history from group `first`, or as far back as possible; True if new."""
        watched = self._watched
        if table in watched.histories or not watched.bytes_max:
            return False
        self._index_buffered()
        end = self.since + len(self._ends)
        first = min(end, max(first, self.since, self._registers.since))
        own = watched.histories[table] = TableHistory(first)
        for number in range(first, end):
            keys: list[ItemKey] = self._copy(number, number + 1)[2]  # type: ignore[assignment]
            for position, key in enumerate(keys, number << PLACE_BITS):
                if watched.find(key) is own:
                    found = is_register_key(key) and self._registers.behind(key, number, number)
                    own.add(position, key, found[0] if found else b"")
        return True

    def unwatch(self, is_dropped: Callable[[TableId], bool]) -> bool:
        """Discard the histories of some tables; return whether there were any."""
        dropped = [*filter(is_dropped, self._watched.histories)]
        for table in dropped:
            del self._watched.histories[table]
        return bool(dropped)

    def pack_watched(self) -> bytes:
        """Serialize which tables are watched, for the log."""
        firsts = [(table, own.since) for table, own in self._watched.histories.items()]
        packed: bytes = msgpack.packb(firsts)
        return packed

    def restore_watched(self, data: bytes) -> None:
        """Watch exactly the tables in a result of `pack_watched`."""
        firsts = dict(msgpack.unpackb(data))
        self.unwatch(lambda table: table not in firsts)
        for table, first in firsts.items():
            self.watch(table, first)

    def pack_tails(self) -> bytes:
        """Serialize the tails of the watched tables for a checkpoint."""
        self._index_buffered()
        end = self.since + len(self._ends)
        packed: bytes = msgpack.packb((end, self._watched.copy_tails(end)))
        return packed

    def restore_tails(self, data: bytes) -> None:
        """Load those tails, unless an earlier release has written a checkpoint since."""
        end, tails = msgpack.unpackb(data)
        if end == self.since + len(self._ends):
            self._watched.restore(tails)

    def newest(self, prefix: bytes) -> list[ItemKey]:
        """Return the distinct keys with a two-byte prefix, newest first, durable or not."""
        self._index_buffered()
        first, second = prefix
        keys: list[ItemKey] = self._keys  # type: ignore[assignment]  # metadata is silent
        newest = islice(reversed(keys), SEARCHED_KEYS_MAX)
        found = [key for key in newest if key[1] == second and key[0] == first]
        return list(dict.fromkeys(found))

    def newest_registers(self, prefix: bytes) -> list[ItemKey]:
        """Return the item keys of the registers that `newest` would find under the prefix."""
        self._index_buffered()
        whole, last = REGISTERS[0] + prefix, prefix[1]
        keys: list[ItemKey] = self._keys  # type: ignore[assignment]  # metadata is silent
        newest = islice(reversed(keys), SEARCHED_KEYS_MAX)
        found = [key for key in newest if key[7] == last and key.startswith(whole)]
        return [item_of_register(key) for key in dict.fromkeys(found)]

    def written(self, key: ItemKey, position: int, durable: int) -> KeyWrites:
        """Return a register's records after a position, from groups up to `durable`."""
        self._index_buffered()
        number, own = max(1, position >> PLACE_BITS), self._watched.find(key)
        registers = (
            own if own and max(own.since, number) < self._registers.since else self._registers
        )
        reaches = registers.since <= number <= self.since + len(self._ends)
        return KeyWrites(registers.behind(key, number, durable), reaches)

    def forget(self, is_erased: Callable[[bytes], bool]) -> None:
        """Drop some keys and their records. Positions stay valid."""
        self._index_buffered()
        keys: list[bytes] = self._keys  # type: ignore[assignment]  # metadata is silent
        self._keys = [_ERASED if key == _ERASED or is_erased(key) else key for key in keys]
        self._bytes = sum(map(len, self._keys))
        self._registers.forget(is_erased)
        for own in self._watched.histories.values():
            own.forget(is_erased)

    def list_histories(self) -> dict[int, History]:
        """Return the keys, the records and the watched tables by number, for `SavedHistory`."""
        self._index_buffered()
        histories: dict[int, History] = {0: self, 1: self._registers}
        histories.update((2 + table, own) for table, own in self._watched.histories.items())
        return histories

    def find_tail(self) -> int:
        ends, surplus = self._ends, len(self._keys) - KEPT_KEYS_MAX
        index = bisect_left(ends, self._evicted + surplus) + 1 if surplus > 0 else 0
        return self.since + max(index, len(ends) - KEPT_KEYS_MAX)

    def cut(self, first: int, end: int, size: int) -> tuple[int, SavedKeys]:
        count = size // (self._bytes // (len(self._keys) or 1) + _OVERHEAD_BYTES) + 1
        filled = self.since + bisect_left(self._ends, self._end(first - 1) + count) + 1
        end = min(end, first + count, filled)
        return end, self._copy(first, end)

    def prepend(self, first: int, copies: list[SavedKeys]) -> None:
        copies = [*copies, (self._evicted, self._ends, self._keys)]
        self.since, self._evicted, self._ends, self._keys = first, 0, [], []
        for before, ends, keys in copies:
            shift = len(self._keys) - before
            self._ends += [end + shift for end in ends]
            self._keys += keys
        self._bytes = sum(map(len, self._keys))

    def packed(self) -> bytes:
        """Serialize the tail for a checkpoint."""
        self._index_buffered()
        end = self.since + len(self._ends)
        kept = (end - 1, *self._copy(self.find_tail(), end), self._registers.kept())
        packed: bytes = msgpack.packb(kept)
        return packed

    def restore(self, data: bytes) -> None:
        """Load a checkpoint's tail if it ends exactly where this index starts."""
        last, before, ends, keys, *registers = msgpack.unpackb(data)
        if last == self.since - 1:
            for kept in registers:  # absent in older checkpoints
                self._registers.restore(kept)
            self.prepend(self.since - len(ends), [(before, ends, keys)])

    def _list_newest_registers_in(self, table: TableId, limit: int) -> tuple[ItemKey, ...]:
        """Every new stream causes this search on each member, so it decodes no key."""
        keys: list[ItemKey] = self._keys[-KEPT_KEYS_MAX:]  # type: ignore[assignment]
        table_id = table.to_bytes(4)
        found: dict[ItemKey, None] = {}
        for key in reversed(keys):
            if key.startswith(table_id, _REGISTER_TABLE_AT) and is_register_key(key):
                found[key] = None
                if len(found) == limit:
                    break
        return tuple(found)

    def _copy(self, first: int, end: int) -> SavedKeys:
        before, upto = self._end(first - 1), self._end(end - 1)
        keys = self._keys[before - self._evicted : upto - self._evicted]
        return before, self._ends[first - self.since : end - self.since], keys

    def _index_buffered(self) -> None:
        if self._fresh:
            groups, self._fresh, self._fresh_bytes = self._fresh, [], 0
            self._index(groups)
        self._evict()

    def _index(self, groups: list[dict[Any, Any]]) -> None:
        first, keys = self.since + len(self._ends), [*chain.from_iterable(groups)]
        ends = accumulate(map(len, groups), initial=self._evicted + len(self._keys))
        self._ends += islice(ends, 1, None)
        self._keys += keys
        self._bytes += sum(map(len, keys))
        if keys and max(keys) > REGISTERS[0]:
            self._registers.add(first, groups)
        if self._watched.histories:
            for number, writes in enumerate(groups, first):
                self._watched.add(number, writes)

    def _end(self, number: int) -> int:
        """Return the cumulative key count at the end of a group."""
        return self._evicted if number < self.since else self._ends[number - self.since]

    def _evict(self) -> None:
        """Drop the oldest groups once a limit is exceeded by an eighth."""
        keys_max, ends = self._keys_max, self._ends
        if len(self._keys) > keys_max + keys_max // 8:
            self._drop(bisect_right(ends, ends[-1] - keys_max))
        if len(ends) > 2 * keys_max + keys_max // 4:
            self._drop(len(ends) - 2 * keys_max)
        while self._bytes > self._bytes_max + self._bytes_max // 8:
            self._drop(bisect_right(ends, self._evicted + len(self._keys) // 9) or 1)

    def _drop(self, groups: int) -> None:
        count = self._end(self.since + groups - 1) - self._evicted
        self._bytes -= sum(map(len, self._keys[:count]))
        self._evicted += count
        self.since += groups
        del self._ends[:groups]
        del self._keys[:count]
