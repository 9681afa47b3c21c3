"""Reports a table's regions, and keeps a move from taking another table's data along."""

from collections.abc import Mapping, Sequence, Set

from dynamo.config import TableConfig, check_table_regions
from dynamo.errors import InvalidRequest
from dynamo.limits import ConfigError
from dynamo.model.system_tables import shorten_name
from dynamo.model.transactional_regions import (
    Regions,
    choose_shared_regions,
    find_targets,
    holds_items,
    list_dependencies,
)
from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import COMMITS
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.schema import TableRegions
from dynamo.transactions.storage import layout
from dynamo.transactions.upkeep.sweep import sweep_items

_REASON = "it began before the cluster had regions, so it is in the shared tx-log"


def describe_regions(tables: Sequence[TableConfig], name: str) -> TableRegions:
    """Return a transactional table's regions, given the store's tables."""
    by_name, suffix = {table.name: table for table in tables}, shorten_name(name)
    target, items = find_targets(tables).get(suffix, ()), by_name.get(layout.name_items(name))
    if not target or items is None:
        return TableRegions(dict(target), bool(target))
    related = [items, *(by_name[each] for each in list_dependencies(suffix) if each in by_name)]
    is_moving = items.regions != target or any(table.is_settling for table in related)
    return TableRegions(dict(target), is_moving)


async def prepare_regions(engine: Engine, name: str, regions: Regions) -> None:
    """Make sure that the shared tables hold no keys that must not follow a table to `regions`.

    Only what was written before the cluster had regions can have any. Raises InvalidRequest.
    """
    store = engine.store
    await store.find_table(layout.CATALOG, refresh=True)
    tables = store.list_tables()
    if not tables:
        raise InvalidRequest("the cluster has no regions; name its first with `dynamo region init`")
    holders = store.count_holders()
    try:
        check_table_regions(name, regions, holders)
    except ConfigError as error:
        raise InvalidRequest(str(error)) from None
    targets = find_targets(tables)
    left = dict(targets.get(shorten_name(name), ())).keys() - dict(regions).keys()
    targets[shorten_name(name)] = regions
    present = {at for table in tables if table.name == layout.LOG for at, _ in table.regions}
    spare = sorted((at for at in holders if holders[at]), key=lambda at: at not in present)
    final = dict(choose_shared_regions([*targets.values()], spare))
    await _check_own_log(engine, name, left & final.keys())
    placements = [*targets.values(), *(table.regions for table in tables if holds_items(table))]
    if gained := {*final, *dict(choose_shared_regions(placements, spare))} - present:
        await sweep_items(engine, COMMITS)  # older marks name keys
        await _check_other_logs(engine, name, targets, gained)


async def _check_own_log(engine: Engine, name: str, left: Set[str]) -> None:
    """`left` are the regions that the table leaves and the shared tables do not."""
    definition = left and await engine.catalog.read(name, engine.store.now_ms() + TIMEOUT_MS)
    if definition and definition.log and not layout.is_own_log(definition.log.id):
        raise InvalidRequest(
            f"the change log of {name} would stay in {', '.join(sorted(left))}: {_REASON}; switch "
            "it off first, and on again if you need it"
        )


async def _check_other_logs(
    engine: Engine, name: str, targets: Mapping[str, Regions], gained: Set[str]
) -> None:
    definitions = await engine.catalog.read_all(engine.store.now_ms() + TIMEOUT_MS)
    for other, definition in definitions.items():
        foreign = gained - dict(targets.get(shorten_name(other), ())).keys()
        if foreign and not all(layout.is_own_log(log.id) for log in definition.logs):
            raise InvalidRequest(
                f"the change log of {other} would be copied to {', '.join(sorted(foreign))}: "
                f"{_REASON}; switch it off and on, and retry when the old log has expired after a "
                f"day, or accept the copy by running `dynamo table alter {layout.name_items(name)} "
                "regions=...` on the existing table, as a cluster administrator"
            )
