"""Moves transactional tables between regions, after the tables that they depend on.

    command ─▶ `tx-index.NAME` records the target ─▶ the shared, index and log tables span the old
    regions and the new ─▶ `tx.NAME` moves ─▶ the others leave the old regions

Invariant: commit records, receipts, index rows and the log survive the loss of every region that
the items survive. The schema alone records a move, so any node continues it.

See design/regions.md#transactional-tables.
"""

from collections.abc import Collection, Mapping, Sequence

from dynamo.config import TableConfig, format_regions
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.limits import Limits
from dynamo.membership.topology import Topology
from dynamo.model.effective_tables import get_target, with_target
from dynamo.model.schema import Options, Schema
from dynamo.model.system_tables import (
    CATALOG,
    COMPANION_PREFIXES,
    GATEWAY_JOBS,
    INDEX_PREFIX,
    ITEMS_PREFIX,
    SHARED,
)
from dynamo.model.transactional_regions import (
    Regions,
    choose_shared_regions,
    find_targets,
    holds_items,
    is_for_jobs,
    list_dependencies,
    protects,
)

_ROWS: Options = {"conflict_rule": "lww", "quorum": "global"}
_OWN_PREFIXES = (ITEMS_PREFIX, INDEX_PREFIX)
_PLACEMENT_OPTIONS = ("regions", "n", "r", "w", "quorum")


def list_spare_regions(topology: Topology) -> list[str]:
    """Return the regions that could take a replica of the shared tables, oldest first."""
    voters, holders = {each.node for each in topology.voters}, topology.ring.count_holders()
    regions = topology.ring.regions
    return [each.name for each in regions if holders[each.name] and voters.issuperset(each.members)]


def advance_moves(schema: Schema, spare: Sequence[str], holders: int, limits: Limits) -> Schema:
    """Return the schema in which every move that can begin has begun.

    The shared tables use the regions of transactional tables and, if they need a third, one of
    `spare`. To clear a region of them, leave it out; the nodes then keep off it for `HOLD_MS`.
    """
    targets = find_targets(schema.tables)
    if not (shared := find_shared_regions(schema, spare)):
        return schema
    if GATEWAY_JOBS in targets and len(targets) > 1:
        targets[GATEWAY_JOBS] = shared
    for old in filter(holds_items, schema.before):  # the other tables still cover the old regions
        if old.regions == targets[old.name.removeprefix(ITEMS_PREFIX)]:
            schema = _move(schema, schema.table(old.name), old.regions, holders, limits)
    wanted = dict.fromkeys(SHARED, find_shared_regions(schema, spare))
    used = _list_used_regions(schema)
    for suffix, target in targets.items():
        span = choose_shared_regions([target, *used.get(suffix, ())], ())
        wanted |= {prefix + suffix: span for prefix in COMPANION_PREFIXES}
    for table in schema.tables:
        if table.name in wanted:
            schema = _move(schema, table, wanted[table.name], holders, limits)
    settling = {table.name for table in schema.before}
    for table in filter(holds_items, schema.tables):
        suffix = table.name.removeprefix(ITEMS_PREFIX)
        if settling.isdisjoint(list_dependencies(suffix)):
            schema = _move(schema, table, targets[suffix], holders, limits)
    return _set_targets(schema, targets)


def reset_targets(schema: Schema, names: Collection[str]) -> Schema:
    """Keep the nodes from moving transactional tables whose items or index are among `names`."""
    suffixes = {name.partition(".")[2] for name in names if name.startswith(_OWN_PREFIXES)}
    kept = [table for table in schema.tables if table.name.partition(".")[2] in suffixes]
    targets = {t.name.partition(".")[2]: t.regions for t in sorted(kept, key=holds_items)}
    return _set_targets(schema, targets)


def abandon_impossible_moves(schema: Schema, holders: Mapping[str, int]) -> Schema:
    """End the moves whose target has lost the members for it. `holders` counts them by region."""
    names = [
        table.name
        for table in schema.tables
        if any(holders.get(region, 0) < count for region, count in get_target(table))
    ]
    return reset_targets(schema, names)


def apply_internal_command(
    action: str, name: str, options: Options, topology: Topology, limits: Limits, default: Options
) -> Schema:
    """Create or alter an internal table. `default` has the regions of a table that names none.

    Raises InvalidRequest, or Unavailable until the shared tables have moved.
    """
    schema = abandon_impossible_moves(topology.schema, topology.ring.count_holders())
    holders = topology.ring.holders
    spare = list_spare_regions(topology)
    if action == "create table":
        return _create(schema, name, options, default, topology, limits)
    targets, suffix = find_targets(schema.tables), name.partition(".")[2]
    if options.keys().isdisjoint(_PLACEMENT_OPTIONS):
        return _set_targets(schema.altered(name, options, holders, limits), targets)
    if holds_items(schema.table(name)) and not (is_for_jobs(name) and len(targets) > 1):
        return advance_moves(
            _retarget(schema, name, options, holders, limits), spare, holders, limits
        )
    if suffix in targets or (name in SHARED and targets):
        raise InvalidRequest(
            f"the nodes keep {name} where the transactional tables need it; alter the regions of "
            "those tables instead"
        )
    return schema.altered(name, options, holders, limits)


