"""The on-disk format of a log segment.

    | header, 512 bytes | group | ... | group | zeros, or groups of an older generation |

    group   = magic (4) · generation (8) · number (8) · synced (8) · length (4) · checksum (4)
              · payload
    payload = msgpack map {key: record or nil}; str keys are node metadata. It may be encrypted.

Invariant: a group is valid only if the checksum over its header and payload matches and its
generation is the one in the file name. The latter excludes stale groups in recycled segments.

`number` is the log sequence number. `synced` is the highest number that was durable when the group
was written, which lets recovery tell corruption from a torn tail. Groups are sector-aligned, so a
write never touches synced data and recovery can resynchronize after a bad group. A group may
also start at the next page, after zeros.
"""

import struct
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import msgpack
from msgspec.msgpack import encode
from zlib_ng.zlib_ng import crc32

from dynamo.errors import CorruptData, StorageFailed
from dynamo.storage.files import SECTOR_BYTES

FORMAT = 2
"""The version of the log and record formats, stored in every segment and group."""
WRAPPED_FORMAT = 3
"""Stored with the table's position once values may be packed, compressed or encrypted, so that a
release without these refuses the store instead of reporting damage."""

HEADER_BYTES: Final = SECTOR_BYTES
PIECE_BYTES = 4 << 20
"""What a scan reads at once, in whole sectors. Raising it makes a replay touch more new memory."""

ReadRange = Callable[[int, int], bytes]
"""Returns a file's bytes, given their offset and greatest number."""

Writes = dict[bytes | str, bytes | None]
"""A group's content: the newest record for each key, or None for a removal."""

_GROUP: Final = struct.Struct(">4sQQQI")
_CHECKSUM: Final = struct.Struct(">I")
_MAGIC: Final = b"dkg" + bytes([FORMAT])
_SEGMENT_MAGIC: Final = b"dynamo-kv log\n"
GROUP_HEADER_BYTES: Final = _GROUP.size + _CHECKSUM.size


class LoggedGroup(NamedTuple):
    """A valid group read from a segment."""

    number: int
    synced: int
    payload: bytes
    end: int
    """Where the next group would start."""


def header_block(size: int) -> bytes:
    """Return a segment's first sector: magic, format, file size and checksum."""
    text = _SEGMENT_MAGIC + FORMAT.to_bytes(2, "big") + size.to_bytes(8, "big")
    block = text.ljust(HEADER_BYTES - _CHECKSUM.size, b"\x00")
    return block + _CHECKSUM.pack(crc32(block))


def is_header_valid(data: bytes) -> bool:
    """Return whether the segment header is valid. Raises StorageFailed for another format."""
    block, checksum = data[: HEADER_BYTES - 4], data[HEADER_BYTES - 4 : HEADER_BYTES]
    is_valid = block.startswith(_SEGMENT_MAGIC) and checksum == _CHECKSUM.pack(crc32(block))
    found = int.from_bytes(block[len(_SEGMENT_MAGIC) :][:2], "big")
    if is_valid:
        require_format(found)
    return is_valid


def has_wrong_length(header: bytes, size: int) -> bool:
    """Return whether the file's length differs from that in its valid header (0: not recorded).

    Segments are allocated and synced before use, so a difference is corruption.
    """
    recorded = int.from_bytes(header[len(_SEGMENT_MAGIC) + 2 :][:8], "big")
    return recorded not in (0, size)


def require_format(found: int, newest: int = FORMAT) -> None:
    """Raise StorageFailed for another format; it must not be treated as damage and rebuilt."""
    if not FORMAT <= found <= newest:
        raise StorageFailed(
            f"the data is in format {found}, which this program cannot read; "
            "run the release that wrote it"
        )


encode_writes: Final[Callable[[Writes], bytes]] = encode


def decode_writes(payload: bytes) -> Writes:
    """Decode a group's payload. Raises CorruptData."""
    try:
        writes = msgpack.unpackb(payload, max_bin_len=len(payload))
    except (ValueError, msgpack.UnpackException) as error:
        raise CorruptData(f"cannot decode a log group: {error}") from error
    if not isinstance(writes, dict):
        raise CorruptData(f"a log group must be a map, got {type(writes).__name__}")
    found: Writes = writes
    return found


def encode_group(
    generation: int, number: int, synced: int, payload: bytes, checksum: int, zeros: int = 0
) -> bytes:
    """Encode a group followed by `zeros` bytes of padding.

    `checksum` is the CRC of the payload alone, so it can be computed before the log thread chooses
    the generation.
    """
    header = _GROUP.pack(_MAGIC, generation, number, synced, len(payload))
    return b"".join([header, _CHECKSUM.pack(crc32(header, checksum)), payload, bytes(zeros)])


def aligned(offset: int) -> int:
    """Round up to a sector boundary."""
    return -(-offset // SECTOR_BYTES) * SECTOR_BYTES


def peek_group(header: bytes, generation: int) -> tuple[int, int] | None:
    """Return the number and payload length in a group header of this generation, unverified."""
    if len(header) < GROUP_HEADER_BYTES:
        return None
    magic, found, number, _, length = _GROUP.unpack_from(header)
    return (number, length) if magic == _MAGIC and found == generation else None


def group_at(data: bytes, offset: int, generation: int) -> LoggedGroup | None:
    """Return the valid group of this generation at `offset`, or None."""
    start = offset + GROUP_HEADER_BYTES
    if start > len(data):
        return None
    magic, found, number, synced, length = _GROUP.unpack_from(data, offset)
    if magic != _MAGIC or found != generation or start + length > len(data):
        return None
    payload = data[start : start + length]
    (checksum,) = _CHECKSUM.unpack_from(data, start - _CHECKSUM.size)
    if crc32(data[offset : offset + _GROUP.size], crc32(payload)) != checksum:
        return None
    return LoggedGroup(number, synced, payload, aligned(start + length))


def read_valid_groups(read: ReadRange, size: int, generation: int) -> Iterator[LoggedGroup]:
    """Yield the valid groups of a segment of `size` bytes in order, also those after a bad one."""
    mark = _MAGIC + generation.to_bytes(8, "big")
    start = HEADER_BYTES
    while piece := read(start, PIECE_BYTES):
        offset = 0
        while 0 <= offset < len(piece):
            _, length = peek_group(piece[offset : offset + SECTOR_BYTES], generation) or (0, 0)
            end = min(aligned(offset + GROUP_HEADER_BYTES + length), size - start)
            if end > len(piece):
                piece += read(start + len(piece), end - len(piece))
            group = group_at(piece, offset, generation)
            if group is not None:
                yield group._replace(end=start + group.end)
                offset = group.end
            else:
                offset = _next_mark(piece, mark, offset + SECTOR_BYTES)
        start += len(piece)


def _next_mark(data: bytes, mark: bytes, offset: int) -> int:
    """The next sector start that begins with `mark`, or -1."""
    found = data.find(mark, offset)
    while found >= 0 and found % SECTOR_BYTES:
        found = data.find(mark, found + 1)
    return found
