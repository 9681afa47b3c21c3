"""Computes the effect of a membership change without applying it (paper, sections 4.8 and 6.2).

Every change is a `Target`: the list of all nodes that the ring should have. The other forms are
edits of the newest list. A change names whole nodes, and applies to all their workers.

The target ring is spread over zones and hosts, is balanced within one slot, and moves the fewest
replicas among such rings. It depends only on the current ring and the list, not on a target that it
replaces. With regions, only those whose nodes differ are planned again.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, TypeAlias, assert_never

from dynamo.config import NODES_MAX
from dynamo.errors import InvalidRequest
from dynamo.model.placements import count_owners
from dynamo.model.types import NodeId, PartitionId
from dynamo.model.workers import WORKERS_MAX, count_nodes, node_of
from dynamo.ring.hosts import Location
from dynamo.ring.placement import Plan, Planner, plan, slots_of
from dynamo.ring.regions import plan_regions
from dynamo.ring.ring import Member, Region, Ring
from dynamo.ring.workers import count_workers, merge_workers, split_node

LABEL_CHARS_MAX = 253
"""The length of a DNS name."""


class Join(NamedTuple):
    """Add a member."""

    member: Member
    region: str = ""
    """It may be omitted unless the ring has several."""
    workers: int = 1


class Leave(NamedTuple):
    """Remove a member, alive or dead."""

    node: NodeId


class Replace(NamedTuple):
    """Give a dead member's partitions to a new member."""

    dead: NodeId
    member: Member
    region: str = ""
    """If given, it must be that of the dead member."""
    workers: int = 0
    """0 means as many as the dead member had."""


class Weight(NamedTuple):
    """Change a member's share of the ring; 0 drains it."""

    node: NodeId
    weight: float


class Hosts(NamedTuple):
    """Change the hosts and zones of members, and spread the replicas accordingly."""

    locations: tuple[Location, ...]


class Workers(NamedTuple):
    """Change the number of workers among which a node divides its replicas."""

    node: NodeId
    workers: int


class RingNode(NamedTuple):
    """A whole node's place in a ring."""

    member: Member
    region: str = ""
    workers: int = 1


class Target(NamedTuple):
    """Make these nodes the members, and no others."""

    nodes: tuple[RingNode, ...]


Edit: TypeAlias = Join | Leave | Replace | Weight | Hosts | Workers
MemberChange: TypeAlias = Edit | Target


class PartitionMove(NamedTuple):
    """A partition whose first n_max owners change, in membership or in order."""

    partition: PartitionId
    before: tuple[NodeId, ...]
    after: tuple[NodeId, ...]

    @property
    def gaining(self) -> tuple[NodeId, ...]:
        """The nodes that must copy the partition."""
        return tuple(node for node in self.after if node not in self.before)

    @property
    def losing(self) -> tuple[NodeId, ...]:
        """The nodes that drop the partition after the change."""
        return tuple(node for node in self.before if node not in self.after)


class ChangePlan(NamedTuple):
    """A membership change and the moves that it causes."""

    change: MemberChange
    before: Ring
    target: Ring
    moves: tuple[PartitionMove, ...]
    """Every partition whose preference list changes."""
    unsatisfied: tuple[str, ...]
    """Placement constraints that could not be met."""

    @property
    def copies(self) -> int:
        """The number of partition replicas that move."""
        return sum(len(move.gaining) for move in self.moves)

    @property
    def summary(self) -> str:
        """Text such as `leave n4`."""
        if not isinstance(self.change, Target):
            return describe_change(self.change)
        is_same = self.before.members == self.target.members
        return "no change" if is_same else describe_difference(self.before, self.target)

    def show(self) -> list[str]:
        """Format the plan for an operator."""
        slots = len(self.before.owners) * min(count_owners(self.before.widest), self.before.holders)
        return [
            f"{self.summary}: {self.copies} of {slots} copies move, "
            f"in {sum(bool(move.gaining) for move in self.moves)} of {self.before.partitions} "
            "partitions",
            *self._format_shares(),
            *(f"not satisfied: {constraint}" for constraint in self.unsatisfied),
        ]

    def _format_shares(self) -> Iterator[str]:
        old, new = (_count_slots(ring) for ring in (self.before, self.target))
        takes = [node_of(node) for move in self.moves for node in move.gaining]
        gives = [node_of(node) for move in self.moves for node in move.losing]
        for node in sorted(old.keys() | new.keys()):
            counts = f"{old.get(node, 0):>6} -> {new.get(node, 0):<6}"
            yield f"  {node:<12}{counts}takes {takes.count(node)}, gives {gives.count(node)}"