def find_shared_regions(schema: Schema, spare: Sequence[str]) -> Regions:
    """Return where the shared tables belong; nothing if no table depends on them."""
    current = _find_regions(schema, CATALOG)
    targets = find_targets(schema.tables)
    items = [table for table in (*schema.tables, *schema.before) if holds_items(table)]
    if len(targets) > 1:
        targets.pop(GATEWAY_JOBS, None)
        items = [table for table in items if not is_for_jobs(table.name)]
    tables = [*targets.values(), *(table.regions for table in items)]
    if not (tables and current):
        return ()
    chosen = choose_shared_regions(tables, sorted(spare, key=lambda at: at not in dict(current)))
    return current if dict(chosen) == dict(current) and len(set(tables)) > 1 else chosen


def _list_used_regions(schema: Schema) -> dict[str, list[Regions]]:
    """Return where the items of each transactional table are; during a move, both sides."""
    used: dict[str, list[Regions]] = {}
    for table in filter(holds_items, (*schema.tables, *schema.before)):
        used.setdefault(table.name.removeprefix(ITEMS_PREFIX), []).append(table.regions)
    return used


def _set_targets(schema: Schema, targets: Mapping[str, Regions]) -> Schema:
    by_index = {INDEX_PREFIX + suffix: target for suffix, target in targets.items()}
    tables = [
        with_target(table, by_index[table.name])
        if table.name in by_index and not table.is_strong and table.regions
        else table
        for table in schema.tables
    ]
    return schema._replace(tables=tuple(tables))


def _create(
    schema: Schema,
    name: str,
    options: Options,
    default: Options,
    topology: Topology,
    limits: Limits,
) -> Schema:
    spare, holders = list_spare_regions(topology), topology.ring.holders
    suffix = name.partition(".")[2]
    target = _find_regions(schema, INDEX_PREFIX + suffix) or find_targets(schema.tables).get(
        suffix, ()
    )
    if name in SHARED:
        target = next((table.regions for table in schema.tables if table.name in SHARED), ())
    regions = target or options.get("regions") or default["regions"]
    rows = {} if options.get("conflict_rule") == "strong" else {"quorum": "global"}
    created = schema.created(name, {**options, **rows, "regions": regions}, holders, limits)
    table = created.table(name)
    if not holds_items(table) or _is_protected(created, table.regions, spare):
        return created
    if not target:  # nothing tells the nodes to move the shared tables
        if options.get("regions"):
            raise InvalidRequest(f"{name} is internal; create it with db.transactions.create_table")
        regions = _find_regions(schema, CATALOG)
        return schema.created(name, {**options, "regions": regions}, holders, limits)
    shared = format_regions(find_shared_regions(created, spare))
    when = "after the ring change" if topology.is_changing_ring else "while all members are up"
    reason = (
        f"the shared tx- tables must first move to {shared}, which they do {when}; "
        "the nodes then finish creating the table"
    )
    raise Failure(Code.NOT_SERVING, reason).error()


def _is_protected(schema: Schema, regions: Regions, spare: Sequence[str]) -> bool:
    """Return whether the shared tables survive what a table does, or as much as they can."""
    best = dict(find_shared_regions(schema, spare))
    return all(
        protects(table.regions, regions) or dict(table.regions) == best
        for table in (*schema.tables, *schema.before)
        if table.name in SHARED
    )


def _retarget(schema: Schema, name: str, options: Options, holders: int, limits: Limits) -> Schema:
    """Record the target that `options` ask for, and give the items the other settings."""
    suffix, items = name.removeprefix(ITEMS_PREFIX), schema.table(name)
    others = {key: value for key, value in options.items() if key not in _PLACEMENT_OPTIONS}
    size = {key: options[key] for key in ("regions", "n") if key in options}
    draft = schema._replace(before=())
    try:
        wanted = draft.altered(name, size, holders, limits).table(name).regions
    except InvalidRequest as error:
        if "already has" not in str(error):
            raise
        wanted = items.regions
    if not wanted:
        raise InvalidRequest(f"{suffix} needs at least one region, such as eu:3")
    if any(getattr(items, key, None) != value for key, value in others.items()):
        schema = schema.altered(name, others, holders, limits)
    elif wanted == find_targets(schema.tables)[suffix]:
        raise InvalidRequest(f"{name} already has these settings")
    index = INDEX_PREFIX + suffix
    if not _find_regions(schema, index):
        schema = schema.created(index, {**_ROWS, "regions": items.regions}, holders, limits)
    return _set_targets(schema, {suffix: wanted})


def _move(
    schema: Schema, table: TableConfig, regions: Regions, holders: int, limits: Limits
) -> Schema:
    """Take the next step towards `regions`. Rows from before `region init` become global first."""
    if not table.is_global:
        is_possible = len(table.regions) == 1
        options = {"quorum": "global"}
        return schema.altered(table.name, options, holders, limits) if is_possible else schema
    is_local = any(each.id == table.id and not each.is_global for each in schema.before)
    if is_local or table.regions == regions:
        return schema
    return schema.altered(table.name, {"regions": regions}, holders, limits)


def _find_regions(schema: Schema, name: str) -> Regions:
    return next((table.regions for table in schema.tables if table.name == name), ())
