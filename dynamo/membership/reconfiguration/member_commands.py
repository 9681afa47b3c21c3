"""Turns a membership command into the topology to propose.

join, leave, replace, weight   a joint epoch
hosts, workers                 the same
replace, during a change       a new joint epoch from the same old ring
cancel                         the old ring
"""

from collections.abc import Iterable
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, check_name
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
from dynamo.messages.membership import AdminRequest
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of, node_of
from dynamo.ring.hosts import Location
from dynamo.ring.ring import Member, Ring

Addresses = dict[NodeId, tuple[str, int]]


def plan_member_command(
    command: AdminRequest,
    topology: Topology,
    change: RingChange | None,
    addresses: Addresses,
) -> Topology:
    """Return the next topology. Raises InvalidRequest if the command is invalid or stale."""
    require_current_epoch(command, topology)
    if command.action == "cancel":
        return _plan_cancel(topology, change)
    command, workers = split_workers(command)
    command, region = _split_region(command)
    requested, known = _parse_change(command, region, workers), dict(addresses)
    if topology.is_joint and not isinstance(requested, Replace):
        raise InvalidRequest(f"a change is under way ({topology.change}); cancel it, or wait")
    if isinstance(requested, Join) and not region and topology.former_regions:
        raise InvalidRequest(  # or the only region would adopt it, wherever it runs
            f"{requested.member.node} may be in a region that has left "
            f"({', '.join(topology.former_regions)}); name its region with --region, or in its "
            "cluster.yml"
        )
    if isinstance(requested, Join | Replace):
        known[requested.member.node] = address = parse_address(command.fields[-2:])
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
            address = parse_address((host, port + index))
            require_unused(address, [each for each in staying if each != worker], known)
            known[worker] = address


def split_workers(command: AdminRequest) -> tuple[AdminRequest, int]:
    """Separate the number of workers, which may follow the region of a new node; 0 if absent."""
    fields = command.fields
    if len(fields) == {"join": 8, "replace": 9}.get(command.action) and type(fields[-1]) is int:
        return command._replace(fields=fields[:-1]), fields[-1]
    return command, 0


def require_current_epoch(command: AdminRequest, topology: Topology) -> None:
    """Raise InvalidRequest if the command was planned on another epoch."""
    if command.epoch != topology.epoch:
        raise InvalidRequest(
            f"planned on epoch {command.epoch}, but {topology.epoch} is current; plan again"
        )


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


def _split_region(command: AdminRequest) -> tuple[AdminRequest, str]:
    """Separate the optional last field of a command that adds a node."""
    match command.action, command.fields:
        case "join" | "replace", [*fields, str(), int(), str(region)] if fields:
            return command._replace(fields=command.fields[:-1]), region
    return command, ""


def _parse_change(command: AdminRequest, region: str, workers: int) -> MemberChange:
    match command.action, command.fields:
        case "join", [*fields, _, _]:
            return Join(parse_member(fields), region, workers or 1)
        case "replace", [str(dead), *fields, _, _]:
            return Replace(NodeId(dead), parse_member(fields), region, workers)
        case "workers", [str(node), int(count)]:
            return Workers(NodeId(node), int(count))
        case "leave", [str(node)]:
            return Leave(NodeId(node))
        case "weight", [str(node), int() | float() as weight]:
            return Weight(NodeId(node), float(weight))
        case "hosts", _:
            starts = range(0, len(command.fields), 3)
            return Hosts(tuple(_parse_location(command.fields[at : at + 3]) for at in starts))
    raise InvalidRequest(f"unknown command {command.action!r} with {len(command.fields)} fields")


def parse_member(fields: list[Any]) -> Member:
    match fields:
        case [str(node), str(host), str(zone), int() | float() as weight]:
            try:
                check_name("the joining node", node)
            except ConfigError as error:
                raise InvalidRequest(str(error)) from error
            return Member(NodeId(node), host, zone, float(weight))
    raise InvalidRequest("a joining node needs a name, a host, a zone and a weight")


def _parse_location(fields: tuple[Any, ...]) -> Location:
    match fields:
        case [str(node), str(host), str() | None as zone]:
            return Location(NodeId(node), host, zone)
    raise InvalidRequest("`hosts` takes a name, a host and a zone or None for each member")


def parse_address(fields: tuple[Any, ...]) -> tuple[str, int]:
    match fields:
        case [str(host), int(port)] if host and 0 < port < 1 << 16:
            return host, port
    raise InvalidRequest("a joining node needs an address and a port from 1 to 65535")
