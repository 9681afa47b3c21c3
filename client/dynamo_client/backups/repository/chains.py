"""Read a stream of a backup and its ancestors, as a whole or by partition.

An empty value means that the key was removed since the parent backup.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from operator import attrgetter, itemgetter

from dynamo.encryption.errors import NoKeyFile
from dynamo.encryption.keyring import Keyring
from dynamo.model.keys import partition_of_key
from dynamo.model.types import ItemKey
from dynamo_client.backups.repository.layout import Backup
from dynamo_client.backups.repository.locations import Location
from dynamo_client.backups.repository.streams import REMOVED, Row, decode_part

ALL_PARTITIONS = range(1 << 16)


class ChainReader:
    """Keeps one part of each backup, so that reading consecutive ranges loads each part once."""

    def __init__(
        self, location: Location, chain: Sequence[Backup], stream: str, keyring: Keyring | None
    ) -> None:
        """`chain` has the newest backup first. Raises KeyUnavailable."""
        self._layers = [
            _Layer(location, backup, stream, _require_key(backup, keyring)) for backup in chain
        ]

    def read(self, partitions: range = ALL_PARTITIONS) -> Iterator[Row]:
        """Yield the rows in key order. Blocks. Raises CorruptData, LocationError."""
        for batch in self.read_batches(partitions):
            yield from batch

    def read_batches(self, partitions: range) -> Iterator[list[Row]]:
        """Like `read`, in lists that are never empty."""
        return _overlay(layer.read(partitions) for layer in reversed(self._layers))

    def is_loaded(self, partitions: range) -> bool:
        """Return whether reading these partitions now would not block."""
        return all(layer.is_loaded(partitions) for layer in self._layers)


class _Layer:
    """One backup's own parts of a stream."""

    def __init__(
        self, location: Location, backup: Backup, stream: str, keyring: Keyring | None
    ) -> None:
        self._location, self._keyring = location, keyring
        self._parts = [*backup.list_parts(stream).items()]
        self._extents = backup.extents.get(stream)
        self._loaded_at, self._rows = -1, list[Row]()

    def read(self, partitions: range) -> Iterator[list[Row]]:
        first, end, places = partitions.start, partitions.stop, range(len(self._parts))
        for at in places[bisect_left(places, first, key=self._find_last) if first else 0 :]:
            if self._extents and self._extents[at].first >= end:
                return
            rows = self._load(at)
            start, stop = (bisect_left(rows, each, key=_find_partition) for each in (first, end))
            if start < stop:
                yield rows[start:stop]
            if stop < len(rows):
                return

    def is_loaded(self, partitions: range) -> bool:
        if not self._extents:
            return not self._parts
        start = bisect_left(self._extents, partitions.start, key=attrgetter("last"))
        stop = bisect_left(self._extents, partitions.stop, key=attrgetter("first"))
        return all(at == self._loaded_at for at in range(start, stop))

    def _find_last(self, at: int) -> int:
        """Return a part's last partition. Manifests up to release 0.5.0 do not list it."""
        return self._extents[at].last if self._extents else _find_partition(self._load(at)[-1])

    def _load(self, at: int) -> list[Row]:
        if at != self._loaded_at:
            self._rows = decode_part(self._location, *self._parts[at], self._keyring)
            self._loaded_at = at
        return self._rows


def _overlay(layers: Iterable[Iterator[list[Row]]]) -> Iterator[list[Row]]:
    """Merge layers, given oldest first, into the rows that exist after the newest."""
    heads = {layer: list[Row]() for layer in layers}
    while heads := {each: rows for each in heads if (rows := heads[each] or next(each, []))}:
        upto, merged = min(rows[-1][0] for rows in heads.values()), dict[ItemKey, bytes]()
        for rows in heads.values():
            count = bisect_right(rows, upto, key=itemgetter(0))
            merged.update(rows[:count])
            del rows[:count]
        if batch := [row for row in merged.items() if row[1] != REMOVED]:
            yield sorted(batch, key=itemgetter(0))


def _find_partition(row: Row) -> int:
    return partition_of_key(row[0])


def _require_key(backup: Backup, keyring: Keyring | None) -> Keyring | None:
    if backup.key is None:
        return None
    key_id, _, fingerprint = backup.key.partition(":")
    if keyring is None:
        raise NoKeyFile.for_key(int(key_id))
    keyring.require(int(key_id), bytes.fromhex(fingerprint))
    return keyring
