"""What has changed in a large record, for a replica that holds the one before.

    patch  = digest (8 bytes) + msgpack [format, pieces]
    pieces   bytes that are new, or (first, length) of what is taken from the record before

A document of a thousand entries has tens of kilobytes, and a change adds some sixty bytes to it and
alters a few at its beginning. Replicas hold the very bytes that coordinators made, so what one of
them has in common with the next is found by comparing bytes, without a look inside. A patch is
checked as records are, and so is what comes of it: a record whose own digest fits.
"""

from typing import TypeAlias

import mmh3
import msgpack

from dynamo.errors import CorruptData
from dynamo.records.codec import DIGEST_BYTES, verified

PATCH_FORMAT = 64
"""Where a record has its own, which are small numbers."""
PATCHED_BYTES_MIN = 1 << 10
"""Smaller records travel whole."""
ANCHOR_BYTES = 32
"""Longer than an operation's id, which stands in every entry: found once or nowhere."""
RUNS_DEEP = 3
"""How often what is left on either side of a run is looked through again: up to seven runs."""

Piece: TypeAlias = bytes | tuple[int, int]

_pack = msgpack.Packer(autoreset=True).pack
_HEAD: bytes = _pack((PATCH_FORMAT, ()))[:2]


def patch_of(before: bytes, record: bytes) -> bytes:
    """The patch that makes `record` of the one before; empty if it would save less than half."""
    if len(record) < PATCHED_BYTES_MIN:
        return b""
    patch = encode_patch(_pieces(before, 0, record, RUNS_DEEP))
    return patch if len(patch) * 2 < len(record) else b""


def encode_patch(pieces: list[Piece]) -> bytes:
    """The patch of these pieces."""
    body: bytes = _pack((PATCH_FORMAT, pieces))
    digest: bytes = mmh3.mmh3_x64_128_digest(body)[:DIGEST_BYTES]
    return digest + body


def is_patch(data: bytes) -> bool:
    """Whether these bytes are a patch and no record."""
    return data[DIGEST_BYTES : DIGEST_BYTES + 2] == _HEAD


def patched(before: bytes, patch: bytes) -> bytes:
    """The record that the patch makes of the one before. Raises CorruptData."""
    try:
        _, pieces = msgpack.unpackb(memoryview(patch)[DIGEST_BYTES:], use_list=False)
        parts = [
            piece if type(piece) is bytes else before[piece[0] : piece[0] + piece[1]]
            for piece in pieces
        ]
        record = b"".join(parts)
    except Exception as error:
        raise CorruptData(f"no patch of a record: {error}") from error
    if not verified(record):
        raise CorruptData("a patch makes no record of the one before")
    return record


def _pieces(before: bytes, offset: int, record: bytes, depth: int) -> list[Piece]:
    """The longest run that both have, and the same of what is before and behind it. `offset`: of
    these bytes in the whole record before."""
    here, there, length = _run(before, record) if depth else (0, 0, 0)
    if not length:
        return [record] if record else []
    return [
        *_pieces(before[:here], offset, record[:there], depth - 1),
        (offset + here, length),
        *_pieces(
            before[here + length :], offset + here + length, record[there + length :], depth - 1
        ),
    ]


def _run(one: bytes, other: bytes) -> tuple[int, int, int]:
    """(where in one, where in the other, length) of a long run that both have; length 0 if none
    is found."""
    best = (0, 0, 0)
    for eighth in (0, 2, 4, 6, 8):
        here = max(0, (len(one) - ANCHOR_BYTES) * eighth // 8)
        there = other.find(one[here : here + ANCHOR_BYTES])
        if there >= 0 and len(one) >= ANCHOR_BYTES:
            before = _alike_at_end(one[:here], other[:there])
            after = _alike_at_end(one[here:][::-1], other[there:][::-1])
            if before + after > best[2]:
                best = (here - before, there - before, before + after)
    return best


def _alike_at_end(one: bytes, other: bytes) -> int:
    """How many of the last bytes are the same."""
    low, high = 0, min(len(one), len(other))
    while low < high:
        middle = (low + high + 1) // 2
        if one[len(one) - middle :] == other[len(other) - middle :]:
            low = middle
        else:
            high = middle - 1
    return low
