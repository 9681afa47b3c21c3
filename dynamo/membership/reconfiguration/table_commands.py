"""Turns a table command into the topology to propose.

    create table NAME {options}  ·  alter table NAME {options}  ·  drop table NAME [id]

These commands name no epoch. One that loses to a concurrent command has no effect and can be sent
again.
"""

from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.limits import Limits
from dynamo.membership.topology import Topology, as_revision, with_schema
from dynamo.messages.membership import AdminRequest
from dynamo.model.schema import Options, Schema
from dynamo.protocol import PROTOCOL_10, PROTOCOL_MAX


def plan_table_command(
    command: AdminRequest, topology: Topology, limits: Limits, protocol: int = PROTOCOL_MAX
) -> Topology:
    """Return the next topology. Raises InvalidRequest, or Unavailable during a ring change."""
    if topology.is_joint:
        reason = f"a membership change is under way ({topology.change}); retry when it has finished"
        raise Failure(Code.NOT_SERVING, reason).error()
    name, options = _parse(command)
    if options.get("compression", "none") != "none" and protocol < PROTOCOL_10:
        raise InvalidRequest("compression needs protocol 10; run `dynamo upgrade finalize` first")
    schema = _apply(command.action, name, options, topology, limits)
    planned = with_schema(topology, schema, f"{command.action} {name}")
    planned.ring.validate()  # peers disconnect a node that proposes an invalid ring
    return as_revision(topology, planned) if protocol >= PROTOCOL_10 else planned


def _apply(action: str, name: str, options: Options, topology: Topology, limits: Limits) -> Schema:
    schema, holders = topology.schema, topology.ring.holders
    if action == "create table":
        return schema.created(name, options, holders, limits)
    if action == "alter table":
        return schema.altered(name, options, holders, limits)
    return schema.without(name, **options)


def _parse(command: AdminRequest) -> tuple[str, dict[str, Any]]:
    match command.action, command.fields:
        case "drop table", [str(name)]:
            return name, {}
        case "drop table", [str(name), int(id)]:
            return name, {"id": id}
        case "create table" | "alter table", [str(name), dict(options)] if all(
            type(key) is str for key in options
        ):
            return name, options
    raise InvalidRequest(f"`{command.action}` takes a name and, except for drop, a map of options")