def _count_slots(ring: Ring) -> dict[NodeId, int]:
    slots: dict[NodeId, int] = {}
    for member, count in slots_of(ring, ring.widest).items():
        slots[node_of(member)] = slots.get(node_of(member), 0) + count
    return slots


def plan_change(
    change: MemberChange, ring: Ring, target: Ring | None = None, planner: Planner = plan
) -> ChangePlan:
    """Plan a change to the current ring.

    `target` is the target of a change in progress: an edit applies to its members, and moves are
    still computed from `ring`. Raises InvalidRequest for an unknown or duplicate name, an edit
    without effect, too many nodes, or fewer data-holding members than the largest N.
    """
    if isinstance(change, Join | Replace):
        _require_new_name(change.member, ring.members)
    latest = target or ring
    nodes = change.nodes if isinstance(change, Target) else apply_edit(change, latest)
    kept = [each for each in (latest, ring) if sorted(nodes) == sorted(list_nodes(each).values())]
    if kept and not isinstance(change, Hosts):
        return ChangePlan(change, ring, kept[0], moves_between(ring, kept[0]), ())
    check_growth(len(nodes), latest)
    placement = _place(change, nodes, latest.regions, ring, planner, is_changing=target is not None)
    if (placement.ring.members, placement.ring.owners) == (ring.members, ring.owners) and (
        isinstance(change, Hosts)
    ):
        raise InvalidRequest("the members have these hosts already, and their replicas are spread")
    holders = placement.ring.holders
    if not ring.regions and holders < ring.n_max <= ring.holders:
        raise InvalidRequest(
            f"{describe_change(change)} leaves {holders} members that hold data, "
            f"fewer than the {ring.n_max} that a table's N needs; "
            + _describe_shortage_remedy("lower the N", is_changing=target is not None)
        )
    return ChangePlan(
        change, ring, placement.ring, moves_between(ring, placement.ring), placement.unsatisfied
    )


def check_growth(nodes: int, ring: Ring) -> None:
    """Raise InvalidRequest if a ring may not grow to that many nodes."""
    if nodes > max(NODES_MAX, count_nodes(ring.names)):
        raise InvalidRequest(
            f"{nodes} nodes are more than the {NODES_MAX} that a cluster supports; use larger "
            "nodes with several workers"
        )


def list_nodes(ring: Ring) -> dict[NodeId, RingNode]:
    """Return a ring's nodes by name."""
    counts = count_workers(ring.members)
    regions = {node: region.name for region in ring.regions for node in region.members}
    return {
        member.node: RingNode(member, regions.get(member.node, ""), counts[member.node])
        for member in merge_workers(ring.members)
    }


