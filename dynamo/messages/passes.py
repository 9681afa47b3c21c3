"""Messages of repair passes (dynamo.repair.passes).

CatchUpQuery ────▶ CatchUpTrees     ask a local co-owner which trees it has yet to pull
ComparePass ─────▶ PassDiffers      descend the Merkle trees to differing leaves
PullItems ───────▶ PulledItems      the records under those leaves that the sender lacks
FetchItems ──────▶ PulledItems      the records of which it got only a header
                 ▶ PassDeclined     instead of any response: try again later

Each request carries the sender's epoch and whether it is fetching a backlog.
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.merkle.tree import CHILDREN_BYTES, LEAVES, NODES
from dynamo.messages.anti_entropy import (
    KEYS_AT_ONCE_MAX,
    TreeNode,
)
from dynamo.messages.floors import NODES_AT_ONCE_MAX, Floor, are_floors
from dynamo.messages.registry import declare
from dynamo.messages.validation import are_all, are_keys, are_records, are_rows
from dynamo.model.types import Actor, ItemKey, NodeId, PartitionId

HASHES, CHILDREN, VECTORS, SUMMARIES = range(4)
"""What a ComparePass asks for: only the nodes that differ; their children too; the roots that
differ and all their seen vectors; or the placements whose combined roots differ."""
BITMAP_BYTES = 4
ITEM_BYTES = 14
"""An item in PullItems: its leaf (2 bytes), its hash (8) and the second of its last write (4)."""

Losses: TypeAlias = dict[PartitionId, int]
"""By partition, a number that rises whenever the responder finds a record corrupt."""
UNAVAILABLE = 1 << 62
"""The losses of a partition that the responder cannot compare now."""


def _are_nodes(nodes: tuple[Any, ...], last: type) -> bool:
    return (
        len(nodes) <= NODES_AT_ONCE_MAX
        and are_rows(nodes, (int, int, int, last))
        and all(0 <= node[0] < 1 << 16 and 0 <= node[2] < NODES for node in nodes)
    )


def _are_counters(counters: dict[Any, Any], key: type) -> bool:
    values = tuple(counters.values())
    is_typed = are_all(tuple(counters), key) and are_all(values, int)
    return is_typed and all(0 <= value < 1 << 63 for value in values)


def _are_children(packed: bytes) -> bool:
    size = BITMAP_BYTES + 8 * int.from_bytes(packed[:BITMAP_BYTES], "big").bit_count()
    return not packed or len(packed) == size <= BITMAP_BYTES + CHILDREN_BYTES


def _check_differs(raw: tuple[Any, ...]) -> bool:
    _, _, losses, nodes, floors, vectors = raw
    return (
        _are_counters(losses, int)
        and _are_nodes(nodes, bytes)
        and all(_are_children(node[3]) for node in nodes)
        and are_floors(floors)
        and are_rows(vectors, (int, int, dict))
        and all(_are_counters(each[2], str) for each in vectors)
    )


def _check_pull(raw: tuple[Any, ...]) -> bool:
    return 0 <= raw[4] < 1 << 16 and len(raw[6]) <= LEAVES // 8 and len(raw[9]) % ITEM_BYTES == 0


class CatchUpQuery(NamedTuple):
    """Ask which trees the receiver has yet to pull from `peer` after an interruption."""

    kind: int
    id: int
    epoch: int
    peer: NodeId


CATCH_UP_QUERY = declare(CatchUpQuery, 245)


class CatchUpTrees(NamedTuple):
    """Those trees, and whether the responder has a link with that peer."""

    kind: int
    id: int
    is_linked: bool
    names: tuple[tuple[PartitionId, int], ...]


CATCH_UP_TREES = declare(CatchUpTrees, 246, check=lambda raw: are_rows(raw[3], (int, int)))


class ComparePass(NamedTuple):
    """The sender's hashes of some tree nodes. A root's hash includes the tree's GC watermark."""

    kind: int
    id: int
    epoch: int
    is_fetching: bool
    wanted: int
    nodes: tuple[TreeNode, ...]


COMPARE_PASS = declare(ComparePass, 247, check=lambda raw: _are_nodes(raw[5], int))


class PassDiffers(NamedTuple):
    """The nodes that differ, with the GC watermarks of the roots among them.

    Children are a bitmap followed by the nonzero hashes.
    """

    kind: int
    id: int
    losses: Losses
    nodes: tuple[tuple[PartitionId, int, int, bytes], ...]
    floors: tuple[Floor, ...]
    vectors: tuple[tuple[PartitionId, int, dict[Actor, int]], ...]


PASS_DIFFERS = declare(PassDiffers, 248, check=_check_differs)


class PullItems(NamedTuple):
    """Request the items with after < key <= upto under `leaves` (a bitmap), except those `held`.

    With an empty `upto`, it requests the recently written ones, and the response may omit any.
    """

    kind: int
    id: int
    epoch: int
    is_fetching: bool
    partition: PartitionId
    placement: int
    leaves: bytes
    after: ItemKey
    upto: ItemKey
    held: bytes
    only_headers: bool


PULL_ITEMS = declare(PullItems, 249, check=_check_pull)


class FetchItems(NamedTuple):
    """Request these records of one tree in key order, as many as fit in a page."""

    kind: int
    id: int
    epoch: int
    is_fetching: bool
    partition: PartitionId
    placement: int
    keys: tuple[ItemKey, ...]


FETCH_ITEMS = declare(
    FetchItems, 250, check=lambda raw: 0 < len(raw[6]) <= KEYS_AT_ONCE_MAX and are_keys(raw[6])
)


class PulledItems(NamedTuple):
    """Records, complete through `upto`. `headers` are records with empty payloads."""

    kind: int
    id: int
    losses: Losses
    items: tuple[tuple[ItemKey, bytes], ...]
    headers: tuple[tuple[ItemKey, bytes], ...]
    upto: ItemKey


PULLED_ITEMS = declare(
    PulledItems,
    251,
    check=lambda raw: _are_counters(raw[2], int) and are_records(raw[3]) and are_records(raw[4]),
)


class PassDeclined(NamedTuple):
    """The responder is in another epoch, or is receiving a backlog itself."""

    kind: int
    id: int


PASS_DECLINED = declare(PassDeclined, 252)


class RegisterPass(NamedTuple):
    """Wraps a message of a pass that compares the registers of strong tables."""

    kind: int
    message: tuple[Any, ...]


REGISTER_PASS = declare(RegisterPass, 330)
