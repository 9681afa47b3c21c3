"""Turns a table command into the topology to propose.

    create table NAME {options}  ·  alter table NAME {options}  ·  drop table NAME [id]

A command that loses to a concurrent one has no effect, and can be sent again for the new epoch.
Commands also work during a resize, which they can retarget or end. During a ring change a table
must fit both rings, and cannot change its owners or quorums.
"""

from typing import Any

from dynamo.config import (
    STRONG_IS_GLOBAL,
    TableConfig,
    check_table_regions,
    format_regions,
    parse_regions,
)
from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.limits import ConfigError, Limits
from dynamo.membership.reconfiguration.system_regions import (
    advance_moves,
    apply_internal_command,
    list_spare_regions,
    reset_targets,
)
from dynamo.membership.reconfiguration.system_replication import (
    DEFAULT_N,
    build_majority_options,
    find_required_size,
    raise_sizes,
)
from dynamo.membership.topology import Topology, as_revision, with_schema
from dynamo.messages.admin.commands import AlterTable, CreateTable, DropTable, TableCommand
from dynamo.model.placements import count_in, count_owners
from dynamo.model.pr import DEFAULT_PR
from dynamo.model.schema import Options, Schema, require_given_pr
from dynamo.model.system_tables import CATALOG, INDEX_PREFIX, ITEMS_PREFIX, is_internal
from dynamo.model.types import NodeId
from dynamo.protocol import (
    PROTOCOL_MAX,
    V_FORMER_TTLS,
)
from dynamo.ring.ring import Ring

_QUORUM_OPTIONS = ("n", "r", "w", "regions", "sloppy", "quorum")


def plan_table_command(
    command: TableCommand,
    topology: Topology,
    limits: Limits,
    protocol: int = PROTOCOL_MAX,
    receiver: NodeId | None = None,
    wall_ms: int = 0,
) -> Topology:
    """Return the next topology. Raises InvalidRequest, or Unavailable if it may succeed later.

    A new table that names no regions is kept in that of `receiver`.
    """
    name = command.name
    options: dict[str, Any] = (
        {"id": command.id} if isinstance(command, DropTable) else {**command.options}
    )
    if topology.is_changing_ring:
        _check_during_change(command.action, options, topology)
    _check_regions(name, options, topology.ring)
    if options.get("quorum") == "local":
        rules = [table.conflict_rule for table in topology.schema.tables if table.name == name]
        if "strong" in (*rules, options.get("conflict_rule")):
            raise InvalidRequest(f"{name}: {STRONG_IS_GLOBAL}")
    topology = topology._replace(schema=topology.schema._replace(slots=topology.ring.slots))
    if options.get("codec") is not None and is_internal(name):
        raise InvalidRequest("transactional tables always use msgpack; omit codec")
    if isinstance(command, CreateTable):
        options.setdefault("pr", DEFAULT_PR)
    if protocol < V_FORMER_TTLS:
        options.pop("former_ttls", None)  # a restore brings them
    if topology.ring.regions:
        schema = _apply_in_regions(command.action, name, options, topology, limits, receiver)
    else:
        schema = _apply_with_system_tables(command.action, name, options, topology, limits)
    if isinstance(command, CreateTable):
        require_given_pr(schema.table(name), command.options)
    if isinstance(command, AlterTable) and "ttl" in options and protocol >= V_FORMER_TTLS:
        schema = schema.with_former_ttl(topology.schema.table(name), wall_ms)
    if isinstance(command, DropTable):
        schema = schema.with_shadowed(name)
    if topology.is_changing_ring and isinstance(command, CreateTable):
        _check_target(schema.table(name), topology)
    planned = with_schema(topology, schema, f"{command.action} {name}")
    _require_votes(topology, planned)
    planned.ring.validate()  # peers disconnect a node that proposes an invalid ring
    return as_revision(topology, planned)


def plan_undoing_moves(topology: Topology, limits: Limits) -> Topology | None:
    """Return the epoch in which all tables stay in their old regions; None if none is moving."""
    schema = topology.schema.cancel_moves()
    if not topology.ring.regions:
        return None
    names = [table.name for table in schema.tables]
    schema = reset_targets(schema, names)
    schema = advance_moves(schema, list_spare_regions(topology), topology.ring.holders, limits)
    names = [table.name for table in schema.tables if table not in topology.schema.tables]
    if not names:
        return None
    return with_schema(topology, schema, f"cancelled: move of {', '.join(names)}")


def _check_during_change(action: str, options: Options, topology: Topology) -> None:
    """Raise Unavailable if a command must wait for the end of the ring change."""
    ring, target = topology.ring, topology.target or topology.ring
    if action == "alter table" and (fixed := [key for key in _QUORUM_OPTIONS if key in options]):
        raise _build_wait_error(topology, f"a table's {', '.join(fixed)} cannot be altered")
    if _fits(options, target) and not _fits(options, ring):
        raise _build_wait_error(topology, "the table needs the nodes that it adds")


def _fits(options: Options, ring: Ring) -> bool:
    """Return whether a ring has the nodes for the replicas that `options` ask for."""
    try:
        _check_regions("", options, ring)
    except InvalidRequest:
        return False
    return type(n := options.get("n")) is not int or n <= ring.holders


