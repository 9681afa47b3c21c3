"""Completes a membership command with what the cluster knows, and plans it.

A new node's host, zone and region come from the command, or else from its own announcement. The
node that proposes a change and `dynamo member plan` both call `plan_ring`.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.candidates import Candidate
from dynamo.membership.reconfiguration.plan import (
    ChangePlan,
    Hosts,
    Join,
    Leave,
    MemberChange,
    Replace,
    RingNode,
    Target,
    Weight,
    Workers,
    apply_edit,
    check_labels,
    choose_region,
    list_nodes,
    plan_change,
)
from dynamo.messages.admin.commands import (
    JoinNode,
    LeaveNode,
    ListedNode,
    NewNode,
    ReplaceNode,
    RingCommand,
    SetHosts,
    SetMembers,
    SetWeight,
    SetWorkers,
)
from dynamo.model.majorities import is_majority
from dynamo.model.types import NodeId
from dynamo.model.workers import one_per_node
from dynamo.ring import placement
from dynamo.ring.hosts import place_joining
from dynamo.ring.joint import Rings, leaving
from dynamo.ring.ring import Member, Ring
from dynamo.util.addresses import format_address

Addresses = dict[NodeId, tuple[str, int]]


class MemberView(NamedTuple):
    """What a node or a client knows about the members."""

    rings: Rings
    addresses: Mapping[NodeId, tuple[str, int]]
    down: Collection[str]
    """The members that cannot be reached."""
    candidates: Mapping[str, Candidate]
    former_regions: Sequence[str] = ()
    planner: placement.Planner = placement.plan

    @property
    def latest(self) -> Ring:
        """The target of the change under way, or else the ring."""
        return self.rings.both[-1]


def plan_ring(command: RingCommand, view: MemberView) -> tuple[ChangePlan, Addresses]:
    """Return the plan, and the addresses of the new nodes that it names. Raises InvalidRequest."""
    if others := _list_companions(command, view):
        assert isinstance(command, JoinNode), "only a join has companions"
        with suppress(InvalidRequest):  # Another node's settings must not keep this one out.
            own = ListedNode(command.node, command.region, command.workers)
            return _plan_listed([own, *others], [*list_nodes(view.latest).values()], view)
    if isinstance(command, SetMembers):
        check_removals(command, view.latest)
        return _plan_listed(command.nodes, [], view)
    joining = [command.node] if isinstance(command, JoinNode | ReplaceNode) else []
    if isinstance(command, JoinNode | ReplaceNode) and _names_member(command, view):
        change: MemberChange = _keep_member(command, view)
        joining = []
    else:
        change = _build_edit(command, view)
    plan = plan_change(change, view.rings.ring, view.rings.target, view.planner)
    # Lost members may be the majority of either ring, and are removed or replaced one at a time.
    if all(_has_majority(ring, _list_down_members(view)) for ring in view.rings.both):
        _require_majority(plan.target, view)
    return plan, _list_addresses(joining)


def is_leaving(name: str, rings: Rings) -> bool:
    """Return whether the change under way removes a node."""
    return name in leaving(rings.ring, rings.target)


def list_omitted(command: SetMembers, ring: Ring) -> list[str]:
    """Return the members that a list would remove without the operator's consent."""
    named = {*command.removed, *(each.node.name for each in command.nodes)}
    return [name for name in list_nodes(ring) if name not in named]


def check_removals(command: SetMembers, ring: Ring) -> None:
    """Raise InvalidRequest unless each member is either listed once or removed on purpose."""
    counts = Counter([*(each.node.name for each in command.nodes), *set(command.removed)])
    if repeated := [name for name, count in counts.items() if count > 1]:
        problem = "both listed and removed" if repeated[0] in command.removed else "listed twice"
        raise InvalidRequest(f"{repeated[0]} is {problem}; name it once")
    if omitted := list_omitted(command, ring):
        raise InvalidRequest(
            f"the list of members omits {', '.join(omitted)}; update it if it is outdated, or "
            f"confirm with --remove {','.join(omitted)}"
        )


