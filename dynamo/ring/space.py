"""Estimates the disk space that a change of the ring or of a table needs.

A node deletes what it gives away only after the change, so it needs room for all that it takes.
The estimate assumes that a table's partitions are equally large.

See design/membership.md#availability-during-a-change.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import NamedTuple

from dynamo.model.placements import Placement
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo.ring.ring import Ring

HEADROOM_SHARE = 0.1
"""The part of a node's capacity that copying leaves to clients' writes. Raising it gives more time
to react to a paused copy; lowering it lets fuller disks take part in a change."""
HEADROOM_BYTES = range(2 << 20, 10 << 30)
REPAIR_RESERVE_SHARE = 3 / 8
"""The least part of the disk reserve that the copies may use which tombstone GC waits for."""
OVERHEAD_FACTOR = 2.0
"""Stored bytes beyond this multiple of the counted ones do not move, such as hints and metadata."""


def compute_headroom_bytes(capacity_bytes: int) -> int:
    """Return the space that copying must leave on a node that is full at `capacity_bytes`."""
    share_bytes = int(capacity_bytes * HEADROOM_SHARE)
    return min(max(share_bytes, HEADROOM_BYTES.start), HEADROOM_BYTES.stop)


class Disk(NamedTuple):
    """What a member stores, and how much more it can store before it refuses writes."""

    data_bytes: int
    room_bytes: int
    reserve_bytes: int = 0

    @property
    def capacity_bytes(self) -> int:
        return self.data_bytes + self.room_bytes

    @property
    def copy_room_bytes(self) -> int:
        return max(0, self.room_bytes - compute_headroom_bytes(self.capacity_bytes))


class TableMove(NamedTuple):
    """How many partitions of one table each member holds, takes and gives."""

    holds: Counter[NodeId]
    takes: Counter[NodeId]
    gives: Counter[NodeId]


def count_moves(old: Ring, n: Placement, new: Ring, n_after: Placement) -> TableMove:
    """Compare a table's owners before and after a change."""
    lists = old.list_primaries(n)
    move = TableMove(Counter(chain.from_iterable(lists)), Counter(), Counter())
    pairs = Counter(zip(lists, new.list_primaries(n_after), strict=True))
    for (before, after), count in pairs.items():
        if before != after:
            move.takes.update({node: count for node in after if node not in before})
            move.gives.update({node: count for node in before if node not in after})
    return move


def is_relieved(member: NodeId, moves: Iterable[TableMove]) -> bool:
    """Return whether a change frees space on a member, or takes none. It needs no headroom then."""
    counts = [(move.takes[member], move.gives[member]) for move in moves]
    if any(takes > gives for takes, gives in counts):
        return False
    return any(takes < gives for takes, gives in counts) or not any(takes for takes, _ in counts)


class NodeSpace(NamedTuple):
    """The effect of a change on one node, with all its workers."""

    disk: Disk | None
    """None if the node did not report it."""
    takes_bytes_least: int
    takes_bytes: int
    """The two differ while some tables' sizes are unknown."""
    gives_bytes: int
    holds_bytes: int
    is_relieved: bool
    replaces_dead: bool = False
    """Such a node may use its headroom and part of its reserve, because tombstone GC waits."""

    @property
    def copy_room_bytes(self) -> int:
        assert self.disk is not None, "the node did not report its disk"
        if self.replaces_dead:
            return self.disk.room_bytes + int(self.disk.reserve_bytes * REPAIR_RESERVE_SHARE)
        return self.disk.copy_room_bytes

    def lacks_room(self, size_bytes: int) -> bool:
        """Return whether the node is known to be unable to copy that much."""
        disk = self.disk
        return disk is not None and not self.is_relieved and size_bytes >= self.copy_room_bytes


def estimate_space(
    moves: Mapping[str, TableMove], disks: Mapping[NodeId, Disk], counted: Mapping[str, float]
) -> dict[NodeId, NodeSpace]:
    """Return the effect on each node. `counted` has the bytes per partition of some tables.

    The members' stored bytes are divided among the tables in that proportion. If some tables are
    not counted, any one of them may hold all the rest.
    """
    holders = {member for move in moves.values() for member in move.holds}
    stored_bytes = sum(disk.data_bytes for member, disk in disks.items() if member in holders)
    replicas = {name: sum(move.holds[at] for at in disks) for name, move in moves.items()}
    uncounted = [name for name in moves if name not in counted and replicas[name]]
    counted_bytes = sum(counted.get(name, 0.0) * replicas[name] for name in moves)
    scale = min(stored_bytes / max(counted_bytes, 1.0), 1.0 if uncounted else OVERHEAD_FACTOR)
    rest_bytes = stored_bytes - counted_bytes * scale

    def bound_bytes(partitions: Mapping[str, int]) -> tuple[int, int]:
        known = scale * sum(counted.get(name, 0.0) * count for name, count in partitions.items())
        rests = [rest_bytes * partitions[name] / replicas[name] for name in uncounted] or [0.0]
        return round(known + min(rests)), round(known + max(rests))

    nodes: dict[NodeId, list[NodeId]] = {}
    for member in sorted(holders.union(*(move.takes for move in moves.values()))):
        nodes.setdefault(node_of(member), []).append(member)
    silent = holders.difference(disks)
    removes_dead = any(
        all(move.gives[at] == move.holds[at] for move in moves.values()) for at in silent
    )
    spaces = {}
    for node, workers in nodes.items():
        takes = {name: sum(move.takes[at] for at in workers) for name, move in moves.items()}
        holds = {name: sum(move.holds[at] for at in workers) for name, move in moves.items()}
        gives = {name: sum(move.gives[at] for at in workers) for name, move in moves.items()}
        disk = _merge_disks([disks[at] for at in workers if at in disks])
        if disk is not None and holders.isdisjoint(workers):  # it has begun to copy, or is empty
            disk = Disk(0, disk.capacity_bytes, disk.reserve_bytes)
        relieved = all(is_relieved(at, moves.values()) for at in workers)
        spaces[node] = NodeSpace(
            disk,
            *bound_bytes(takes),
            bound_bytes(gives)[0],
            bound_bytes(holds)[0],
            relieved,
            replaces_dead=removes_dead and holders.isdisjoint(workers),
        )
    return spaces


def _merge_disks(workers: list[Disk]) -> Disk | None:
    """The workers of a node share its free space."""
    if not workers:
        return None
    fullest = min(workers, key=lambda each: each.room_bytes)
    return fullest._replace(data_bytes=sum(each.data_bytes for each in workers))
