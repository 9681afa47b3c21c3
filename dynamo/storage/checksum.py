"""Checksums for table values, seeded with the key so that a misplaced value also fails.

    stored = value · crc32(value, crc32(key)), little-endian

The CRC of any data followed by its own CRC is a constant, so verifying takes one pass and no copy.
"""

from zlib_ng.zlib_ng import crc32

from dynamo.errors import CorruptData

_CHECKSUM_BYTES = 4
_RESIDUE = 0x2144DF1C


def add_checksum(key: bytes, value: bytes) -> bytes:
    return value + crc32(value, crc32(key)).to_bytes(_CHECKSUM_BYTES, "little")


def verify_checksum(key: bytes, data: bytes | memoryview) -> bytes:
    """Verify and strip the checksum. Raises CorruptData."""
    if crc32(data, crc32(key)) != _RESIDUE:
        raise CorruptData(f"the value under {key!r} fails its checksum")
    return bytes(data[:-_CHECKSUM_BYTES])


def peek_value(data: bytes | memoryview, size: int) -> bytes:
    """Return the first `size` bytes of the value without verifying it."""
    return bytes(data[: min(size, len(data) - _CHECKSUM_BYTES)])
