"""What both sides of a pass compute: hashes, pages of one tree's rows, and record headers."""

import struct
from collections.abc import Iterable
from itertools import compress

import mmh3

from dynamo.errors import CorruptData
from dynamo.merkle.tree import FANOUT, LEAVES, ROOT, HashTree, first_child, leaf_of
from dynamo.messages.passes import BITMAP_BYTES
from dynamo.model.hlc import stamp_ms
from dynamo.model.keys import partition_bounds, table_bounds, table_of_key
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_record
from dynamo.records.fingerprint import fingerprint
from dynamo.records.record import Record
from dynamo.records.restamping import newest_stamp
from dynamo.repair.anti_entropy.trees import MerkleTrees, TreeName
from dynamo.repair.state import PassState

ITEM = struct.Struct(">HQI")
_ROOT = struct.Struct(">HQ")
_BITS = [1 << index for index in range(FANOUT)]


def hash_node(state: PassState, name: TreeName, tree: HashTree, node: int) -> int:
    """Return a node's hash. Roots match only if the GC watermarks do, so that those spread too."""
    if node != ROOT:
        return tree.hash(node)
    return tree.hash(ROOT) ^ state.stable_vectors.floor_of(name)


def summarize(state: PassState, names: Iterable[TreeName]) -> int | None:
    """Return one hash of these trees' roots; None if one is not built."""
    roots: list[bytes] = []
    for name in names:
        if (tree := state.trees.tree(name)) is None:
            return None
        roots.append(_ROOT.pack(name[0], hash_node(state, name, tree, ROOT)))
    return mmh3.mmh3_x64_128_uintdigest(b"".join(sorted(roots)), 0) >> 64


def pack_children(tree: HashTree, node: int) -> bytes:
    """Pack an inner node's nonzero child hashes."""
    hashes = tree.child_hashes(node)
    bitmap, found = sum(compress(_BITS, hashes)), [*filter(None, hashes)]
    return bitmap.to_bytes(BITMAP_BYTES, "big") + struct.pack(f">{len(found)}Q", *found)


def find_lacking_children(tree: HashTree, node: int, packed: bytes) -> list[int]:
    """Return the children under which the peer has items, and not the same ones as `tree`."""
    bitmap, first = int.from_bytes(packed[:BITMAP_BYTES], "big"), first_child(node)
    indexes, mine = [at for at, bit in enumerate(_BITS) if bitmap & bit], tree.child_hashes(node)
    hashes = struct.unpack_from(f">{len(indexes)}Q", packed, BITMAP_BYTES)
    return [first + at for at, hash in zip(indexes, hashes, strict=True) if mine[at] != hash]


def has_more_children(tree: HashTree, node: int, packed: bytes) -> bool:
    """Return whether `tree` has items under a child that is empty at the peer."""
    theirs = int.from_bytes(packed[:BITMAP_BYTES], "big")
    return bool(sum(compress(_BITS, tree.child_hashes(node))) & ~theirs)


def pack_leaves(leaves: Iterable[int]) -> bytes:
    return sum(1 << leaf for leaf in leaves).to_bytes(LEAVES // 8, "little").rstrip(b"\0")


def unpack_leaves(leaves: bytes) -> frozenset[int]:
    used = compress(enumerate(leaves), leaves)
    return frozenset([8 * at + bit for at, byte in used for bit in range(8) if byte >> bit & 1])


def count_leaves(leaves: bytes) -> int:
    return int.from_bytes(leaves, "little").bit_count()


def list_rows(
    trees: MerkleTrees, name: TreeName, leaves: bytes, after: ItemKey, upto: ItemKey
) -> tuple[list[tuple[ItemKey, bytes]], ItemKey]:
    """Return a tree's rows under `leaves` with after < key <= end, and `end`, at most `upto`.

    `end` is sent to another region, so it is never the key of another placement's item.
    """
    partition, numbers = name[0], unpack_leaves(leaves)
    first, until = partition_bounds(partition)
    end = min(upto, until)
    rows, last = trees.scan_leaves(name, numbers, max(after, first), ItemKey(end + b"\0"))
    if last is not None:
        _, table_end = table_bounds(partition, table_of_key(last))
        end = last if trees.covers(name, last) else min(end, table_end)
    return rows, end


def pack_item(key: ItemKey, data: bytes) -> bytes:
    """Describe a local item to the peer."""
    try:
        written_s = stamp_ms(newest_stamp(decode_record(data))) // 1000
    except CorruptData:
        written_s = 0
    return ITEM.pack(leaf_of(key), fingerprint(key, data), min(written_s, 0xFFFFFFFF))


def strip_payloads(record: Record) -> Record:
    """Return a record's header, which shows whether another record supersedes it."""
    values = (each._replace(payload=each.payload and b"") for each in record.values)
    return record._replace(values=tuple(values))
