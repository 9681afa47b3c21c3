"""Choose each partition's replica sets by minimum-cost flow; `placement` lists the goals.

    source ─▶ partition ─▶ zone ─▶ host ─▶ member ─▶ sink

    into a partition      capacity k
    into a zone or host   the bounds of `shares.spread`
    into a member         capacity 1, at a cost if the slot moves
    into the sink         free up to the member's share rounded down, then increasingly costly

One flow picks n members, the next n-1 of those, and so on. Going down cannot fail, whereas sets of
k-1 may have no balanced superset. Bounds are soft: exceeding one costs a higher tier, so the flow
comes as close as it can and the caller reports the rest.
"""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.model.types import NodeId, PartitionId
from dynamo.ring.flow import FlowNetwork
from dynamo.ring.ring import Member, Ring
from dynamo.ring.shares import FailureDomain, fair_shares, slot_bounds, spread

NodeLists = list[list[NodeId]]
"""A list of nodes per partition; earlier nodes win ties."""


def choose_prefixes(
    holders: Sequence[Member], orders: NodeLists, n: int, previous: Ring | None
) -> list[NodeLists]:
    """Return the nested replica sets for k = 1..n, at index k - 1.

    `orders` ranks all data-holding members for each partition and breaks ties.
    """
    targets = [_PrefixTarget.of(holders, len(orders), k) for k in range(1, n + 1)]
    prefixes: list[NodeLists] = []
    candidates = orders
    for k in range(n, 0, -1):
        candidates = _PrefixFlow(targets[:k], candidates, previous).solve()
        prefixes.append(candidates)
    return prefixes[::-1]


class _PrefixTarget(NamedTuple):
    """The spread and balance targets for one prefix length."""

    cluster: FailureDomain
    bounds: dict[NodeId, tuple[int, int]]
    """Every holder's fair share of slots, rounded down and up."""

    @staticmethod
    def of(holders: Sequence[Member], partitions: int, k: int) -> _PrefixTarget:
        cluster = spread(holders, k)
        shares = fair_shares(cluster).items()
        return _PrefixTarget(
            cluster, {node: slot_bounds(share, partitions) for node, share in shares}
        )


class _Costs(NamedTuple):
    """The tiers of cost: one unit of a tier outweighs all that lower tiers can add up to."""

    move: int
    balance: int
    spread: int

    @staticmethod
    def of(slots: int, k: int) -> _Costs:
        # Keeping a slot costs less than k for its place and k for each of k - 1 shorter prefixes;
        # a slot is in one arc of balance, which costs three units at most.
        move = slots * k * k + 1
        balance = (slots + 1) * move
        return _Costs(move, balance, (3 * slots + 1) * balance)


class _PrefixFlow:
    """The flow that chooses k of each partition's candidates."""

    def __init__(
        self, targets: Sequence[_PrefixTarget], candidates: NodeLists, previous: Ring | None
    ) -> None:
        self._targets, self._k, self._previous = targets, len(targets), previous
        self._candidates = candidates
        self._costs = _Costs.of(len(candidates) * self._k, self._k)
        self._net = FlowNetwork()
        self._source, self._sink = self._net.add_node(), self._net.add_node()
        self._entries = {node: self._add_member(node) for node in targets[-1].bounds}
        self._slots: list[dict[NodeId, int]] = []
        for partition in range(len(candidates)):
            self._add_partition(partition)

    def solve(self) -> NodeLists:
        """The chosen sets, in the candidates' order."""
        size = self._net.fill(self._source, self._sink)
        assert size == self._k * len(self._candidates), "a prefix could not be filled"
        return [
            [node for node in nodes if self._net.flow(slots[node])]
            for nodes, slots in zip(self._candidates, self._slots, strict=True)
        ]

    def _add_member(self, node: NodeId) -> list[int]:
        """Add a member's entry nodes: one per previous position, the last also for new slots.

        A member with more than its share of early positions gives those up first, so that a joining
        member can take them without displacing a third.
        """
        entries = [self._net.add_node() for _ in range(self._k)]
        partitions = len(self._candidates)
        for position, target in enumerate(self._targets[:-1]):
            high = target.bounds[node][1]
            self._net.add_arc(entries[position], entries[position + 1], high)
            self._net.add_arc(entries[position], entries[position + 1], partitions - high, self._k)
        low, high = self._targets[-1].bounds[node]
        self._net.add_arc(entries[-1], self._sink, low)
        self._net.add_arc(entries[-1], self._sink, high - low, self._costs.balance)
        self._net.add_arc(entries[-1], self._sink, partitions - high, 3 * self._costs.balance)
        return entries

    def _add_partition(self, partition: int) -> None:
        top = self._net.add_node()
        self._net.add_arc(self._source, top, self._k)
        positions = self._previous_positions(partition)
        self._slots.append({})
        # A single zone constrains nothing, so skip its node.
        cluster = self._targets[-1].cluster
        only = cluster.children[0] if len(cluster.children) == 1 else cluster
        self._add_group(top, only, self._candidates[partition], positions)

    def _add_group(
        self,
        tail: int,
        group: FailureDomain,
        candidates: list[NodeId],
        positions: dict[NodeId, int],
    ) -> None:
        """Add arcs from `tail` to the candidates in `group`, in order of preference.

        If any child has a lower bound, flow above a child's `lo` costs one unit of spread.
        """
        beyond = self._costs.spread if any(child.lo for child in group.children) else 0
        bounded: dict[NodeId, tuple[FailureDomain, list[NodeId]]] = {}
        for child in group.children:
            if not child.lo and len(child.nodes) <= child.hi:  # as is a host with one node
                continue
            inside = [node for node in candidates if node in child.nodes]
            if child.lo > 0 or len(inside) > child.hi:
                bounded.update((node, (child, inside)) for node in inside)
        for node in candidates:
            if node not in group.nodes:
                continue
            if node not in bounded:
                self._add_slot(tail, node, positions, beyond)
            elif bounded[node][1][0] == node:
                child, inside = bounded[node]
                head = self._net.add_node()
                self._net.add_arc(tail, head, child.lo)
                self._net.add_arc(tail, head, child.hi - child.lo, beyond)
                self._add_group(head, child, inside, positions)

    def _add_slot(self, tail: int, node: NodeId, positions: dict[NodeId, int], extra: int) -> None:
        """Add the arc that selects `node`, priced by its previous position."""
        entries = self._entries[node]
        position = positions.get(node)
        if position is None:
            arc = self._net.add_arc(tail, entries[-1], 1, extra + self._costs.move)
        else:
            # Give up late positions first: the new owner can then take any earlier position without
            # a second move.
            arc = self._net.add_arc(tail, entries[position], 1, extra + position)
        self._slots[-1][node] = arc

    def _previous_positions(self, partition: int) -> dict[NodeId, int]:
        """Return each node's index in the previous ring's prefix."""
        if self._previous is None:
            return {}
        k = min(self._k, self._previous.n_max)
        owners = self._previous.preference_list(PartitionId(partition), k)
        return {node: position for position, node in enumerate(owners)}
