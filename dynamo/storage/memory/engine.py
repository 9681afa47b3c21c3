"""An engine without a disk, for tests, caches and benchmarks.

Its node loses all data at every stop and announces the durability `memory` in handshakes.
"""

import sys
from collections.abc import Callable, Collection, Hashable
from itertools import islice
from typing import Any

from dynamo.due.index import DueIndex
from dynamo.merkle.forest import Forest
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import COPIED, MEMORY_FULL, ChangeLogPage, KeyWrites, Prefetcher
from dynamo.storage.memory.changed_keys import ChangedKeys
from dynamo.storage.memory.key_index import KeyIndex
from dynamo.storage.memory.layers import PinnedLayers
from dynamo.storage.memory.memtable import ENTRY_BYTES, Memtable
from dynamo.storage.memory.recent_groups import RecentGroups
from dynamo.storage.port import (
    EngineFigures,
    EngineOptions,
    FormatSource,
    RunningCheckpoint,
    WriteGroup,
)
from dynamo.storage.table.port import PinnedMemoryTable
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.recovery import Recovery
from dynamo.storage.wal.segment import Writes

_UNBOUNDED = EngineOptions(durability="memory", memory_bytes_max=0)


class MemoryGroup:
    """A write group that needs no I/O."""

    def __init__(self, tokens: list[Hashable], writes: Writes) -> None:
        self.tokens, self.writes = tokens, writes

    def run(self) -> None:
        """Do nothing."""


