"""Converts admin commands to and from the action and fields of an `AdminRequest`.

No other module knows the positions of the fields. The encoder omits optional fields that have their
defaults, so that the last release accepts a command that uses no newer field.
"""

from collections.abc import Sequence
from itertools import chain
from typing import Any

from msgspec.structs import astuple

from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError, check_name
from dynamo.messages.admin.commands import (
    AbortClusterRestore,
    AddRegion,
    AdminCommand,
    AlterTable,
    BeginClusterRestore,
    BeginTableRestore,
    CancelChange,
    CreateTable,
    DropTable,
    EndClusterRestore,
    EndTableRestore,
    EvictRegion,
    FinalizeUpgrade,
    ForceChange,
    InitRegion,
    JoinNode,
    LeaveNode,
    ListedNode,
    LoadClusterRestore,
    MarkRestored,
    MemberCommand,
    NewNode,
    RegionCommand,
    RemoveRegion,
    ReplaceNode,
    RestoreCommand,
    SetHosts,
    SetMembers,
    SetWeight,
    SetWorkers,
    TableCommand,
)
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.model.types import NodeId
from dynamo.ring.hosts import Location

_NODE_FIELDS = len(NewNode._fields)


def build_request(command: AdminCommand, epoch: int, id: int = 0) -> AdminRequest:
    """Return the request that proposes a command as the successor of `epoch`."""
    return AdminRequest(ADMIN_REQUEST, id, command.action, epoch, _encode_fields(command))


def encode_command(command: AdminCommand) -> tuple[str, tuple[object, ...]]:
    """Return a command's action and fields."""
    return command.action, _encode_fields(command)


def parse_command(action: str, fields: Sequence[Any]) -> AdminCommand:
    """Invert `encode_command`. Raises InvalidRequest."""
    if action == FinalizeUpgrade.action:
        return FinalizeUpgrade()
    for parse in (_parse_member, _parse_region, _parse_table, _parse_restore):
        if (command := parse(action, fields)) is not None:
            return command
    raise InvalidRequest(f"unknown command {action!r:.100} with {len(fields)} fields")


def parse_if_valid(action: str, fields: Sequence[Any]) -> AdminCommand | None:
    """Like `parse_command`, for callers that leave a malformed command to the planner to refuse."""
    try:
        return parse_command(action, fields)
    except InvalidRequest:
        return None


def parse_address(address: object, port: object) -> tuple[str, int]:
    """Raises InvalidRequest."""
    if isinstance(address, str) and address and isinstance(port, int) and 0 < port < 1 << 16:
        return address, port
    raise InvalidRequest("a joining node needs an address and a port from 1 to 65535")


def encode_listed_node(listed: ListedNode) -> tuple[object, ...]:
    """Return the fields of one node of `SetMembers` or `AnnounceNode`."""
    return *listed.node, listed.region, listed.workers


def parse_listed_node(fields: object) -> ListedNode:
    """Invert `encode_listed_node`. Raises InvalidRequest."""
    return ListedNode(*_parse_node_and_options(fields if isinstance(fields, list | tuple) else ()))


def _encode_fields(command: AdminCommand) -> tuple[object, ...]:
    match command:
        case JoinNode(node, region, workers):
            return *node, *_encode_options(region, 0 if workers == 1 else workers)
        case ReplaceNode(dead, node, region, workers):
            return dead, *node, *_encode_options(region, workers)
        case SetHosts(locations):
            return tuple(chain(*locations))
        case SetMembers(nodes, removed):
            return tuple(map(encode_listed_node, nodes)), removed
        case ForceChange(lost, incomplete, down):
            return *lost, *(names for names in (incomplete, down) if names is not None)
        case AddRegion(name, nodes):
            return name, *chain(*nodes)
        case DropTable(name, 0):
            return (name,)
        case MarkRestored(False):
            return ()
    return astuple(command)


def _encode_options(region: str, workers: int) -> tuple[object, ...]:
    if workers:
        return region, workers
    return (region,) if region else ()


def _parse_member(action: str, fields: Sequence[Any]) -> MemberCommand | None:
    match action, fields:
        case JoinNode.action, _:
            return JoinNode(*_parse_node_and_options(fields))
        case ReplaceNode.action, [str(dead), *successor]:
            return ReplaceNode(dead, *_parse_node_and_options(successor))
        case LeaveNode.action, [str(node)]:
            return LeaveNode(node)
        case SetWeight.action, [str(node), int() | float() as weight]:
            return SetWeight(node, float(weight))
        case SetWorkers.action, [str(node), int(count)]:
            return SetWorkers(node, int(count))
        case SetHosts.action, _:
            return SetHosts(tuple(map(_parse_location, _split(fields, len(Location._fields)))))
        case SetMembers.action, [[*nodes], [*removed]] if _are_strings(removed):
            return SetMembers(tuple(map(parse_listed_node, nodes)), tuple(removed))
        case CancelChange.action, _:
            return CancelChange()
        case ForceChange.action, [*lost, [*incomplete], [*down]]:
            return ForceChange(*map(_parse_node_names, (lost, incomplete, down)))
        case ForceChange.action, [*lost, [*incomplete]]:
            return ForceChange(_parse_node_names(lost), _parse_node_names(incomplete))
        case ForceChange.action, _:
            return ForceChange(_parse_node_names(fields))
    return None