def apply_edit(edit: Edit, ring: Ring) -> tuple[RingNode, ...]:
    """Return a ring's nodes after an edit. Raises InvalidRequest."""
    nodes, members = list_nodes(ring), merge_workers(ring.members)
    match edit:
        case Join(member, region, workers):
            _require_new_name(member, members)
            nodes[member.node] = RingNode(member, choose_region(member.node, region, ring), workers)
        case Leave(name):
            del nodes[_find_member(name, members).node]
        case Replace(dead, member, region, workers):
            old = nodes.pop(_find_member(dead, members).node)
            _require_new_name(member, members)
            if old.region and region not in ("", old.region):
                raise InvalidRequest(
                    f"{dead} is in {old.region}, not {region}; replace it within its region"
                )
            region = choose_region(member.node, region or old.region, ring)
            nodes[member.node] = RingNode(member, region, workers or old.workers)
        case Weight(name, weight):
            member = _find_member(name, members)
            if member.weight == weight:
                raise InvalidRequest(f"{name} has the weight {weight:g} already")
            nodes[name] = nodes[name]._replace(member=member._replace(weight=weight))
        case Hosts(locations):
            for member in _relocate(locations, members):
                nodes[member.node] = nodes[member.node]._replace(member=member)
        case Workers(name, workers):
            if nodes[_find_member(name, members).node].workers == workers:
                raise InvalidRequest(f"the number of workers of {name} is {workers} already")
            nodes[name] = nodes[name]._replace(workers=workers)
    return tuple(nodes.values())


def moves_between(before: Ring, after: Ring) -> tuple[PartitionMove, ...]:
    """Return the partitions whose preference lists differ.

    Order matters, because a table with a smaller N uses only a prefix of the list.
    """
    return tuple(
        PartitionMove(PartitionId(partition), old, new)
        for partition in range(before.partitions)
        if (old := before.preference_list(PartitionId(partition), before.widest))
        != (new := after.preference_list(PartitionId(partition), after.widest))
    )


def describe_change(change: MemberChange) -> str:
    """Return a summary such as `leave n4`."""
    match change:
        case Join(member, region):
            return f"join {_describe_member(member)}" + (f" in {region}" if region else "")
        case Leave(node):
            return f"leave {node}"
        case Replace(dead, member):
            return f"replace {dead} by {_describe_member(member)}"
        case Weight(node, weight):
            return f"weight of {node} = {weight:g}"
        case Hosts(locations):
            return " ".join(["hosts", *map(str, locations)])
        case Workers(node, workers):
            return f"workers of {node} = {workers}"
        case Target():
            return "the list of members"
    assert_never(change)


def describe_difference(ring: Ring, target: Ring) -> str:
    """Summarize the membership changes between two rings."""
    before = {member.node: member for member in merge_workers(ring.members)}
    after = {member.node: member for member in merge_workers(target.members)}
    removed = [node for node in before if node not in after]
    added = [member for node, member in after.items() if node not in before]
    replacements = min(len(removed), len(added))
    changes: list[MemberChange] = [
        *map(Replace, removed[:replacements], added[:replacements], strict=False)
    ]
    changes += map(Leave, removed[replacements:])
    regions = {node: region.name for region in target.regions for node in region.members}
    changes += [Join(member, regions.get(member.node, "")) for member in added[replacements:]]
    changes += [
        Weight(node, member.weight)
        for node, member in after.items()
        if node in before and before[node].weight != member.weight
    ]
    relocated = tuple(
        Location(node, member.host, None if member.zone == before[node].zone else member.zone)
        for node, member in after.items()
        if node in before and (before[node].host, before[node].zone) != (member.host, member.zone)
    )
    if relocated:
        changes.append(Hosts(relocated))
    old, new = count_workers(ring.members), count_workers(target.members)
    changes += [Workers(node, count) for node, count in new.items() if count != old.get(node, 1)]
    return ", ".join(map(describe_change, changes)) or "spread the replicas"


