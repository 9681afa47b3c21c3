"""Messages for anti-entropy and tombstone GC (dynamo.repair).

ReadSketch ──────────▶ TreeSketch             compute the keys of a few items that differ
StableVectorRequest ─▶ StableVectorResponse   exchange stable version vectors
GcSafetyRequest ─────▶ GcSafetyResponse       check for copies outside the owners
TombstonesCollected                           remove the same tombstones on every owner
AntiEntropyRequest ──▶ StatusResponse         a client triggers a round
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.merkle.sketch import KEY_BYTES_MAX, SUMS
from dynamo.merkle.tree import LEAVES
from dynamo.messages.floors import are_floors
from dynamo.messages.permissions import CLUSTER_ADMIN
from dynamo.messages.registry import declare
from dynamo.messages.validation import (
    are_keyed_rows,
)
from dynamo.model.types import Actor, ItemKey, PartitionId

KEYS_AT_ONCE_MAX = 256
"""Keys per FetchItems. Records that do not fit in one page are requested again."""

CLAIMS_AT_ONCE_MAX = 64
"""Partitions per stable vector message."""
PLACES_AT_ONCE_MAX = 256
"""Partitions per GC safety message; each costs a few store reads."""

TreeNode: TypeAlias = tuple[PartitionId, int, int, int]
"""Partition, N, tree node index (dynamo.merkle.tree), hash."""
StableVectorEntry: TypeAlias = tuple[PartitionId, int, int, dict[Actor, int], dict[Actor, int]]
"""Partition, N, root hash (0 if unknown or unequal), the version vector up to which all dots were
received, and the durable part of that vector."""

GcSafetyQuery: TypeAlias = tuple[int, int, tuple[Actor, ...]]
"""Partition, N, the writers to report on."""
GcSafetyEntry: TypeAlias = tuple[int, int, dict[Actor, int]]
"""Partition, N, and per writer the counter up to which no dot exists only outside the owners."""


def _check_sketch(raw: tuple[Any, ...]) -> bool:
    return (len(raw[2]), len(raw[3])) in ((0, 0), (8 * LEAVES, SUMS)) and all(
        type(each) is bytes and len(each) <= KEY_BYTES_MAX + 1 for each in raw[3]
    )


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


class ReadSketch(NamedTuple):
    """Request a tree's leaves and sketch."""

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
    """The keys and digests of tombstones that the sender has removed.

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