def _parse_region(action: str, fields: Sequence[Any]) -> RegionCommand | None:
    match action, fields:
        case InitRegion.action, [str(name)]:
            return InitRegion(name)
        case AddRegion.action, [str(name), *nodes] if nodes:
            return AddRegion(name, tuple(map(_parse_node, _split(nodes, _NODE_FIELDS))))
        case RemoveRegion.action, [str(name)]:
            return RemoveRegion(name)
        case EvictRegion.action, [str(name), bool(force), bool(accepts_loss)]:
            return EvictRegion(name, force, accepts_loss)
        case EvictRegion.action, _:
            raise InvalidRequest(f"`{action}` takes a name and two booleans")
        case InitRegion.action | AddRegion.action | RemoveRegion.action, _:
            raise InvalidRequest(f"`{action}` takes a name, and only `add region` its nodes")
    return None


def _parse_table(action: str, fields: Sequence[Any]) -> TableCommand | None:
    match action, fields:
        case CreateTable.action, [str(name), dict(options)] if _are_strings([*options]):
            return CreateTable(name, options)
        case AlterTable.action, [str(name), dict(options)] if _are_strings([*options]):
            return AlterTable(name, options)
        case DropTable.action, [str(name)]:
            return DropTable(name)
        case DropTable.action, [str(name), int(id)]:
            return DropTable(name, id)
        case CreateTable.action | AlterTable.action | DropTable.action, _:
            raise InvalidRequest(f"`{action}` takes a name and, except for drop, a map of options")
    return None


def _parse_restore(action: str, fields: Sequence[Any]) -> RestoreCommand | None:
    match action, fields:
        case MarkRestored.action, [] | [bool()]:
            return MarkRestored(any(fields))
        case BeginClusterRestore.action, [str(token), str(snapshot), int(ms)]:
            return BeginClusterRestore(token, snapshot, ms)
        case LoadClusterRestore.action, [str(token), str(snapshot), int(ms), int(gap), [*tables]]:
            if not all(type(each) is dict and type(each.get("name")) is str for each in tables):
                raise InvalidRequest("each table of a restore must be a map with a name")
            return LoadClusterRestore(token, snapshot, ms, gap, tuple(tables))
        case EndClusterRestore.action, [str(token)]:
            return EndClusterRestore(token)
        case AbortClusterRestore.action, [str(token)]:
            return AbortClusterRestore(token)
        case BeginTableRestore.action, [[*names], str(token), str(snapshot), int(ms), bool(is_new)]:
            return BeginTableRestore(_parse_table_names(names), token, snapshot, ms, is_new)
        case EndTableRestore.action, [[*names], str(token)]:
            return EndTableRestore(_parse_table_names(names), token)
    return None


def _parse_node_and_options(fields: Sequence[Any]) -> tuple[NewNode, str, int]:
    node = _parse_node(fields[:_NODE_FIELDS])
    match fields[_NODE_FIELDS:]:
        case []:
            return node, "", 0
        case [str(region)]:
            return node, region, 0
        case [str(region), workers] if type(workers) is int:
            return node, region, workers
    raise InvalidRequest("only a region and a number of workers may follow a joining node's port")


def _parse_node(fields: Sequence[Any]) -> NewNode:
    match fields:
        case [str(name), str(host), str(zone), int() | float() as weight, address, port]:
            try:
                check_name("the joining node", name)
            except ConfigError as error:
                raise InvalidRequest(str(error)) from error
            return NewNode(name, host, zone, float(weight), *parse_address(address, port))
    raise InvalidRequest(
        "a joining node needs a name, a host, a zone, a weight, an address and a port"
    )


def _parse_location(fields: Sequence[Any]) -> Location:
    match fields:
        case [str(node), str(host), str() | None as zone]:
            return Location(NodeId(node), host, zone)
    raise InvalidRequest("`hosts` takes a name, a host and a zone or None for each member")


def _parse_node_names(names: Sequence[Any]) -> tuple[NodeId, ...]:
    if not _are_strings(names):
        raise InvalidRequest("the names of lost nodes must be strings")
    return tuple(names)


def _parse_table_names(names: Sequence[Any]) -> tuple[str, ...]:
    if not (1 <= len(names) <= 2 and _are_strings(names)):
        raise InvalidRequest("a table's restore names the table and, if it has one, its index")
    return tuple(names)


def _are_strings(values: Sequence[Any]) -> bool:
    return all(type(value) is str for value in values)


def _split(fields: Sequence[Any], size: int) -> list[Sequence[Any]]:
    return [fields[at : at + size] for at in range(0, len(fields), size)]
