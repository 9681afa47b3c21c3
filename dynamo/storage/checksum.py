"""Checksums for table values, seeded with the key so that a misplaced value also fails.

    stored = value · crc32(value, crc32(key)), little-endian

The CRC of any data followed by its own CRC is a constant, so verifying takes one pass and no copy.
An inverted CRC gives another constant, which stores one flag without using a byte.
"""

from typing import Final

from zlib_ng.zlib_ng import crc32

from dynamo.errors import CorruptData

CHECKSUM_BYTES: Final = 4
_RESIDUE: Final = 0x2144DF1C
_ALL_BITS: Final = 0xFFFFFFFF
"""Inverts a checksum, and is the residue of an inverted one."""


def add_checksum(key: bytes, value: bytes, inverted: bool = False) -> bytes:
    checksum = crc32(value, crc32(key)) ^ (_ALL_BITS if inverted else 0)
    return value + checksum.to_bytes(CHECKSUM_BYTES, "little")


def split_checksum(key: bytes, data: bytes | memoryview) -> tuple[bytes, bool]:
    """Return the verified value and whether its checksum is inverted. Raises CorruptData."""
    residue = crc32(data, crc32(key))
    if residue != _RESIDUE and residue != _ALL_BITS:
        raise CorruptData(f"the value under {key!r} fails its checksum")
    return bytes(data[:-CHECKSUM_BYTES]), residue != _RESIDUE


def has_checksum(key: bytes, data: bytes | memoryview) -> bool:
    """Return whether the checksum is right, inverted or not."""
    return crc32(data, crc32(key)) in (_RESIDUE, _ALL_BITS)


def has_inverted_checksum(key: bytes, data: bytes | memoryview) -> bool:
    return crc32(data, crc32(key)) == _ALL_BITS


def verify_checksum(key: bytes, data: bytes | memoryview) -> bytes:
    """Verify and strip the checksum. Raises CorruptData."""
    return split_checksum(key, data)[0]


def peek_value(data: bytes | memoryview, size: int) -> bytes:
    """Return the first `size` bytes of the value without verifying it."""
    return bytes(data[: min(size, len(data) - CHECKSUM_BYTES)])
