"""Turns a membership command into the topology to propose.

a list of members, or an edit of it     a joint epoch
the same during a change                a new joint epoch from the same old ring
the list that is in force               no epoch
cancel, or the old ring's list          the old ring

A new target may move other partitions. So an edit may interrupt a change only if a failure can make
it necessary: to replace a node, remove an unreachable one, keep a leaving one or refill a drained
one.
"""

from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType

from dynamo.errors import InvalidRequest
from dynamo.membership.reconfiguration.candidates import Candidate
from dynamo.membership.reconfiguration.change import RingChange
from dynamo.membership.reconfiguration.plan import (
    describe_difference,
)
from dynamo.membership.reconfiguration.targets import Addresses, MemberView, is_leaving, plan_ring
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
    ReplaceNode,
    RingCommand,
    SetMembers,
    SetWeight,
)
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of, node_of
from dynamo.ring import placement
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Ring


class ChangeUnderWay(InvalidRequest):
    """A command must wait for the end of a change. `plan_command` adds the remedy."""

    def __init__(self, topology: Topology) -> None:
        super().__init__(f"a change is under way ({topology.change})")


def plan_member_command(
    command: RingCommand | CancelChange,
    topology: Topology,
    change: RingChange | None,
    addresses: Addresses,
    down: Collection[str] = (),
    candidates: Mapping[str, Candidate] = MappingProxyType({}),
    planner: placement.Planner = placement.plan,
) -> Topology:
    """Return the next topology, or `topology` if nothing changes. Raises InvalidRequest."""
    if isinstance(command, CancelChange):
        return _plan_cancel(topology, change)
    if topology.is_joint and not _may_retarget(command, topology, down):
        raise ChangeUnderWay(topology)
    rings = Rings(topology.ring, topology.target)
    view = MemberView(rings, addresses, down, candidates, topology.former_regions, planner)
    plan, joining = plan_ring(command, view)
    target, known = plan.target, addresses | joining
    if target == view.latest and all((at, *joining[at]) in topology.addresses for at in joining):
        return topology
    if target == topology.ring:
        return _plan_cancel(topology, change)
    replaced = command.dead if isinstance(command, ReplaceNode) else ""
    in_use = [*target.names, *(each for each in topology.members if each not in down)]
    for node, address in joining.items():
        require_unused(address, [at for at in in_use if node_of(at) not in (node, replaced)], known)
    _locate_workers(target, [at for at in topology.members if node_of(at) not in joining], known)
    listed = tuple((node, *known[node]) for node in sorted(known))
    build = retarget_change if topology.is_joint else begin_change
    return build(topology, target, describe_difference(topology.ring, target), listed)


def _may_retarget(command: RingCommand, topology: Topology, down: Collection[str]) -> bool:
    if isinstance(command, ReplaceNode):
        return True
    target = topology.target or topology.ring
    if topology.ring.slots != target.slots:
        return False
    match command:
        case LeaveNode(name):
            return name in down
        case JoinNode(node):
            return is_leaving(node.name, topology.rings)
        case SetWeight(name):
            return any(at.node == name and not at.weight for at in target.members)
    return isinstance(command, SetMembers)


def _locate_workers(target: Ring, located: Iterable[NodeId], known: Addresses) -> None:
    """Add the addresses of new workers to `known`: their ports follow that of their node."""
    members, staying = set(located), [member.node for member in target.members]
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