def _check_target(table: TableConfig, topology: Topology) -> None:
    if not _fits({"regions": dict(table.regions)}, topology.target or topology.ring):
        raise InvalidRequest(
            f"the change under way ({topology.change}) leaves too few nodes for {table.name} in "
            f"{format_regions(table.regions)}; choose other regions or fewer replicas"
        )


def _build_wait_error(topology: Topology, problem: str) -> DynamoError:
    reason = (
        f"a membership change is under way ({topology.change}), and {problem}; retry when it has "
        "finished (`dynamo transfers --wait`)"
    )
    return Failure(Code.NOT_SERVING, reason).error()


def _apply_in_regions(
    action: str,
    name: str,
    options: dict[str, Any],
    topology: Topology,
    limits: Limits,
    receiver: NodeId | None,
) -> Schema:
    is_new = action == "create table"
    placed = _with_default_region(options, topology, receiver) if is_new else options
    if is_internal(name) and action != "drop table":
        return apply_internal_command(action, name, options, topology, limits, placed)
    return _apply(action, name, placed, topology, limits)


def _with_default_region(
    options: dict[str, Any], topology: Topology, receiver: NodeId | None
) -> dict[str, Any]:
    if options.get("regions"):
        return options
    ring = topology.ring
    region = (receiver and topology.region_of(receiver)) or ring.regions[0].name
    holders = min(each.count_holders().get(region, 0) for each in (ring, topology.target or ring))
    if not holders and topology.is_changing_ring:
        raise _build_wait_error(topology, f"{region} cannot take a new table")
    n = options.get("n", min(DEFAULT_N, holders))
    return {**options, "regions": {region: n}}


def _check_regions(name: str, options: Options, ring: Ring) -> None:
    if not options.get("regions"):
        return
    try:
        regions = parse_regions(f"tables.{name}.regions", options["regions"])
        check_table_regions(name, regions, ring.count_holders())
    except ConfigError as error:
        raise InvalidRequest(str(error)) from error
    counts = [count for _, count in regions]
    if not is_internal(name) and options.get("n", counts[0]) not in (counts[0], sum(counts)):
        raise InvalidRequest(f"n={options['n']!r} contradicts {format_regions(regions)}; omit n")


def _require_votes(before: Topology, after: Topology) -> None:
    """Raise Unavailable if a table gains owners that cannot vote yet, and so would stall it."""
    if not before.ring.regions:
        return
    voters = {voter.node for voter in before.voters}
    old = {table.id: table.placement for table in before.schema.effective_tables()}
    for name, slot, _, members in before.ring.regions:
        waiting = [node for node in members if node not in voters]
        for table in after.schema.effective_tables() if waiting else ():
            if count_in(table.placement, slot) > count_in(old.get(table.id, 0), slot):
                reason = (
                    f"{table.name} cannot gain replicas in {name} until {', '.join(waiting)} can "
                    "vote; start these nodes, and retry"
                )
                raise Failure(Code.NOT_SERVING, reason).error()


def _apply_with_system_tables(
    action: str, name: str, options: Options, topology: Topology, limits: Limits
) -> Schema:
    """Apply a command, so that no table has more replicas than those that it depends on."""
    holders = topology.holders
    required = find_required_size(topology.schema, name, holders)
    if type(n := options.get("n")) is int and 0 < n < required and action == "alter table":
        raise InvalidRequest(
            f"{name} needs N={required} or more, because transactional tables depend on it; "
            "alter those tables instead, and `member leave` lowers it as far as necessary"
        )
    schema = _apply(action, name, options, topology, limits)
    if action == "drop table":
        return schema
    table = schema.table(name)
    if action == "create table" and table.n < required:
        options = {**options, **build_majority_options(required)}
        return _apply(action, name, options, topology, limits)
    if not (table.is_strong and name.startswith(ITEMS_PREFIX)):
        return schema
    if action == "create table":
        if not topology.is_changing_ring:  # The catalog gains its replicas only after the change.
            _check_system_tables(schema, min(table.n, DEFAULT_N))
    elif "n" in options:
        index = INDEX_PREFIX + name.removeprefix(ITEMS_PREFIX)
        if any(each.name == index and each.n != table.n for each in schema.tables):
            schema = schema.altered(index, build_majority_options(table.n), holders, limits)
        return raise_sizes(schema, holders, limits)
    return schema


def _check_system_tables(schema: Schema, n: int) -> None:
    """Raise Unavailable if a new table's definition would be stored on fewer nodes than it is."""
    for table in schema.effective_tables():
        if table.name == CATALOG and min(map(count_owners, table.sides)) < n:
            reason = (
                f"{CATALOG} has fewer than {n} replicas yet; it gains them while all members are "
                "up, so retry"
            )
            raise Failure(Code.NOT_SERVING, reason).error()


def _apply(action: str, name: str, options: Options, topology: Topology, limits: Limits) -> Schema:
    schema, holders = topology.schema, topology.holders
    if action == "create table":
        return schema.created(name, options, holders, limits)
    if action == "alter table":
        return schema.altered(name, options, holders, limits)
    return schema.without(name, **options)
