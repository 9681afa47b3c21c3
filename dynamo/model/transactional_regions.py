"""In which regions transactional tables and the tables behind them belong.

A table's *target* is recorded in its index table, and all its tables move there. The shared
`tx-` tables must survive the loss of every region that some transactional table survives. The
jobs table of the DynamoDB gateways follows them while there is any other table
(design/regions.md#transactional-tables).

See design/regions.md#transactional-tables.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TypeAlias

from dynamo.model.effective_tables import get_target
from dynamo.model.system_tables import (
    COMPANION_PREFIXES,
    GATEWAY_JOBS,
    INDEX_PREFIX,
    ITEMS_PREFIX,
    SHARED,
)
from dynamo.model.table_config import TableConfig

Regions: TypeAlias = tuple[tuple[str, int], ...]
"""Replicas by region, home first."""


def find_targets(tables: Iterable[TableConfig]) -> dict[str, Regions]:
    """Return each transactional table's target, by what follows the prefix in its tables' names."""
    targets: dict[str, Regions] = {}
    for table in tables:
        if table.name.startswith(INDEX_PREFIX) and not table.is_strong:
            targets[table.name.removeprefix(INDEX_PREFIX)] = get_target(table)
        elif holds_items(table):
            targets.setdefault(table.name.removeprefix(ITEMS_PREFIX), table.regions)
    return targets


def is_moving(tables: Sequence[TableConfig], suffix: str) -> bool:
    """Return whether one of a table's own tables has yet to settle at its target."""
    target = find_targets(tables).get(suffix)
    names = {prefix + suffix for prefix in (ITEMS_PREFIX, *COMPANION_PREFIXES)}
    return any(t.is_settling or t.regions != target for t in tables if t.name in names)


def is_for_jobs(name: str) -> bool:
    """Return whether a table of the store is part of the gateways' jobs table."""
    return name in (ITEMS_PREFIX + GATEWAY_JOBS, INDEX_PREFIX + GATEWAY_JOBS)


def holds_items(table: TableConfig) -> bool:
    return table.is_strong and table.name.startswith(ITEMS_PREFIX)


def list_dependencies(suffix: str) -> tuple[str, ...]:
    """Return the names of the tables that move before `tx.SUFFIX` does. Some may not exist."""
    return (*SHARED, *(prefix + suffix for prefix in COMPANION_PREFIXES))


def choose_shared_regions(tables: Sequence[Regions], spare: Sequence[str]) -> Regions:
    """Return the regions of the shared tables, given those of the transactional ones.

    One of the `spare` regions is added if two regions cannot protect all tables. No region gets
    more replicas than some table has there, so the shared tables never keep a member from leaving.
    """
    most: dict[str, int] = {}
    for regions in tables:
        for name, count in regions:
            most[name] = max(most.get(name, 0), count)
    for widest in sorted(tables, key=lambda regions: (-len(regions), -_count(regions))):
        if all(protects(widest, regions) for regions in tables):
            return widest
    added = [name for name in spare if name not in most][: max(3 - len(most), 0)]
    return spread_replicas(most | dict.fromkeys(added, 1))


def spread_replicas(most: Mapping[str, int]) -> Regions:
    """Return replicas for these regions, at most as many as given: 3, 2+2, 2+2+1 or 2+1+1+1.

    If the regions are too small for that, or more than four, each gets one.
    """
    if len(most) == 1:
        return tuple((name, min(count, 3)) for name, count in most.items())
    pairs = {2: 2, 3: 2, 4: 1}.get(len(most), 0)
    doubled = [name for name in most if most[name] > 1][:pairs]
    return tuple((name, 2 if name in doubled and len(doubled) == pairs else 1) for name in most)


def protects(shared: Regions, table: Regions) -> bool:
    """Return whether the loss of any one region harms `shared` no more than it harms `table`."""
    return all(_rate_loss(shared, name) <= _rate_loss(table, name) for name, _ in shared)


def _rate_loss(regions: Regions, lost: str) -> int:
    """Return 0 if a majority remains, 1 if only every write does, and otherwise 2."""
    twice, total = 2 * dict(regions).get(lost, 0), _count(regions)
    return (twice >= total) + (twice > total)


def _count(regions: Regions) -> int:
    return sum(count for _, count in regions)