def _place(
    change: MemberChange,
    nodes: Sequence[RingNode],
    regions: Sequence[Region],
    ring: Ring,
    planner: Planner,
    *,
    is_changing: bool,
) -> Plan:
    """Place the replicas on `nodes`, and move as little as possible from `ring`."""
    for member, _, count in nodes:
        if not 1 <= count <= WORKERS_MAX:
            raise InvalidRequest(f"{member.node} must have 1 to {WORKERS_MAX} workers, got {count}")
    members = [worker for node in nodes for worker in split_node(node.member, node.workers)]
    if not regions:
        return planner(members, ring.partitions, ring.n_max, ring)
    filled = []
    for region in regions:
        inside = [node.member for node in nodes if node.region == region.name]
        holders = sum(member.weight > 0 for member in inside)
        _require_holders(change, region, holders, is_changing=is_changing)
        names = {member.node for member in inside}
        workers = tuple(member.node for member in members if node_of(member.node) in names)
        filled.append(region._replace(members=workers))
    return plan_regions(members, filled, ring.partitions, ring, planner)


def choose_region(node: str, named: str, ring: Ring) -> str:
    """Return the region of a new node; empty if the ring has none. Raises InvalidRequest."""
    regions = [region.name for region in ring.regions]
    if named and not regions:
        raise InvalidRequest(
            f"{node} names the region {named}, but the cluster has no regions; run "
            "`dynamo region init` first"
        )
    if named and named not in regions:
        raise InvalidRequest(
            f"unknown region {named}; choose from {', '.join(regions)}, or add it with "
            "`dynamo region add`"
        )
    if not named and len(regions) > 1:
        raise InvalidRequest(
            f"{node} needs a region; choose from {', '.join(regions)}, with --region or in its "
            "cluster.yml"
        )
    return named or next(iter(regions), "")


def check_labels(node: str, host: str, zone: str) -> None:
    """Raise InvalidRequest unless the ring can store this host and zone."""
    for label in (host, zone):
        if not host or len(label) > LABEL_CHARS_MAX or not label.isprintable():
            raise InvalidRequest(
                f"the host of {node} must be 1 to {LABEL_CHARS_MAX} printable characters, and "
                f"its zone no longer; got {label!r:.300}"
            )


def _describe_shortage_remedy(alteration: str, *, is_changing: bool) -> str:
    if is_changing:  # Neither a join nor an alteration would be accepted.
        return "keep or replace a node instead (`dynamo doctor` says how)"
    return f"add a node first, or {alteration} of those tables with `dynamo table alter`"


def _require_holders(
    change: MemberChange, region: Region, holders: int, *, is_changing: bool
) -> None:
    if holders < region.n_max:
        raise InvalidRequest(
            f"{describe_change(change)} leaves {holders} members of {region.name} that hold data, "
            f"fewer than the {region.n_max} replicas that a table has there; "
            + _describe_shortage_remedy("change the `regions`", is_changing=is_changing)
        )
    if not holders:
        raise InvalidRequest(
            f"{describe_change(change)} leaves {region.name} without a member that holds data; "
            f"use `dynamo region remove {region.name}`"
        )


def _describe_member(member: Member) -> str:
    zone = f", zone {member.zone}" if member.zone else ""
    return f"{member.node} (host {member.host}{zone}, weight {member.weight:g})"


def _relocate(locations: Sequence[Location], members: Sequence[Member]) -> list[Member]:
    relocated: dict[NodeId, Member] = {}
    for node, host, zone in locations:
        old = _find_member(node, members)
        if node in relocated:
            raise InvalidRequest(f"{node} is named twice; give it one host")
        check_labels(node, host, zone or "")
        relocated[node] = old._replace(host=host, zone=old.zone if zone is None else zone)
    return [relocated.get(member.node, member) for member in members]


def _require_new_name(member: Member, members: Sequence[Member]) -> None:
    if any(other.node == member.node for other in members):
        raise InvalidRequest(f"{member.node} is a member already; choose another name")


def _find_member(node: NodeId, members: Sequence[Member]) -> Member:
    for member in members:
        if member.node == node:
            return member
    if any(member.node == node_of(node) for member in members):
        raise InvalidRequest(
            f"{node} names a worker; name the node {node_of(node)}, or change its `workers` in "
            "cluster.yml"
        )
    known = ", ".join(member.node for member in members)
    raise InvalidRequest(f"unknown member {node}; the members are {known}")
