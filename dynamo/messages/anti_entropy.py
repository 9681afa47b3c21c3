"""Messages for anti-entropy and tombstone GC (dynamo.repair).

CompareNodes ────────▶ NodesDiffer            descend the Merkle trees to differing leaves
ReadSketch ──────────▶ TreeSketch             compute the keys of a few items that differ
ListItems ───────────▶ ListItemsResponse      list the items under those leaves
ReadItems ───────────▶ ReplicaPage            fetch the records that differ
StableVectorRequest ─▶ StableVectorResponse   exchange stable version vectors
GcSafetyRequest ─────▶ GcSafetyResponse       check for copies outside the owners
TombstonesCollected                           remove the same tombstones on every owner
AntiEntropyRequest ──▶ StatusResponse         a client triggers a round

CompareNodes, ListItems and ReadItems are exchanged only with releases before 0.6.0.
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.merkle.sketch import KEY_BYTES_MAX, SUMS
from dynamo.merkle.tree import CHILDREN_BYTES, LEAVES, NODES
from dynamo.messages.floors import NODES_AT_ONCE_MAX, Floor, are_floors
from dynamo.messages.permissions import CLUSTER_ADMIN
from dynamo.messages.registry import declare
from dynamo.messages.validation import (
    are_keyed_rows,
    are_keys,
)
from dynamo.model.types import Actor, ItemKey, PartitionId

KEYS_AT_ONCE_MAX = 256
"""Keys per ReadItems. Records that do not fit in one page are requested again."""

CLAIMS_AT_ONCE_MAX = 64
"""Partitions per stable vector message."""
PLACES_AT_ONCE_MAX = 256
"""Partitions per GC safety message; each costs a few store reads."""

TreeNode: TypeAlias = tuple[PartitionId, int, int, int]
"""Partition, N, tree node index (dynamo.merkle.tree), hash."""
Children: TypeAlias = tuple[PartitionId, int, int, bytes]
"""Partition, N, tree node index, child hashes. The hashes are empty for a leaf, for an unknown
tree, and when only the GC watermarks differ."""
StableVectorEntry: TypeAlias = tuple[PartitionId, int, int, dict[Actor, int], dict[Actor, int]]
"""Partition, N, root hash (0 if unknown or unequal), the version vector up to which all dots were
received, and the durable part of that vector."""

GcSafetyQuery: TypeAlias = tuple[int, int, tuple[Actor, ...]]
"""Partition, N, the writers to report on."""
GcSafetyEntry: TypeAlias = tuple[int, int, dict[Actor, int]]
"""Partition, N, and per writer the counter up to which no dot exists only outside the owners."""


def _is_tree_node(node: object) -> bool:
    """Check a 4-tuple that starts with partition, N and tree node index."""
    return (
        type(node) is tuple
        and len(node) == 4
        and tuple(map(type, node[:3])) == (int, int, int)
        and 0 <= node[0] < 1 << 16
        and 0 <= node[2] < NODES
    )


def _check_nodes(raw: tuple[Any, ...]) -> bool:
    bounded = len(raw[2]) <= NODES_AT_ONCE_MAX and are_floors(raw[3])
    return bounded and all(
        _is_tree_node(node) and type(node[3]) is int and 0 <= node[3] < 1 << 64 for node in raw[2]
    )


def _check_children(raw: tuple[Any, ...]) -> bool:
    bounded = len(raw[3]) <= NODES_AT_ONCE_MAX and are_floors(raw[4])
    return bounded and all(
        _is_tree_node(node) and type(node[3]) is bytes and len(node[3]) in (0, CHILDREN_BYTES)
        for node in raw[3]
    )


def _check_leaves(raw: tuple[Any, ...]) -> bool:
    return 0 <= raw[2] < 1 << 16 and len(raw[4]) % 2 == 0 and len(raw[4]) <= 2 * LEAVES


def _check_sketch(raw: tuple[Any, ...]) -> bool:
    return (len(raw[2]), len(raw[3])) in ((0, 0), (8 * LEAVES, SUMS)) and all(
        type(each) is bytes and len(each) <= KEY_BYTES_MAX + 1 for each in raw[3]
    )


def _check_hashes(raw: tuple[Any, ...]) -> bool:
    return are_keyed_rows(raw[2], (bytes, int)) and _is_version_vector(raw[4])


def _check_keys(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= KEYS_AT_ONCE_MAX and are_keys(raw[2])


def _check_claims(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= CLAIMS_AT_ONCE_MAX and all(
        type(claim) is tuple
        and tuple(map(type, claim)) == (int, int, int, dict, dict)
        and 0 <= claim[0] < 1 << 16
        and 0 <= claim[2] < 1 << 64
        and _is_version_vector(claim[3])
        and _is_version_vector(claim[4])
        for claim in raw[2]
    )


def _check_gc_request(raw: tuple[Any, ...]) -> bool:
    return _are_partition_entries(raw[3], tuple) and all(
        type(writer) is str for place in raw[3] for writer in place[2]
    )


def _check_gc_response(raw: tuple[Any, ...]) -> bool:
    return _are_partition_entries(raw[2], dict) and all(
        _is_version_vector(place[2]) for place in raw[2]
    )


def _check_collected(raw: tuple[Any, ...]) -> bool:
    is_bounded = are_floors(((raw[1], raw[2], raw[4]),)) and len(raw[5]) <= KEYS_AT_ONCE_MAX
    return is_bounded and _is_version_vector(raw[3]) and are_keyed_rows(raw[5], (bytes, bytes))


def _are_partition_entries(places: tuple[Any, ...], third: type) -> bool:
    return len(places) <= PLACES_AT_ONCE_MAX and all(
        type(place) is tuple
        and tuple(map(type, place)) == (int, int, third)
        and 0 <= place[0] < 1 << 16
        for place in places
    )


def _is_version_vector(taken: dict[Any, Any]) -> bool:
    return all(
        type(actor) is str and type(counter) is int and 0 <= counter < 1 << 63
        for actor, counter in taken.items()
    )


class CompareNodes(NamedTuple):
    """The sender's hashes of some tree nodes, with the GC watermarks of any roots among them.

    An empty `nodes` ends the session.
    """

    kind: int
    id: int
    nodes: tuple[TreeNode, ...]
    floors: tuple[Floor, ...] = ()


COMPARE_NODES = declare(CompareNodes, 23, check=_check_nodes)


class NodesDiffer(NamedTuple):
    """The tree nodes whose hashes differ. `busy`: another session is running; retry later."""

    kind: int
    id: int
    busy: bool
    nodes: tuple[Children, ...]
    floors: tuple[Floor, ...] = ()


NODES_DIFFER = declare(NodesDiffer, 47, check=_check_children)


class ReadSketch(NamedTuple):
    """Request a tree's leaves and sketch. It needs protocol 11."""

    kind: int
    id: int
    partition: PartitionId
    n: int


