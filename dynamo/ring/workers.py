"""Divides each node's replicas among its workers (design/membership.md#workers).

    the ring of nodes      n2     n1     n3
    the ring of workers    n2+1   n1     n3+1   │   n2 n1+1 n3

Invariant: each partition lists one worker of every node that holds data before any second worker.
So no N includes two workers of one node, and a node's number of workers never affects which nodes
own a partition. A node's workers hold equally many replicas, within one, and as few as possible
change their worker.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from dynamo.model.types import NodeId
from dynamo.model.workers import group_by_node, index_of, name_worker, node_of, one_per_node
from dynamo.ring.ring import Member, Ring


def split_node(node: Member, workers: int) -> list[Member]:
    """Return the members that a node consists of. They share its weight."""
    weight = node.weight / workers
    return [
        Member(name_worker(node.node, at), node.host, node.zone, weight) for at in range(workers)
    ]


def count_workers(members: Iterable[Member]) -> Counter[NodeId]:
    """Return each node's number of workers."""
    return Counter(node_of(member.node) for member in members)


def merge_workers(members: Sequence[Member]) -> list[Member]:
    """Return one member for each node, with the node's whole weight."""
    counts = count_workers(members)

    def merge(first: Member) -> Member:
        count = counts[first.node]
        # Rounded, because dividing and multiplying may not give the weight that was set.
        return first if count == 1 else first._replace(weight=float(f"{first.weight * count:.12g}"))

    return [merge(member) for member in members if member.node in counts]


def merge_ring(ring: Ring) -> Ring:
    """Return the ring of nodes that underlies a ring."""
    nodes = merge_workers(ring.members)
    if len(nodes) == len(ring.members):
        return ring
    node_by_worker = {member.node: node_of(member.node) for member in ring.members}
    owners = tuple(tuple(dict.fromkeys(map(node_by_worker.__getitem__, at))) for at in ring.owners)
    regions = tuple(at._replace(members=tuple(group_by_node(at.members))) for at in ring.regions)
    return Ring(ring.epoch, ring.partitions, tuple(nodes), owners, ring.n_max, regions)


def split_ring(nodes: Ring, members: Sequence[Member], previous: Ring | None) -> Ring:
    """Divide a ring of nodes among `members`, their workers, moving little from `previous`."""
    counts, n = count_workers(members), min(nodes.n_max, nodes.holders)
    # Dealing in this order gives each worker as many first places as the others. It also gives the
    # same partitions to the same workers of different nodes, so their messages are coalesced.
    ranked = sorted(range(nodes.partitions), key=lambda partition: nodes.owners[partition][:n])
    ranks = {partition: rank for rank, partition in enumerate(ranked)}
    owned: dict[NodeId, list[int]] = {node: [] for node in counts}
    for place in range(n):
        for partition in ranked:
            owned[nodes.owners[partition][place]].append(partition)
    held = _find_held(previous)
    chosen = {
        node: _divide(owned[node], count, held.get(node, {}), ranks)
        for node, count in counts.items()
    }
    names = {node: [name_worker(node, at) for at in range(count)] for node, count in counts.items()}

    def list_workers(partition: int, order: Sequence[NodeId]) -> list[NodeId]:
        firsts, others = [], list[NodeId]()
        for node in order:
            workers = names[node]
            at = chosen[node].get(partition, ranks[partition] % len(workers))
            firsts.append(workers[at])
            others += workers[at + 1 :] + workers[:at]
        return firsts + others

    holders = nodes.holders
    owners = tuple(
        (*list_workers(partition, order[:holders]), *list_workers(partition, order[holders:]))
        for partition, order in enumerate(nodes.owners)
    )
    return Ring(nodes.epoch, nodes.partitions, tuple(sorted(members)), owners, nodes.n_max)


def spread_fallbacks(
    order: Sequence[NodeId], owners: Iterable[NodeId], me: NodeId
) -> tuple[NodeId, ...]:
    """Keep one fallback of each node that has no owner, so that W copies are on W nodes.

    `me` stands for its own node, because a coordinator that is no owner stores a hint itself.
    """
    taken, mine = set(map(node_of, owners)), node_of(me)
    spread = [each for each in one_per_node(order) if node_of(each) not in taken]
    return tuple(me if node_of(each) == mine and me in order else each for each in spread)


def _find_held(ring: Ring | None) -> dict[NodeId, dict[int, int]]:
    """Return, for each node and each of its partitions, the number of the worker that has it."""
    held: dict[NodeId, dict[int, int]] = {}
    if ring is not None:
        n = min(ring.n_max, ring.holders)
        for partition, owners in enumerate(ring.owners):
            for owner in owners[:n]:
                held.setdefault(node_of(owner), {})[partition] = index_of(owner)
    return held


def _divide(
    partitions: Sequence[int], count: int, held: Mapping[int, int], ranks: Mapping[int, int]
) -> dict[int, int]:
    """Return a worker for each of a node's partitions."""
    kept: list[list[int]] = [[] for _ in range(count)]
    for partition in partitions:
        if held.get(partition, count) < count:
            kept[held[partition]].append(partition)
    share, remainder = divmod(len(partitions), count)
    room = [share] * count
    for worker in sorted(range(count), key=lambda worker: -len(kept[worker]))[:remainder]:
        room[worker] += 1
    chosen: dict[int, int] = {}

    def give(partition: int, worker: int) -> None:
        if room[worker] and partition not in chosen:
            chosen[partition] = worker
            room[worker] -= 1

    for worker, own in enumerate(kept):
        for partition in sorted(own, key=lambda partition: ranks[partition] % count != worker):
            give(partition, worker)
    for partition in partitions:
        give(partition, ranks[partition] % count)
    for partition in partitions:
        if partition not in chosen:
            give(partition, room.index(max(room)))
    return chosen
