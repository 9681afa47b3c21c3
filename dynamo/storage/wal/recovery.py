"""Log replay, which distinguishes a torn tail from corruption.

Invariant: a missing group is corruption if a later valid group records it as synced. Then all valid
groups are replayed and the damage is reported. Otherwise it was never durable, and the tail is
discarded.

    segment 7:  41 42 43 xx 45             45 records `synced 44`: corruption
    segment 7:  41 42 43 xx 45             45 records `synced 43`: torn by a power loss
    segment 7:  41 42 43 xx 45  8: 44 45   an earlier start already discarded this tail
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from dynamo.errors import StorageFailed
from dynamo.storage.files import Files
from dynamo.storage.table.checkpoint import Position
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.log import Segment, generations, segment_name
from dynamo.storage.wal.segment import (
    GROUP_HEADER_BYTES,
    HEADER_BYTES,
    LoggedGroup,
    Writes,
    decode_writes,
    has_wrong_length,
    is_header_valid,
    read_valid_groups,
)


class Recovery(NamedTuple):
    """The result of opening a store."""

    fresh: bool
    """Nothing was ever written here."""
    clean: bool
    """The last stop was a clean one: nothing had to be replayed."""
    damaged: bool
    """Synced data was lost, so the node must rebuild from its peers."""
    groups_replayed: int = 0
    bytes_replayed: int = 0
    torn_bytes: int = 0


class Replay:
    """Applies the log's groups after the table's position, in order."""

    def __init__(
        self, position: Position, apply: Callable[[Writes], None], codec: ValueCodec
    ) -> None:
        self._apply, self._codec = apply, codec
        self._position = position
        self._after_gap: dict[int, LoggedGroup] = {}
        self.last_number = position.number
        self.damaged = False
        self.groups = 0
        self.bytes = 0
        self.torn_bytes = 0
        self.segments: list[Segment] = []

    def run(self, files: Files, *, new_table: bool) -> None:
        """Replay the needed segments; after a clean shutdown there are none.

        The table is created before the first segment, so segments next to a new table mean that the
        table was lost.
        """
        present = list(generations(files.list()))
        position = self._position
        for generation in present:
            if position.clean or generation < position.generation:
                self._skip(files, generation)
            else:
                self._read(files, generation)
        lost = position.begun and not position.clean and position.generation not in present
        self.damaged |= lost or (new_table and bool(present))
        self._settle()

    def _skip(self, files: Files, generation: int) -> None:
        """List a segment without reading it: a discarded tail may hold reused group numbers."""
        self.segments.append(Segment(generation, files.size(segment_name(generation)), 0))

    def _read(self, files: Files, generation: int) -> None:
        read = partial(_read_uncached, files, segment_name(generation))
        size = files.size(segment_name(generation))
        header = read(0, HEADER_BYTES)
        has_header = is_header_valid(header)
        self.damaged |= has_header and has_wrong_length(header, size)
        last_number = 0
        for group in read_valid_groups(read, size, generation):
            if not has_header:
                self.damaged = True  # the header was synced before any group
            if last_number == 0 and group.number == self.last_number + 1:
                self._after_gap.clear()  # an earlier start discarded the tail and resumed here
            last_number = max(last_number, group.number)
            if group.number > self._position.number:
                self._replay_or_defer(group)
        self.segments.append(Segment(generation, size, last_number))

    def _replay_or_defer(self, group: LoggedGroup) -> None:
        if group.number == self.last_number + 1 and not self._after_gap:
            self._replay(group)
        else:
            self._after_gap[group.number] = group

    def _replay(self, group: LoggedGroup) -> None:
        self._apply(decode_writes(self._codec.decode_group(group.number, group.payload)))
        self.last_number = group.number
        self.groups += 1
        self.bytes += GROUP_HEADER_BYTES + len(group.payload)

    def _settle(self) -> None:
        after_gap = [group for _, group in sorted(self._after_gap.items())]
        if any(group.synced > self.last_number for group in after_gap):
            self.damaged = True
            for group in after_gap:
                self._replay(group)
        else:
            self.torn_bytes = sum(GROUP_HEADER_BYTES + len(group.payload) for group in after_gap)
        self.segments = [self._adjust_last_number(segment) for segment in self.segments]

    def _adjust_last_number(self, segment: Segment) -> Segment:
        """Keep evidence of damage until the next checkpoint, and ignore discarded tails."""
        if self.damaged:
            return segment._replace(last_number=self.last_number)
        return segment._replace(last_number=min(segment.last_number, self.last_number))


def _read_uncached(files: Files, name: str, offset: int, size: int) -> bytes:
    """The log is read once, and would displace useful pages from the cache."""
    data = files.read_range(name, offset, size)
    with suppress(StorageFailed):  # a read-only copy can be verified
        handle = files.open(name)
        files.uncache(handle, offset, size)
        files.close(handle)
    return data
