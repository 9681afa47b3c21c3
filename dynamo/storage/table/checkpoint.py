"""Flush the frozen memtable to the table in slices that the runtime can pace.

    sort slices ─▶ write slices, one synced transaction each ─▶ log position ─▶ recycle the log

Invariant: the log has synced everything that is flushed, and the position is stored last. After a
crash between slices, replay therefore reproduces the same state. Slices run in a thread and hold
the GIL for about a millisecond at most.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import NamedTuple

import msgpack

from dynamo.errors import CorruptData
from dynamo.storage.checksum import add_checksum, verify_checksum
from dynamo.storage.memory.key_index import KeyIndex
from dynamo.storage.memory.memtable import Memtable
from dynamo.storage.table.port import CheckpointTable, Items
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.log import Log
from dynamo.storage.wal.segment import FORMAT, WRAPPED_FORMAT, require_format

SORT_KEYS = 4096
"""Keys per sort slice: about half a millisecond."""

SLICE_KEYS = 4096
"""Keys per write slice. In a large table each one copies a page, which LMDB holds in memory until
the commit. Raising it: fewer syncs, more memory, longer stalls of the log."""

SHORT_SLICE_BYTES, SHORT_SLICE_KEYS = 384 << 10, 512
"""The limits of a slice while there is no hurry. Raising them: fewer syncs and branch pages, but
each slice keeps the GIL and the disk from requests for longer."""

Slice = Callable[[], int]
"""One blocking step. Returns the bytes written, for pacing."""

STATE_PREFIX = "state "
_POSITION = "engine position"


class Position(NamedTuple):
    """The log position that the table covers, stored by the last slice of a checkpoint."""

    number: int
    """All groups up to this one are in the table."""
    generation: int
    """The first segment that replay needs."""
    begun: bool
    """Whether that segment existed. If so, its absence after a crash is damage."""
    clean: bool
    """Written by a clean stop: the log holds nothing that the table does not."""
    format: int = FORMAT


def read_position(table: CheckpointTable) -> Position | None:
    """Return the position, or None for a new table. Raises CorruptData, StorageFailed."""
    data = table.get_meta(_POSITION)
    if data is None:
        return None
    try:
        number, generation, begun, clean, *form = msgpack.unpackb(
            verify_checksum(_POSITION.encode(), data)
        )
    except (TypeError, ValueError) as error:
        raise CorruptData(f"the checkpoint's position does not decode: {error}") from error
    require_format(form[0] if form else 1, WRAPPED_FORMAT)  # format 1 did not store its number
    return Position(number, generation, begun, clean, form[0])


def write_position(
    table: CheckpointTable, position: Position, meta: dict[str, bytes] | None = None
) -> None:
    """Store the position, and `meta` in the same transaction."""
    table.write([], {**(meta or {}), **_position_meta(position)})


def read_state(table: CheckpointTable, name: str, codec: ValueCodec) -> bytes | None:
    """Return node metadata from the table. Raises CorruptData."""
    data = table.get_meta(_state_name(name))
    return None if data is None else codec.decode(name.encode(), data)


def write_state(
    table: CheckpointTable, name: str, encode: Callable[[], bytes], codec: ValueCodec
) -> int:
    """Store node metadata in a transaction of its own, and return its size."""
    stored = codec.encode(name.encode(), encode())
    table.write([], {_state_name(name): stored})
    return len(stored)


def recode_states(meta: dict[str, bytes], codec: ValueCodec) -> dict[str, bytes]:
    """Return a table's node metadata, converted to the codec's current settings."""
    return {
        name: codec.recode(name.removeprefix(STATE_PREFIX).encode(), stored)
        for name, stored in meta.items()
        if name.startswith(STATE_PREFIX)
    }


class Checkpoint:
    """One flush of a frozen memtable."""

    def __init__(
        self,
        frozen: Memtable,
        table: CheckpointTable,
        log: Log,
        number: int,
        slice_bytes: int,
        states: dict[str, Callable[[], bytes]],
        *,
        clean: bool,
        codec: ValueCodec,
        format: int,
        is_urgent: Callable[[], bool],
    ) -> None:
        """`number` is the last group in `frozen` and must be synced.

        `states` encode further metadata as of that group. Slices are short unless `is_urgent`.
        """
        self._frozen = frozen
        self._table = table
        self._log = log
        self._number = number
        self._clean = clean
        self._codec, self._format = codec, format
        self._slice_bytes, self._is_urgent = slice_bytes, is_urgent
        self._index = KeyIndex()
        self._encoders = states
        self._states: dict[str, bytes] = {}
        self._complete = False
        self._written_keys = 0

    def measure_progress(self) -> float:
        """Return the share of the keys that are written, between 0 and 1."""
        return 1.0 if self._complete else self._written_keys / (len(self._frozen.entries) or 1)

    def slices(self) -> Iterator[Slice]:
        """Yield the checkpoint's steps; each must finish before the next is requested."""
        keys = iter(self._frozen.entries)
        for _ in range(0, len(self._frozen.entries), SORT_KEYS):
            yield partial(self._sort, keys)
        sorted_keys = self._index.all()
        while not self._complete:
            if self._is_urgent():
                yield partial(self._write, sorted_keys, self._slice_bytes, SLICE_KEYS)
            else:
                bytes_max = min(self._slice_bytes, SHORT_SLICE_BYTES)
                yield partial(self._write, sorted_keys, bytes_max, SHORT_SLICE_KEYS)

    def _sort(self, keys: Iterator[bytes | str]) -> int:
        for key in islice(keys, SORT_KEYS):
            if isinstance(key, bytes):
                self._index.add(key)
            else:
                state = self._frozen.entries[key] or b""
                self._states[_state_name(key)] = self._codec.encode(key.encode(), state)
        return 0

    def _write(self, sorted_keys: Iterator[bytes], bytes_max: int, keys_max: int) -> int:
        items, size = self._next_items(sorted_keys, bytes_max, keys_max)
        self._complete = size < bytes_max and len(items) < keys_max
        if not self._complete:
            self._table.write(items, {})
            self._written_keys += len(items)
            return size
        for name, encode in self._encoders.items():
            self._states[_state_name(name)] = self._codec.encode(name.encode(), encode())
        generation, begun = self._log.first_needed(self._number)
        position = Position(self._number, generation, begun, self._clean, self._format)
        self._table.write(items, {**self._states, **_position_meta(position)})
        self._log.recycle(generation)
        return size

    def _next_items(
        self, sorted_keys: Iterator[bytes], bytes_max: int, keys_max: int
    ) -> tuple[Items, int]:
        """Return the next items and their size. Only the last slice reaches neither limit."""
        items: Items = []
        size = 0
        for key in sorted_keys:
            record = self._frozen.entries[key]
            items.append((key, None if record is None else self._codec.encode(key, record)))
            size += len(key) + len(record or b"")
            if size >= bytes_max or len(items) == keys_max:
                break
        return items, size


def _position_meta(position: Position) -> dict[str, bytes]:
    return {_POSITION: add_checksum(_POSITION.encode(), msgpack.packb(tuple(position)))}


def _state_name(name: str) -> str:
    return STATE_PREFIX + name
