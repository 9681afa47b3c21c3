"""Decide which tables a restore point has whole (design/backups.md#restore-points).

Invariant: a table is complete only if fewer logs are missing than had to acknowledge any of its
writes since none was. Nodes are counted, not owners, so this holds for every ring since then, and
for fallback nodes. A local table needs that in one region; the others get a watermark. The logs of
a node's workers count as one, because the copies of a write are on distinct nodes.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.placements import list_counts
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX, SHARED, is_internal
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo_client._cluster.view import View
from dynamo_client.backups.regions.plan import Planner, RegionFilter, count_copies, find_items
from dynamo_client.backups.regions.scope import Reason, Scope
from dynamo_client.backups.repository.spans import Summary


class Selection(NamedTuple):
    """What an archiver takes of one epoch."""

    view: View
    nodes: tuple[NodeId, ...]
    tables: list[TableConfig]
    skipped: dict[str, Reason]

    def find_region(self, node: NodeId) -> str:
        region = self.view.rings.region_of(node)
        return region.name if region else ""


class Verdict(NamedTuple):
    incomplete: list[str]
    scope: Scope | None
    needs_backup: bool
    """Whether a new backup would complete a table."""


def select_tables(view: View, here: str, from_regions: RegionFilter) -> Selection:
    """Choose the tables as a backup does. Raises InvalidRequest."""
    if not view.ring.regions:
        return Selection(view, view.rings.members, [*view.tables.values()], {})
    planner = Planner(view, here, from_regions)
    skipped = dict(planner.skipped)
    if not any(name.startswith(ITEMS_PREFIX) for name in view.by_name):
        # The first transactional table is about to need them from their beginning.
        skipped = {name: reason for name, reason in skipped.items() if name not in SHARED}
    tables = [table for table in view.tables.values() if table.name not in skipped]
    slots = {slot for table in tables for slot, _ in list_counts(table.placement)}
    return Selection(view, view.rings.members_in(slots) or planner.list_nodes(), tables, skipped)


def judge_point(
    summary: Summary, selection: Selection, missing: Mapping[str, str], time_ms: int
) -> Verdict:
    """Judge a point, and update `summary`. `missing` has the region of each unread member."""
    nodes = {(node_of(member), region) for member, region in missing.items()}
    view, regions = selection.view, [region for _, region in nodes]
    names = {slot: name for name, slot in view.ring.slots}
    summary.omitted.update(view.by_name[name].id for name in selection.skipped)
    known, summary.copies = summary.copies if missing else {}, {}
    whole_ms, summary.whole_ms = summary.whole_ms, {}
    broken, watermarks = set[str](), dict[str, dict[str, int]]()
    for table in selection.tables:
        is_local = isinstance(table, RegionalTable) and not table.is_global
        copies = count_copies(table) if is_local else table.w_least
        summary.copies[str(table.id)] = copies = min(copies, known.get(str(table.id), copies))
        if not isinstance(table, RegionalTable):
            is_whole = len(nodes) < copies
        elif table.is_global:
            is_whole = _count_missing_copies(table, names, regions) < copies
        else:
            behind = {}
            for slot, _ in list_counts(table.placement):
                key = f"{table.id} {names[slot]}"
                if regions.count(names[slot]) + regions.count("") >= copies:
                    behind[names[slot]] = summary.whole_ms[key] = whole_ms.get(key, 0)
                else:
                    summary.whole_ms[key] = time_ms
            is_whole = any(names[slot] not in behind for slot in table.serving_slots)
            if is_whole and behind:
                watermarks[table.name] = behind
        if not is_whole:
            broken.add(table.name)
    omitted = {table.name for table in selection.tables if table.id in summary.omitted}
    scope = Scope(names=[*names.values()], skipped=selection.skipped, watermarks=watermarks)
    return Verdict(
        _add_dependents(broken | omitted, view.by_name),
        scope if names else None,
        bool(omitted.difference(_add_dependents(broken, view.by_name))),
    )


def _count_missing_copies(table: TableConfig, names: Mapping[int, str], missing: list[str]) -> int:
    """A region has only so many of a write's copies. One that has left may have had any."""
    counts = {names[slot]: count for slot, count in list_counts(table.placement)}
    vacated = table.vacated_slots if isinstance(table, RegionalTable) else ()
    unused = {name for slot, name in names.items() if slot not in vacated} - counts.keys()
    return sum(
        min(missing.count(region), counts.get(region, len(missing)))
        for region in {*missing} - unused
    )


def _add_dependents(broken: set[str], known: Collection[str]) -> list[str]:
    """A transactional table needs its index, its log and the shared tables."""
    families = {find_items(name, known) for name in broken}
    return sorted(
        name
        for name in known
        if find_items(name, known) in families or (CATALOG in families and is_internal(name))
    )
