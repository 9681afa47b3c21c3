"""What a client's order about tables comes to: the same ring with other tables, or a refusal.

    create table NAME {fields}  ·  alter table NAME {fields}  ·  drop table NAME [id]

Another order of the same moment may win the epoch; this one was not carried out then, and may be
given again. So it need not name the epoch that it was thought of in.
"""

from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.limits import Limits
from dynamo.membership.topology import Topology, with_schema
from dynamo.messages.membership import AdminRequest
from dynamo.model.schema import Options, Schema

TABLE_ORDERS = ("create table", "alter table", "drop table")


def with_tables(order: AdminRequest, topology: Topology, limits: Limits) -> Topology:
    """The epoch to be decided. `limits`: the cluster's. Raises InvalidRequest with a sentence,
    Unavailable if it may be ordered later."""
    if topology.is_joint:
        told = f"a change of members is under way ({topology.change}); tables are changed after it"
        raise Failure(Code.NOT_SERVING, told).error()
    name, options = _told(order)
    schema = _changed(order.action, name, options, topology, limits)
    made = with_schema(topology, schema, f"{order.action} {name}")
    made.ring.validate()  # what the others could not read would cost this node its links
    return made


def _changed(
    action: str, name: str, options: Options, topology: Topology, limits: Limits
) -> Schema:
    schema, holders = topology.schema, topology.ring.holders
    if action == "create table":
        return schema.created(name, options, holders, limits)
    if action == "alter table":
        return schema.altered(name, options, holders, limits)
    return schema.without(name, **options)


def _told(order: AdminRequest) -> tuple[str, dict[str, Any]]:
    """Name and fields, as anybody may have sent them."""
    match order.action, order.fields:
        case "drop table", [str(name)]:
            return name, {}
        case "drop table", [str(name), int(id)]:
            return name, {"id": id}
        case "create table" | "alter table", [str(name), dict(options)] if all(
            type(key) is str for key in options
        ):
            return name, options
    raise InvalidRequest(f"`{order.action}` takes a name and, unless it drops, fields by name")
