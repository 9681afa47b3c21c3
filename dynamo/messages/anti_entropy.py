"""What owners of a partition say while they compare it (dynamo.repair.anti_entropy.service).

CompareNodes ─▶ NodesDiffer     from the roots of their trees down to the leaves that differ
ListItems ────▶ ListItemsResponse        what lies below these leaves
ReadItems ────▶ ReplicaPage     the records of those items that differ
StableVectorRequest ─────▶ StableVectorResponse         what both have taken in for good (dynamo.repair.gc.stable_vectors)
GcSafetyRequest ──────▶ GcSafetyResponse          what is left where no owner looks (dynamo.repair.gc.safety_check)
AntiEntropyRequest ──▶ StatusResponse        a client asks for all this at once
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.merkle.tree import CHILDREN_BYTES, LEAVES, NODES
from dynamo.messages.registry import declare
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import Actor, ItemKey, PartitionId

NODES_AT_ONCE_MAX = 256
"""Nodes of trees in one message. Raising it: fewer messages between equal replicas, longer pauses
of their event loops; lowering it: the reverse."""
KEYS_AT_ONCE_MAX = 256
"""Records asked for in one message; what does not fit in one page is asked for again."""

CLAIMS_AT_ONCE_MAX = 64
"""Partitions in one message about what was taken in."""
PLACES_AT_ONCE_MAX = 256
"""The same about what is left; looking for it takes a few reads of the store for each."""

TreeNode: TypeAlias = tuple[PartitionId, int, int, int]
"""Partition, N, number of the node in their tree (dynamo.merkle.tree), its hash."""
Children: TypeAlias = tuple[PartitionId, int, int, bytes]
"""Partition, N, number of the node, the hashes of its children; none for a leaf, and none for a
root whose tree is not known here, or where only the floors differ."""
Floor: TypeAlias = tuple[PartitionId, int, int]
"""Partition, N, the stamp of the newest operation that went there with a removed tombstone."""
Claim: TypeAlias = tuple[PartitionId, int, int, dict[Actor, int], dict[Actor, int]]
"""Partition, N, the root of their tree (0: not known, or not equal), writer -> counter up to which
all dots were taken in there, the same as far as it is durable."""

AskedPlace: TypeAlias = tuple[int, int, tuple[Actor, ...]]
"""Partition, N, writers of whom who asks wants to hear."""
LeftPlace: TypeAlias = tuple[int, int, dict[Actor, int]]
"""Partition, N, writer -> counter up to which its dots are with owners, or nowhere."""


def _names_node(node: object) -> bool:
    """Whether these are four parts of which the first three name a node."""
    return (
        type(node) is tuple
        and len(node) == 4
        and tuple(map(type, node[:3])) == (int, int, int)
        and 0 <= node[0] < 1 << 16
        and 0 <= node[2] < NODES
    )


def are_floors(floors: tuple[Any, ...]) -> bool:
    """Whether these are floors, and no more than there are trees in one message."""
    return len(floors) <= NODES_AT_ONCE_MAX and all(
        type(floor) is tuple
        and tuple(map(type, floor)) == (int, int, int)
        and 0 <= floor[0] < 1 << 16
        and 0 <= floor[2] < 1 << 64
        for floor in floors
    )


def _holds_nodes(raw: tuple[Any, ...]) -> bool:
    few = len(raw[2]) <= NODES_AT_ONCE_MAX and are_floors(raw[3])
    return few and all(
        _names_node(node) and type(node[3]) is int and 0 <= node[3] < 1 << 64 for node in raw[2]
    )


def _holds_children(raw: tuple[Any, ...]) -> bool:
    few = len(raw[3]) <= NODES_AT_ONCE_MAX and are_floors(raw[4])
    return few and all(
        _names_node(node) and type(node[3]) is bytes and len(node[3]) in (0, CHILDREN_BYTES)
        for node in raw[3]
    )


def _holds_leaves(raw: tuple[Any, ...]) -> bool:
    return 0 <= raw[2] < 1 << 16 and len(raw[4]) % 2 == 0 and len(raw[4]) <= 2 * LEAVES


def _holds_hashes(raw: tuple[Any, ...]) -> bool:
    return all(
        type(item) is tuple
        and tuple(map(type, item)) == (bytes, int)
        and len(item[0]) >= ITEM_KEY_BYTES_MIN
        for item in raw[2]
    ) and _counts(raw[4])


def _holds_keys(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= KEYS_AT_ONCE_MAX and all(
        type(key) is bytes and len(key) >= ITEM_KEY_BYTES_MIN for key in raw[2]
    )


def _holds_claims(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) <= CLAIMS_AT_ONCE_MAX and all(
        type(claim) is tuple
        and tuple(map(type, claim)) == (int, int, int, dict, dict)
        and 0 <= claim[0] < 1 << 16
        and 0 <= claim[2] < 1 << 64
        and _counts(claim[3])
        and _counts(claim[4])
        for claim in raw[2]
    )


def _asks_places(raw: tuple[Any, ...]) -> bool:
    return _names_places(raw[3], tuple) and all(
        type(writer) is str for place in raw[3] for writer in place[2]
    )


def _holds_places(raw: tuple[Any, ...]) -> bool:
    return _names_places(raw[2], dict) and all(_counts(place[2]) for place in raw[2])


def _names_places(places: tuple[Any, ...], third: type) -> bool:
    return len(places) <= PLACES_AT_ONCE_MAX and all(
        type(place) is tuple
        and tuple(map(type, place)) == (int, int, third)
        and 0 <= place[0] < 1 << 16
        for place in places
    )


def _counts(taken: dict[Any, Any]) -> bool:
    return all(
        type(actor) is str and type(counter) is int and 0 <= counter < 1 << 63
        for actor, counter in taken.items()
    )


class CompareNodes(NamedTuple):
    """My hashes of these nodes of our trees: where do yours differ? No nodes: I am done. `floors`:
    those of the roots in it, where there are any."""

    kind: int
    id: int
    nodes: tuple[TreeNode, ...]
    floors: tuple[Floor, ...] = ()


COMPARE_NODES = declare(CompareNodes, 23, check=_holds_nodes)


class NodesDiffer(NamedTuple):
    """Those of the nodes whose hash is another here. `busy`: I was comparing with somebody else
    and did not look; ask again later."""

    kind: int
    id: int
    busy: bool
    nodes: tuple[Children, ...]
    floors: tuple[Floor, ...] = ()


NODES_DIFFER = declare(NodesDiffer, 47, check=_holds_children)


class ListItems(NamedTuple):
    """Your items below these leaves (two bytes each) of the tree of a partition and an N, with
    after < key <= upto; one page."""

    kind: int
    id: int
    partition: PartitionId
    n: int
    leaves: bytes
    after: ItemKey
    upto: ItemKey


LIST_ITEMS = declare(ListItems, 24, check=_holds_leaves)


class ListItemsResponse(NamedTuple):
    """Keys in order with the hashes of their items, complete up to and with `upto`; `taken`: what
    was taken in here for good, so that a tombstone which is missing was removed."""

    kind: int
    id: int
    items: tuple[tuple[ItemKey, int], ...]
    upto: ItemKey
    taken: dict[Actor, int]


LIST_ITEMS_RESPONSE = declare(ListItemsResponse, 48, check=_holds_hashes)


class ReadItems(NamedTuple):
    """Your records of these items, in this order, as far as a page goes."""

    kind: int
    id: int
    keys: tuple[ItemKey, ...]


READ_ITEMS = declare(ReadItems, 25, check=_holds_keys)


class StableVectorRequest(NamedTuple):
    """My roots, and what I have taken in; a writer that I want to hear of with 0."""

    kind: int
    id: int
    claims: tuple[Claim, ...]


STABLE_VECTOR_REQUEST = declare(StableVectorRequest, 61, check=_holds_claims)


class StableVectorResponse(NamedTuple):
    """What I have taken in; with your root where mine is the same."""

    kind: int
    id: int
    claims: tuple[Claim, ...]


STABLE_VECTOR_RESPONSE = declare(StableVectorResponse, 62, check=_holds_claims)


class GcSafetyRequest(NamedTuple):
    """By the ring of this epoch: what of these is left with you where no owner looks?"""

    kind: int
    id: int
    epoch: int
    places: tuple[AskedPlace, ...]


GC_SAFETY_REQUEST = declare(GcSafetyRequest, 63, check=_asks_places)


class GcSafetyResponse(NamedTuple):
    """Nothing, of these."""

    kind: int
    id: int
    places: tuple[LeftPlace, ...]


GC_SAFETY_RESPONSE = declare(GcSafetyResponse, 64, check=_holds_places)


class AntiEntropyRequest(NamedTuple):
    """Compare yourself with all co-owners now. The answer tells how far that got, whenever one
    asks for the status."""

    kind: int
    id: int


ANTI_ENTROPY_REQUEST = declare(AntiEntropyRequest, 49, from_clients=True)