def is_automatic_join(command: object, candidates: Mapping[str, Candidate]) -> bool:
    """Return whether a command adds a node that runs with `--auto`."""
    candidate = candidates.get(command.node.name) if isinstance(command, JoinNode) else None
    return candidate is not None and candidate.is_automatic


def list_automatic(candidates: Mapping[str, Candidate], ring: Ring) -> list[ListedNode]:
    """Return the nodes that join by themselves. Those of a new region wait for `region add`."""
    regions = ("", *dict(ring.slots))
    return [
        at.settings
        for at in candidates.values()
        if at.is_automatic and at.settings.region in regions
    ]


def build_member(node: NewNode) -> Member:
    return Member(NodeId(node.name), node.host, node.zone, node.weight)


def _list_companions(command: RingCommand, view: MemberView) -> list[ListedNode]:
    if not (isinstance(command, JoinNode) and is_automatic_join(command, view.candidates)):
        return []
    waiting = list_automatic(view.candidates, view.latest)
    return [each for each in waiting if each.node.name != command.node.name]


def _names_member(command: JoinNode | ReplaceNode, view: MemberView) -> bool:
    """Return whether the command's new node is a member that is to stay."""
    if is_leaving(command.node.name, view.rings):
        return True
    return isinstance(command, ReplaceNode) and _has_joined(command, view)


def _keep_member(command: JoinNode | ReplaceNode, view: MemberView) -> Target:
    """Return the newest list with the member that a command names, and without any dead one."""
    name = NodeId(command.node.name)
    current = (list_nodes(view.rings.ring) | list_nodes(view.latest))[name]
    address = view.addresses.get(name)
    if address and command.node.address and address != (command.node.address, command.node.port):
        raise InvalidRequest(
            f"{name} is a member at {format_address(*address)}; give that address to keep it, or "
            "choose another name for a new node"
        )
    nodes = list_nodes(view.latest)
    if isinstance(command, ReplaceNode):
        dead = NodeId(command.dead)
        nodes = {each.member.node: each for each in apply_edit(Leave(dead), view.latest)}
        if (region := list_nodes(view.latest)[dead].region) != current.region:
            raise InvalidRequest(
                f"{dead} is in {region}, not {current.region}; replace it within its region"
            )
    check_labels(name, command.node.host or name, command.node.zone)
    choose_region(name, current.region, view.latest)
    listed = ListedNode(command.node, command.region, command.workers)
    nodes[name] = _update_member(current, listed, view.latest)
    return Target(tuple(nodes.values()))


def _has_joined(command: ReplaceNode, view: MemberView) -> bool:
    """Return whether the successor of a dead node is a member already, as after `--auto`."""
    name, dead, latest = NodeId(command.node.name), NodeId(command.dead), view.latest
    return (
        dead in view.down
        and name != dead
        and name in latest.names
        and latest.region_of(name) == latest.region_of(dead)
        and view.addresses.get(name) == (command.node.address, command.node.port)
    )


def _build_edit(command: RingCommand, view: MemberView) -> MemberChange:
    match command:
        case JoinNode(node, region, workers):
            node, region, _ = _apply_announced(ListedNode(node, region), view)
            _require_region(node.name, region, view)
            return Join(_derive_host(node, [], view), region, workers or 1)
        case ReplaceNode(dead, node, region, workers):
            node, region, workers = _apply_announced(ListedNode(node, region, workers), view)
            return Replace(NodeId(dead), _derive_host(node, [], view), region, workers)
        case SetWorkers(name, workers):
            return Workers(NodeId(name), workers)
        case LeaveNode(name):
            return Leave(NodeId(name))
        case SetWeight(name, weight):
            return Weight(NodeId(name), weight)
    assert isinstance(command, SetHosts), "a list of members is no edit"
    return Hosts(command.locations)


