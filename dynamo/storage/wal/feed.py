"""Reads durable log groups by number, for continuous backups (design/backups.md#continuous-backup).

Invariant: a read returns consecutive groups, or reports a gap. A segment is read from its start up
to its first invalid group, so neither a discarded tail nor a stored value can pass for a group.
"""

from bisect import bisect_right, insort

from dynamo.errors import DynamoError
from dynamo.storage.files import Files
from dynamo.storage.memory.recent_groups import PAGE_BYTES, RecentGroups
from dynamo.storage.values import ValueCodec
from dynamo.storage.wal.log import Log, segment_name
from dynamo.storage.wal.segment import (
    GROUP_HEADER_BYTES,
    HEADER_BYTES,
    Writes,
    decode_writes,
    group_at,
    peek_group,
)


class DiskFeed:
    """A `LogFeed` that falls back from memory to the log's segments."""

    def __init__(self, log: Log, files: Files, codec: ValueCodec) -> None:
        self._log, self._files, self._codec = log, files, codec
        self.recent = RecentGroups()
        self._offsets: dict[int, list[tuple[int, int]]] = {}
        """By generation, the numbers and offsets of some groups: about one for each read."""

    def position(self) -> int:
        return self._log.last_number

    def kept_bytes(self) -> int:
        return self._log.kept_bytes()

    def retain(self, after: int | None, bytes_max: int) -> None:
        self._log.keep_after, self._log.kept_bytes_max = after, bytes_max
        self.recent.retain(after, bytes_max)

    def read(self, after: int, until: int) -> list[Writes] | None:
        if until > self._log.last_number:
            return None
        until = min(until, self._log.synced_number)
        if until <= after:
            return []
        groups = self.recent.read(after, until)
        try:
            return self._read_segments(after + 1, until) if groups is None else groups
        except DynamoError:  # just recycled, damaged, or encrypted with a retired key
            return None

    def _read_segments(self, first: int, last: int) -> list[Writes] | None:
        generations = self._log.list_generations()
        self._offsets = {each: self._offsets.get(each, []) for each in generations}
        for generation in reversed(generations):
            known = self._offsets[generation]
            if not known and (start := self._peek(generation, HEADER_BYTES)) is not None:
                known.append((start[0], HEADER_BYTES))
            if index := bisect_right(known, first, key=lambda entry: entry[0]):
                return self._read_segment(generation, *known[index - 1], first, last)
        return None

    def _read_segment(
        self, generation: int, number: int, offset: int, first: int, last: int
    ) -> list[Writes] | None:
        """Read one page from group `number` on. It is empty if it ends before `first`."""
        page_bytes = self._files.page_bytes
        header = self._peek(generation, offset)
        header = header or self._peek(generation, offset + -offset % page_bytes)
        if header is None:
            return None
        size = max(PAGE_BYTES, page_bytes + GROUP_HEADER_BYTES + header[1])
        data = self._files.read_range(segment_name(generation), offset, size)
        groups, end = [], 0
        while number <= last:
            next_page = end + -(offset + end) % page_bytes  # where a group may start instead
            group = group_at(data, end, generation) or group_at(data, next_page, generation)
            if group is None or group.number != number:
                break
            if number >= first:
                groups.append(decode_writes(self._codec.decode_group(number, group.payload)))
            number, end = number + 1, group.end
        if end and (number, offset + end) not in self._offsets[generation]:
            insort(self._offsets[generation], (number, offset + end))
        return groups if end else None

    def _peek(self, generation: int, offset: int) -> tuple[int, int] | None:
        header = self._files.read_range(segment_name(generation), offset, GROUP_HEADER_BYTES)
        return peek_group(header, generation)
