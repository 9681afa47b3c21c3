"""Sorted (key, value) streams, stored as a series of compressed and checksummed parts.

    BACKUP/records.000000    zlib(msgpack [[key, value], ...]), encrypted if there is a key

An empty value means that the key was removed since the parent backup. A part's file name is its
associated data, so encrypted parts cannot be swapped.
"""

import zlib
from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256
from heapq import merge
from itertools import groupby
from operator import itemgetter
from typing import Annotated, NamedTuple

import msgpack
import msgspec

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData
from dynamo.inputs.compression import inflate
from dynamo.model.types import ItemKey
from dynamo_client.backups.repository.files import FILE_BYTES_MAX, FILE_ROWS_MAX
from dynamo_client.backups.repository.locations import Location

PART_BYTES = 4 << 20
"""Raising it: fewer files, and a reader needs that much more memory for each backup of a chain."""
ROW_OVERHEAD_BYTES = 128
"""About the memory that a buffered row needs besides its content."""
REMOVED = b""

Row = tuple[ItemKey, bytes]

_decode_rows = msgspec.msgpack.Decoder(
    Annotated[list[Row], msgspec.Meta(max_length=FILE_ROWS_MAX)]
).decode


class Part(NamedTuple):
    """One stored file of a stream."""

    size: int
    sha256: str


class DamagedPart(CorruptData):
    """A stored part does not have the checksum that its manifest lists."""

    file = ""


def part_file(stream: str, number: int) -> str:
    return f"{stream}.{number:06}"


class StreamWriter:
    """Writes rows, which must arrive in key order. Blocks."""

    def __init__(
        self, location: Location, stream: str, keyring: Keyring | None, part_bytes: int = 0
    ) -> None:
        self._part_bytes = part_bytes or PART_BYTES
        self._location, self._stream, self._keyring = location, stream, keyring
        self._rows: list[Row] = []
        self._bytes = 0
        self.parts: list[Part] = []

    def write(self, key: ItemKey, value: bytes) -> None:
        self._rows.append((key, value))
        self._bytes += len(key) + len(value) + ROW_OVERHEAD_BYTES
        if self._bytes >= self._part_bytes:
            self.flush()

    def flush(self) -> None:
        """Store the buffered rows as a part."""
        if not self._rows:
            return
        file = part_file(self._stream, len(self.parts))
        content = zlib.compress(msgpack.packb(self._rows), level=1)
        if self._keyring is not None:
            content = self._keyring.encrypt(content, file.encode())
        self._location.write(file, content)
        self.parts.append(Part(len(content), sha256(content).hexdigest()))
        self._rows, self._bytes = [], 0


def read_part(location: Location, file: str, part: Part) -> bytes:
    """Return a part as stored. Blocks. Raises DamagedPart, LocationError."""
    for _ in range(2):  # The first copy may have been damaged in transit.
        content = location.read(file)
        if sha256(content).hexdigest() == part.sha256:
            return content
    error = DamagedPart(
        f"{file} in {location.name} is damaged: checksum mismatch; use another backup"
    )
    error.file = file
    raise error


def read_stream(
    location: Location, stream: str, parts: Sequence[Part], keyring: Keyring | None
) -> Iterator[Row]:
    """Yield a stream's rows. Blocks. Raises CorruptData, KeyUnavailable, LocationError."""
    for number, part in enumerate(parts):
        file = part_file(stream, number)
        content = read_part(location, file, part)
        if keyring is not None:
            content = keyring.decrypt(content, file.encode())
        try:
            rows = _decode_rows(inflate(content, FILE_BYTES_MAX))
        except (ValueError, msgspec.DecodeError) as error:
            raise CorruptData(f"{file} cannot be decoded: {error}; use another backup") from None
        yield from rows


def overlay(streams: Iterable[Iterator[Row]]) -> Iterator[Row]:
    """Merge streams, given newest first, into the rows that exist after the newest."""
    for _, versions in groupby(merge(*streams, key=itemgetter(0)), itemgetter(0)):
        newest = next(versions)  # `merge` is stable
        if newest[1] != REMOVED:
            yield newest