class MemoryEngine:
    """`Engine` in a dict. It uses the `watch_` options and `memory_bytes_max`; 0 is no limit."""

    def __init__(self, options: EngineOptions = _UNBOUNDED) -> None:
        self._records: dict[bytes, bytes] = {}
        self._index = KeyIndex()
        self._metadata: dict[str, bytes] = {}
        self._bytes = 0
        self._bytes_max = options.memory_bytes_max
        self._tokens: list[Hashable] = []
        self._pending: Writes = {}
        self._changed = ChangedKeys(
            0, options.watch_writes_max, options.watch_bytes_max, options.watched_tables_bytes_max
        )
        self._number = 0
        self._in_flight: MemoryGroup | None = None
        self.damaged_keys: dict[bytes, None] = {}
        """Always empty."""
        self.register_forest = Forest()
        self.forest = Forest(registers=self.register_forest)
        self.due_index = DueIndex(self)
        self.prefetcher = Prefetcher()
        self.feed = RecentGroups()
        self._logged: Writes = {}
        """The writes for the feed, which include copies and removals."""

    def open(self) -> Recovery:
        return Recovery(fresh=True, clean=False, damaged=False)

    def get(self, key: ItemKey) -> bytes | None:
        return self._records.get(key)

    def head(self, key: ItemKey, size: int) -> bytes | None:
        record = self._records.get(key)
        return None if record is None else record[:size]

    def put(self, key: ItemKey, record: bytes, token: Hashable) -> None:
        self.forest.check_write(key)
        old = self._records.get(key)
        if old is None:
            self._index.add(key)
            self._bytes += ENTRY_BYTES + len(key)
        else:
            self._bytes -= len(old)
        self._bytes += len(record)
        self._records[key] = record
        if self.feed.is_retaining:
            self._logged[key] = record
        if token is COPIED:
            token = None
        else:
            self._pending[key] = record
        self._tokens.append(token)

    def is_durable(self, key: ItemKey) -> bool:
        """Return whether every write of `key` has passed through `synced`."""
        in_flight = () if self._in_flight is None else self._in_flight.writes
        return key not in self._pending and key not in in_flight

    def delete(self, key: ItemKey, token: Hashable) -> None:
        self.forest.check_write(key)
        old = self._records.pop(key, None)
        if old is not None:
            self._index.discard(key)
            self._bytes -= ENTRY_BYTES + len(key) + len(old)
        if self.feed.is_retaining:
            self._logged[key] = None
        self._tokens.append(token)

    def put_meta(self, name: str, value: bytes, token: Hashable | None = None) -> None:
        self._metadata[name] = value
        self._tokens.append(token)

    def get_meta(self, name: str) -> bytes | None:
        return self._metadata.get(name)

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        keys = islice(self._index.between(after, until, reverse=reverse), limit)
        return [(ItemKey(key), self._records[key]) for key in keys]

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]:
        return [ItemKey(key) for key in islice(self._index.between(after, until), limit)]

    def recent_keys(self, partition: PartitionId) -> list[ItemKey]:
        return self._changed.newest(partition.to_bytes(2, "big"))

    def recent_registers(self, partition: PartitionId) -> list[ItemKey]:
        return self._changed.newest_registers(partition.to_bytes(2, "big"))

    def pinned(self) -> PinnedLayers:
        """Return a copy of all records."""
        writes = Memtable()
        for key, record in self._records.items():
            writes.put(key, record)
        return PinnedLayers((writes,), lambda _: PinnedMemoryTable({}), ValueCodec())

    def changed(self, position: int, limit: int) -> ChangeLogPage:
        return self._changed.behind(position, self._number, limit)

    def watch(self, table: TableId, position: int, limit: int) -> ChangeLogPage:
        self._changed.watch(table, self._number + 1)
        return self._changed.behind_in(table, position, self._number, limit)

    def unwatch(self, is_dropped: Callable[[TableId], bool]) -> None:
        self._changed.unwatch(is_dropped)

    def written(self, key: ItemKey, position: int) -> KeyWrites:
        return self._changed.written(key, position, self._number)

    def refusal(self) -> str | None:
        return MEMORY_FULL if self._bytes >= self._bytes_max > 0 else None

    def copy_room_bytes(self) -> int:
        """Return no limit: there is no disk to fill."""
        return sys.maxsize

    def has_repair_reserve(self) -> bool:
        """Return False: there is no disk, and so no reserve."""
        return False

    def has_reserve(self) -> bool:
        """Return True: there is no disk to fill."""
        return True

    def follow_formats(self, source: FormatSource) -> None:
        """Do nothing: records in memory have one format."""

    def erase_tables(self, vacated: Collection[TableId], stored: Collection[TableId]) -> None:
        """Do nothing: there are no files."""

    def check_disk(self) -> None:
        """Do nothing: there is no disk."""

    def compact(self) -> None:
        """Do nothing: there are no files."""

    def disk_status(self) -> dict[str, Any]:
        """Report that no disk is full."""
        return {"full": False}

    def has_work(self) -> bool:
        return bool(self._tokens)

    def take_group(self) -> MemoryGroup | None:
        if not self._tokens or self._in_flight is not None:
            return None
        self._in_flight = MemoryGroup(self._tokens, self._pending)
        self._tokens, self._pending = [], {}
        if self.feed.is_retaining:
            logged, self._logged = self._logged, {}
            self.feed.add(self._number + 1, logged, sum(len(r or b"") for r in logged.values()))
        self.feed.last_number = self._number + 1
        return self._in_flight

    def synced(self, group: WriteGroup) -> list[Hashable]:
        assert isinstance(group, MemoryGroup), "the group belongs to another engine"
        assert group is self._in_flight, "the group is not the one in flight"
        self._in_flight = None
        self._changed.add(
            group.writes, size=sum([len(each or b"") for each in group.writes.values()])
        )
        self._number += 1
        return [token for token in group.tokens if token is not None]

    def sync(self) -> None:
        """Do nothing: there is no log."""

    def checkpoint_due(self) -> bool:
        return False

    def begin_checkpoint(self) -> RunningCheckpoint | None:
        return None

    def checkpointed(self, checkpoint: RunningCheckpoint) -> None:
        """Never called, as no checkpoint begins."""

    def checkpoint_failed(self, checkpoint: RunningCheckpoint) -> None:
        """Never called, as no checkpoint begins."""

    def figures(self) -> EngineFigures:
        return EngineFigures(self._bytes, self._bytes_max)

    def close_clean(self) -> list[Hashable]:
        """Return the pending tokens."""
        tokens, self._tokens = self._tokens, []
        return [token for token in tokens if token is not None]

    def close(self) -> None:
        """Do nothing: there are no files."""