READ_SKETCH = declare(ReadSketch, 243)


class TreeSketch(NamedTuple):
    """Both as of the same moment, or empty if the responder cannot compare the tree."""

    kind: int
    id: int
    leaves: bytes
    sums: tuple[bytes, ...]


TREE_SKETCH = declare(TreeSketch, 244, check=_check_sketch)


class ListItems(NamedTuple):
    """Request a page of the items with after < key <= upto under `leaves` (two bytes each).

    With an empty `upto`, it requests the recently written ones; older releases then list none.
    """

    kind: int
    id: int
    partition: PartitionId
    n: int
    leaves: bytes
    after: ItemKey
    upto: ItemKey


LIST_ITEMS = declare(ListItems, 24, check=_check_leaves)


class ListItemsResponse(NamedTuple):
    """Keys and item hashes in order, complete through `upto`.

    `taken` is the responder's stable vector: a missing tombstone that it covers was collected.
    """

    kind: int
    id: int
    items: tuple[tuple[ItemKey, int], ...]
    upto: ItemKey
    taken: dict[Actor, int]


LIST_ITEMS_RESPONSE = declare(ListItemsResponse, 48, check=_check_hashes)


class ReadItems(NamedTuple):
    """Request these records in order, as many as fit in a page."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]


READ_ITEMS = declare(ReadItems, 25, check=_check_keys)


class StableVectorRequest(NamedTuple):
    """The sender's root hashes and vectors. A counter of 0 requests that writer's entry."""

    kind: int
    id: int
    claims: tuple[StableVectorEntry, ...]


STABLE_VECTOR_REQUEST = declare(StableVectorRequest, 61, check=_check_claims)


class StableVectorResponse(NamedTuple):
    """The responder's vectors, with the root hash where it matches."""

    kind: int
    id: int
    claims: tuple[StableVectorEntry, ...]


STABLE_VECTOR_RESPONSE = declare(StableVectorResponse, 62, check=_check_claims)


class GcSafetyRequest(NamedTuple):
    """Ask whether a node has hints or former-owner records for these partitions, at `epoch`."""

    kind: int
    id: int
    epoch: int
    places: tuple[GcSafetyQuery, ...]


GC_SAFETY_REQUEST = declare(GcSafetyRequest, 63, check=_check_gc_request)


class GcSafetyResponse(NamedTuple):
    """The requested partitions for which the node has no such copies."""

    kind: int
    id: int
    places: tuple[GcSafetyEntry, ...]


GC_SAFETY_RESPONSE = declare(GcSafetyResponse, 64, check=_check_gc_response)


class TombstonesCollected(NamedTuple):
    """The keys and digests of tombstones that the sender has removed. It needs protocol 13.

    `stable` is the stable vector that covers them, and `floor` the newest stamp in them. It is
    empty if a pass has found the tombstones at an owner that may have lost its vector.
    """

    kind: int
    partition: PartitionId
    n: int
    stable: dict[Actor, int]
    floor: int
    items: tuple[tuple[ItemKey, bytes], ...]


TOMBSTONES_COLLECTED = declare(TombstonesCollected, 430, check=_check_collected)


class AntiEntropyRequest(NamedTuple):
    """Start anti-entropy with all co-owners now. The node's status reports the progress."""

    kind: int
    id: int


ANTI_ENTROPY_REQUEST = declare(AntiEntropyRequest, 49, from_clients=True, permission=CLUSTER_ADMIN)
