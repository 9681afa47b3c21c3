"""Turns a membership command into the topology to propose.

join, leave, replace, weight   a joint epoch
hosts, workers                 the same
replace, during a change       a new joint epoch from the same old ring
cancel                         the old ring
"""

from collections.abc import Iterable

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.plan import (
    Hosts,
    Join,
    Leave,
    MemberChange,
    Replace,
    Weight,
    Workers,
    describe_difference,
    plan_change,
    with_default_host,
)
from dynamo.membership.topology import (
    Topology,
    begin_change,
    cancel_change,
    retarget_change,
)
from dynamo.messages.admin.codec import parse_address
from dynamo.messages.admin.commands import (
    CancelChange,
    JoinNode,
    LeaveNode,
    NewNode,
    ReplaceNode,
    RingCommand,
    SetHosts,
    SetWeight,
    SetWorkers,
)
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of, node_of
from dynamo.ring.ring import Member, Ring

Addresses = dict[NodeId, tuple[str, int]]


def plan_member_command(
    command: RingCommand | CancelChange,
    topology: Topology,
    change: RingChange | None,
    addresses: Addresses,
) -> Topology:
    """Return the next topology. Raises InvalidRequest."""
    if isinstance(command, CancelChange):
        return _plan_cancel(topology, change)
    requested, known = _build_change(command), dict(addresses)
    if topology.is_joint and not isinstance(requested, Replace):
        raise InvalidRequest(f"a change is under way ({topology.change}); cancel it, or wait")
    if isinstance(requested, Join) and not requested.region and topology.former_regions:
        raise InvalidRequest(  # or the only region would adopt it, wherever it runs
            f"{requested.member.node} may be in a region that has left "
            f"({', '.join(topology.former_regions)}); name its region with --region, or in its "
            "cluster.yml"
        )
    if isinstance(command, JoinNode | ReplaceNode):
        assert isinstance(requested, Join | Replace), "these commands add a member"
        known[requested.member.node] = address = command.node.address, command.node.port
        rings = [ring for ring in (topology.ring, topology.target) if ring is not None]
        requested = with_default_host(requested, rings, known)
        replaced = requested.dead if isinstance(requested, Replace) else requested.member.node
        exempt = replaced, requested.member.node
        others = [each for each in topology.members if node_of(each) not in exempt]
        require_unused(address, others, known)
    target = plan_change(requested, topology.ring, topology.target).target
    _locate_workers(target, topology, known)
    listed = tuple((node, *known[node]) for node in sorted(known))
    build = retarget_change if topology.is_joint else begin_change
    return build(topology, target, describe_difference(topology.ring, target), listed)


def _locate_workers(target: Ring, topology: Topology, known: Addresses) -> None:
    """Add the addresses of new workers to `known`: their ports follow that of their node."""
    members, staying = set(topology.members), [member.node for member in target.members]
    for worker in staying:
        if worker not in members and (index := index_of(worker)):
            host, port = known[node_of(worker)]
            address = parse_address(host, port + index)
            require_unused(address, [each for each in staying if each != worker], known)
            known[worker] = address


def require_unused(address: tuple[str, int], nodes: Iterable[NodeId], known: Addresses) -> None:
    """Raise InvalidRequest if one of the nodes has this address."""
    for node in nodes:
        if known.get(node) == address:
            raise InvalidRequest(f"{node} already uses {address[0]}:{address[1]}; use another port")


def _plan_cancel(topology: Topology, change: RingChange | None) -> Topology:
    if change is None:
        raise InvalidRequest("no change is under way, so there is nothing to cancel")
    if topology.is_recopying:
        raise InvalidRequest("strong tables are being recopied after an eviction; wait for that")
    return cancel_change(topology, change.incarnations())


def _build_change(command: RingCommand) -> MemberChange:
    match command:
        case JoinNode(node, region, workers):
            return Join(build_member(node), region, workers or 1)
        case ReplaceNode(dead, node, region, workers):
            return Replace(NodeId(dead), build_member(node), region, workers)
        case SetWorkers(name, workers):
            return Workers(NodeId(name), workers)
        case LeaveNode(name):
            return Leave(NodeId(name))
        case SetWeight(name, weight):
            return Weight(NodeId(name), weight)
        case SetHosts(locations):
            return Hosts(locations)


def build_member(node: NewNode) -> Member:
    return Member(NodeId(node.name), node.host, node.zone, node.weight)
