"""Turns a restore command into the topology to propose.

    begin restore ─▶ closed ─ load restore ─▶ all tables are new ─ end restore ─▶ open
                       └─ abort restore ─▶ open     └─ abort restore ─▶ new, empty tables; open

    begin table restore ─▶ the named tables are closed ─ end table restore ─▶ open

Invariant: the tables of a cluster's restore have ids that nothing has used before, and no client
can reach them until `end restore`. None of these epochs is a revision, so a coordinator that has
missed one reaches no quorum.

See design/backups.md#restores-close-their-tables.
"""

from collections.abc import Iterable, Mapping
from dataclasses import asdict
from typing import Any

from dynamo.config import TableConfig, check_table_regions
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.limits import ConfigError, Limits
from dynamo.membership.reconfiguration.rewinding import Rewinder, skip_ids
from dynamo.membership.topology import Topology, with_schema
from dynamo.messages.admin.commands import (
    AbortClusterRestore,
    BeginClusterRestore,
    BeginTableRestore,
    EndClusterRestore,
    EndTableRestore,
    LoadClusterRestore,
    MarkRestored,
    RestoreCommand,
    TableRestoreCommand,
)
from dynamo.model.restores import Restore, Restores
from dynamo.model.schema import Schema
from dynamo.ring.ring import Ring

TABLE_RESTORES_MAX = 16
"""Unfinished restores of single tables. Each adds about 200 bytes to every epoch."""
TEXT_MAX = 128

NewTables = list[tuple[str, dict[str, Any]]]
"""The name and options of each table."""


def plan_restore_command(
    command: RestoreCommand,
    topology: Topology,
    limits: Limits,
    rewinder: Rewinder,
    *,
    was_closed: bool = False,
) -> Topology:
    """Return the next topology. Raises InvalidRequest, or Unavailable if it may succeed later."""
    if topology.is_changing_ring and not isinstance(command, TableRestoreCommand):
        reason = f"a membership change is under way ({topology.change}); retry when it has finished"
        raise Failure(Code.NOT_SERVING, reason).error()
    schema = _apply(command, topology, limits, rewinder.draw_id_gap())
    planned = with_schema(topology, schema, command.action)
    planned.ring.validate()  # peers disconnect a node that proposes an invalid ring
    if isinstance(command, MarkRestored):
        is_known = was_closed and _is_one_intact_store(topology)
        return rewinder.rewind_cluster(planned, is_one_instant=is_known or command.is_one_instant)
    return _rewind(command, topology.schema, planned, rewinder)


def _is_one_intact_store(topology: Topology) -> bool:
    """Return whether one store has all data, and no index can be awaiting an earlier reset."""
    rewinds = topology.schema.rewinds
    was_torn = rewinds.loss_ms > 0 or (rewinds.is_torn and not rewinds.is_one_instant)
    return len(topology.members) == 1 and not (was_torn or topology.moved)


def _rewind(
    command: RestoreCommand, before: Schema, planned: Topology, rewinder: Rewinder
) -> Topology:
    if isinstance(command, LoadClusterRestore):
        return rewinder.rewind_cluster(planned, is_torn=False)
    ended = {*before.restores.open}.difference(planned.schema.restores.open)
    created = {each.created for each in ended if each.tables}
    for table in planned.schema.tables:
        if table.is_strong and (table.name,) in created:  # a transactional one has two names
            return rewinder.rewind_table(planned, table.id)
    return planned


def _apply(command: RestoreCommand, topology: Topology, limits: Limits, id_gap: int) -> Schema:
    schema, restores = topology.schema, topology.schema.restores
    running = restores.of_cluster
    match command:
        case MarkRestored() if running is None:
            return schema
        case BeginClusterRestore(token, snapshot, began_ms) if running is None:
            return _open(schema, Restore(token, snapshot, began_ms))
        case LoadClusterRestore(token, snapshot, ms, gap, tables) if (
            running is not None and gap > 0
        ):
            new = _split_names(tables)
            kept = {table.name for table in schema.tables}.difference(running.created)
            created = tuple(name for name, _ in new if name not in kept)
            schema = _replace_tables(topology, new, limits, id_gap)
            return _open(schema, Restore(token, snapshot, ms, (), created, gap))
        case EndClusterRestore(token) if running and running.token == token and running.gap:
            return schema._replace(restores=restores._replace(open=(), finished=running.snapshot))
        case AbortClusterRestore(token) if running and running.token == token:
            if not running.gap:
                return _close(schema, running)
            kept_tables = [asdict(t) for t in schema.tables if t.name not in running.created]
            return _replace_tables(topology, _split_names(kept_tables), limits, id_gap)
        case BeginTableRestore(names, token, snapshot, ms, is_new):
            _check_closable(names, restores)
            return _open(schema, Restore(token, snapshot, ms, names, names if is_new else ()))
        case EndTableRestore(names, token):
            for restore in restores.open:
                if (restore.tables, restore.token) == (names, token):
                    return _close(schema, restore)
    raise InvalidRequest(
        f"`{command.action}` does not fit the restores in progress; see `dynamo status`"
    )


def _open(schema: Schema, restore: Restore) -> Schema:
    if max(map(len, (restore.token, restore.snapshot, *restore.tables))) > TEXT_MAX:
        raise InvalidRequest(f"a restore's token, snapshot and names have at most {TEXT_MAX} bytes")
    return schema._replace(restores=schema.restores._replace(open=(*schema.restores.open, restore)))


def _close(schema: Schema, restore: Restore) -> Schema:
    others = tuple(each for each in schema.restores.open if each != restore)
    return schema._replace(restores=schema.restores._replace(open=others))


def _replace_tables(topology: Topology, tables: NewTables, limits: Limits, id_gap: int) -> Schema:
    """Drop every table, and create `tables` under new ids. No restore is open in the result."""
    schema = topology.schema
    for table in schema.tables:
        schema = schema.without(table.name)
    schema = skip_ids(schema, id_gap)
    first_id = schema.next_id
    for name, options in tables:
        schema = schema.created(name, options, topology.ring.holders, limits)
        _check_regions(schema.tables[-1], topology.ring)
    return schema._replace(restores=Restores((), first_id, schema.next_id, topology.epoch + 1))


def _check_regions(table: TableConfig, ring: Ring) -> None:
    if ring.regions and not table.regions:
        raise InvalidRequest(f"table {table.name} names no regions; restore with a newer `dynamo`")
    try:
        if table.regions:
            check_table_regions(table.name, table.regions, ring.count_holders())
    except ConfigError as error:
        raise InvalidRequest(str(error)) from error


def _split_names(tables: Iterable[Mapping[str, Any]]) -> NewTables:
    return [
        (table["name"], {key: value for key, value in table.items() if key not in ("id", "name")})
        for table in tables
    ]


def _check_closable(names: tuple[str, ...], restores: Restores) -> None:
    if any(map(restores.find, names)):
        raise InvalidRequest(f"table {names[0]} is being restored already; see `dynamo status`")
    if len(restores.open) >= TABLE_RESTORES_MAX:
        raise InvalidRequest(f"{TABLE_RESTORES_MAX} restores are unfinished; finish or abort one")
