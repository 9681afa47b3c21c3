"""Binary deltas of large records, for replicas that hold the previous version.

    patch = digest (8 bytes) + msgpack [format, pieces]
    piece = new bytes, or (offset, length) to copy from the previous record

A change adds about 60 bytes to a document that may have tens of kilobytes. Replicas store the
coordinator's bytes verbatim, so common runs are found without decoding. Digests protect both the
patch and its result.
"""

from typing import TypeAlias

import mmh3
import msgpack

from dynamo.errors import CorruptData
from dynamo.records.codec import DIGEST_BYTES, has_valid_digest

PATCH_FORMAT = 64
"""Distinct from all record formats, which occupy the same position."""
PATCHED_BYTES_MIN = 1 << 10
"""Smaller records are sent in full."""
ANCHOR_BYTES = 32
"""The length of a search probe; longer than the id in every entry, so matches are unique."""
SEARCH_DEPTH = 3
"""The recursion depth of the search: 3 finds up to seven runs."""

Piece: TypeAlias = bytes | tuple[int, int]

_pack = msgpack.Packer(autoreset=True).pack
_HEAD: bytes = _pack((PATCH_FORMAT, ()))[:2]


def make_patch(before: bytes, record: bytes) -> bytes:
    """Return a patch from `before` to `record`, or b"" if it would save less than half."""
    if len(record) < PATCHED_BYTES_MIN:
        return b""
    patch = encode_patch(_diff(before, 0, record, SEARCH_DEPTH))
    return patch if len(patch) * 2 < len(record) else b""


def encode_patch(pieces: list[Piece]) -> bytes:
    body: bytes = _pack((PATCH_FORMAT, pieces))
    digest: bytes = mmh3.mmh3_x64_128_digest(body)[:DIGEST_BYTES]
    return digest + body


def is_patch(data: bytes) -> bool:
    return data[DIGEST_BYTES : DIGEST_BYTES + 2] == _HEAD


def apply_patch(before: bytes, patch: bytes) -> bytes:
    """Apply a patch and verify the result. Raises CorruptData."""
    try:
        _, pieces = msgpack.unpackb(memoryview(patch)[DIGEST_BYTES:], use_list=False)
        parts = [
            piece if type(piece) is bytes else before[piece[0] : piece[0] + piece[1]]
            for piece in pieces
        ]
        record = b"".join(parts)
    except Exception as error:
        raise CorruptData(f"cannot decode a record patch: {error}") from error
    if not has_valid_digest(record):
        raise CorruptData("the patched record fails its checksum")
    return record


def _diff(before: bytes, offset: int, record: bytes, depth: int) -> list[Piece]:
    """Find a long common run and recurse on both sides. `offset` locates `before` in its record."""
    source, target, length = _find_common_run(before, record) if depth else (0, 0, 0)
    if not length:
        return [record] if record else []
    return [
        *_diff(before[:source], offset, record[:target], depth - 1),
        (offset + source, length),
        *_diff(
            before[source + length :],
            offset + source + length,
            record[target + length :],
            depth - 1,
        ),
    ]


def _find_common_run(one: bytes, other: bytes) -> tuple[int, int, int]:
    """Return (offset in one, offset in other, length) of a long common run; length 0 if none."""
    best = (0, 0, 0)
    for eighth in (0, 2, 4, 6, 8):
        source = max(0, (len(one) - ANCHOR_BYTES) * eighth // 8)
        target = other.find(one[source : source + ANCHOR_BYTES])
        if target >= 0 and len(one) >= ANCHOR_BYTES:
            before = _common_suffix_length(one[:source], other[:target])
            after = _common_suffix_length(one[source:][::-1], other[target:][::-1])
            if before + after > best[2]:
                best = (source - before, target - before, before + after)
    return best


def _common_suffix_length(one: bytes, other: bytes) -> int:
    low, high = 0, min(len(one), len(other))
    while low < high:
        middle = (low + high + 1) // 2
        if one[len(one) - middle :] == other[len(other) - middle :]:
            low = middle
        else:
            high = middle - 1
    return low