def _plan_listed(
    listed: Sequence[ListedNode], kept: Sequence[RingNode], view: MemberView
) -> tuple[ChangePlan, Addresses]:
    """Plan a ring of the `listed` nodes and the unchanged `kept` ones."""
    ring = view.rings.ring
    known = {**list_nodes(ring), **list_nodes(view.latest)}
    joining = _list_addresses([each.node for each in listed if each.node.name not in ring.names])
    view, nodes = view._replace(addresses={**view.addresses, **joining}), list(kept)
    # A new node may take the host of a node before it, so the order must not be that of the file.
    for each in sorted(listed, key=lambda at: (at.node.name not in known, not at.node.host, at)):
        check_labels(each.node.name, each.node.host or each.node.name, each.node.zone)
        if (current := known.get(NodeId(each.node.name))) is not None:
            nodes.append(_update_member(current, each, view.latest))
            continue
        node, region, workers = _apply_announced(each, view)
        _require_region(node.name, region, view)
        region = choose_region(node.name, region, view.latest)
        nodes.append(RingNode(_derive_host(node, nodes, view), region, workers or 1))
    plan = plan_change(Target(tuple(nodes)), ring, view.rings.target, view.planner)
    _require_majority(plan.target, view)
    return plan, joining


def _update_member(current: RingNode, listed: ListedNode, ring: Ring) -> RingNode:
    (name, host, zone, _), node = current.member, listed.node
    if listed.region and choose_region(name, listed.region, ring) != current.region:
        raise InvalidRequest(
            f"{name} is in {current.region}, not {listed.region}; remove it, and add an empty node "
            "in the other region"
        )
    member = Member(name, node.host or host, node.zone or zone, node.weight)
    return RingNode(member, current.region, listed.workers or current.workers)


def _apply_announced(listed: ListedNode, view: MemberView) -> ListedNode:
    if (candidate := view.candidates.get(listed.node.name)) is None:
        return listed
    node, own = listed.node, candidate.settings
    return ListedNode(
        node._replace(host=node.host or own.node.host, zone=node.zone or own.node.zone),
        listed.region or (own.region if view.latest.regions else ""),
        listed.workers or own.workers,
    )


def _derive_host(node: NewNode, placed: Sequence[RingNode], view: MemberView) -> Member:
    """Without `placed` nodes, compare its address with those of all members."""
    everyone = {member.node: member for ring in view.rings.both for member in ring.members}
    members = [each.member for each in placed] or [*everyone.values()]
    addresses = {**view.addresses, **_list_addresses([node])}
    located = {name: address for name, (address, _) in addresses.items()}
    return place_joining(build_member(node), members, located)


def _list_addresses(nodes: Sequence[NewNode]) -> Addresses:
    return {NodeId(node.name): (node.address, node.port) for node in nodes}


def _require_region(name: str, region: str, view: MemberView) -> None:
    if view.former_regions and not region:
        raise InvalidRequest(  # or the only region would adopt it, wherever it runs
            f"{name} may be in a region that has left ({', '.join(view.former_regions)}); name its "
            "region with --region, or in its cluster.yml"
        )


def _has_majority(ring: Ring, down: Collection[str]) -> bool:
    groups = [one_per_node(each.members) for each in ring.regions] or [one_per_node(ring.names)]
    return is_majority(groups, {*ring.names}.difference(down))


def _list_down_members(view: MemberView) -> list[str]:
    """A joining node is left out, because it may be started after the command."""
    return [name for name in view.down if name in view.rings.ring.names]


def _require_majority(target: Ring, view: MemberView) -> None:
    """Dead members that receive nothing would let the change end, and then block all others."""
    down = _list_down_members(view)
    if not _has_majority(target, down):
        absent = one_per_node(name for name in target.names if name in down)
        raise InvalidRequest(
            f"the new members would have no majority, because {', '.join(absent)} cannot be "
            "reached; start or remove those nodes"
        )
