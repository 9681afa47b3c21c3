"""Sorted (key, value) streams, stored as a series of compressed and checksummed parts.

    BACKUP/records.000000    zlib(msgpack [[key, value], ...]), encrypted if there is a key

A part's file name is its associated data, so encrypted parts cannot be swapped.
"""

import zlib
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from hashlib import sha256
from typing import Annotated, Any, NamedTuple

import msgspec

from dynamo.encryption.keyring import Keyring
from dynamo.errors import CorruptData
from dynamo.model.types import ItemKey
from dynamo.toolkit.inputs.compression import inflate
from dynamo_client.backups.repository.files import FILE_BYTES_MAX, FILE_ROWS_MAX
from dynamo_client.backups.repository.locations import Location

PART_BYTES = 4 << 20
"""Raising it: fewer files, and a reader needs that much more memory for each backup of a chain."""
ROW_OVERHEAD_BYTES = 128
"""About the memory that a buffered row needs besides its content."""
SAMPLES, SAMPLE_BYTES = 4, 32 << 10
"""What is compressed of a large part to find out how to compress the rest."""
FRAMED_ABOVE = 0.95
"""A part that would keep more than this share of its size is only framed."""
UNMATCHED_ABOVE = 7 / 8
"""The same for the search for repetitions, which takes over half of the time. It gains little on
hexadecimal or base64 text. Lowering it: faster backups with larger files."""
MEMORY_LEVEL = 9
"""zlib's highest, and fastest."""
REMOVED = b""

Row = tuple[ItemKey, bytes]

_encode_rows = msgspec.msgpack.encode
_decode_rows = msgspec.msgpack.Decoder(
    Annotated[list[Row], msgspec.Meta(max_length=FILE_ROWS_MAX)]
).decode


class Part(NamedTuple):
    """One stored file of a stream."""

    size: int
    sha256: str


class Extent(NamedTuple):
    """The number in a part's file name, and the partitions of its first and last row."""

    number: int
    first: int
    last: int


class DamagedPart(CorruptData):
    """A stored part does not have the checksum that its manifest lists."""

    file = ""


def part_file(stream: str, number: int) -> str:
    return f"{stream}.{number:06}"


class StreamWriter:
    """Writes rows, which must arrive in key order. Blocks."""

    def __init__(
        self,
        location: Location,
        stream: str,
        keyring: Keyring | None,
        part_bytes: int = 0,
        first_number: int = 0,
    ) -> None:
        self._first_number = first_number
        self._part_bytes = part_bytes or PART_BYTES
        self._location, self._stream, self._keyring = location, stream, keyring
        self._rows: list[Row] = []
        self._bytes = 0
        self.parts: list[Part] = []
        self.extents: list[Extent] = []

    def write(self, key: ItemKey, value: bytes) -> None:
        self._rows.append((key, value))
        self._bytes += len(key) + len(value) + ROW_OVERHEAD_BYTES
        if self._bytes >= self._part_bytes:
            self.flush()

    def flush(self) -> None:
        """Store the buffered rows as a part."""
        if not self._rows:
            return
        number = self._first_number + len(self.parts)
        file, content = part_file(self._stream, number), _compress(_encode_rows(self._rows))
        if self._keyring is not None:
            content = self._keyring.encrypt(content, file.encode())
        self._location.write(file, content)
        self.parts.append(Part(len(content), sha256(content).hexdigest()))
        first, last = (int.from_bytes(self._rows[at][0][:2]) for at in (0, -1))
        self.extents.append(Extent(number, first, last))
        self._rows, self._bytes = [], 0


def _compress(data: bytes) -> bytes:
    """Skip the steps that gain little on a sample, because zlib is slowest on such data."""
    if len(data) <= 8 * SAMPLES * SAMPLE_BYTES:
        return _deflate(data)
    starts = range(0, len(data), len(data) // SAMPLES)
    sample = b"".join(data[start : start + SAMPLE_BYTES] for start in starts)
    smallest = len(_deflate(sample))
    if smallest > FRAMED_ABOVE * len(sample):
        return zlib.compress(data, level=0)
    if smallest > UNMATCHED_ABOVE * len(_deflate(sample, zlib.Z_HUFFMAN_ONLY)):
        return _deflate(data, zlib.Z_HUFFMAN_ONLY)
    return _deflate(data)


def _deflate(data: bytes, strategy: int = zlib.Z_DEFAULT_STRATEGY) -> bytes:
    compressor = _find_compressor()(memLevel=MEMORY_LEVEL, strategy=strategy)
    return b"".join((compressor.compress(data), compressor.flush()))


@cache
def _find_compressor() -> Callable[..., Any]:
    """Level 2 of zlib-ng compresses as well as level 1 of zlib, and faster."""
    try:
        from zlib_ng import zlib_ng
    except ImportError:  # It comes with the extras `embedded` and `node`.
        return partial(zlib.compressobj, 1)
    return partial(zlib_ng.compressobj, 2)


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
        yield from decode_part(location, part_file(stream, number), part, keyring)


def decode_part(location: Location, file: str, part: Part, keyring: Keyring | None) -> list[Row]:
    """Return a part's rows. Blocks. Raises CorruptData, KeyUnavailable, LocationError."""
    content = read_part(location, file, part)
    if keyring is not None:
        content = keyring.decrypt(content, file.encode())
    try:
        rows: list[Row] = _decode_rows(inflate(content, FILE_BYTES_MAX))
    except (ValueError, msgspec.DecodeError) as error:
        raise CorruptData(f"{file} cannot be decoded: {error}; use another backup") from None
    return rows
