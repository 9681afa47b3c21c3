"""Decide which tables a restore point has whole (design/backups.md#restore-points).

Invariant: a table is complete only if each write has fewer missing logs among its owners than had
to acknowledge it. A local table needs that in one region; the others get a watermark.

A write that one point has, all later points have. So only the owners since the table's last
complete point matter: those of this point and the previous one. If there may have been others, any
missing node counts as an owner, until enough nodes return or a new backup begins. The workers of a
node then count as one, because the copies of a write are on distinct nodes.

Any W nodes can acknowledge a sloppy write, even while cut off from the rest. With that many
missing, the table is complete but *exposed*: its restore warns, as a backup does.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.placements import Placement, list_counts, restrict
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


class OwnerHistory(NamedTuple):
    """What an archiver knows of the owners before a point."""

    base_epoch: int
    """They have not changed since this epoch began."""
    previous: View | None
    """The view of the span's previous point, if this archiver judged it."""


class Verdict(NamedTuple):
    incomplete: list[str]
    scope: Scope | None
    needs_backup: bool
    """Whether a new backup would complete a table."""
    exposed: list[str]
    """The complete tables that may lack writes to fallback nodes."""


class _MissingOwners:
    """Counts the missing owners of partitions, in the rings of some views."""

    def __init__(self, views: Collection[View], missing: Collection[str]) -> None:
        self._views, self._missing = views, [*map(NodeId, missing)]
        self._counts: dict[tuple[int, Placement], int] = {}

    def count_most(self, table: TableConfig, slot: int | None) -> int:
        """Return the most that any partition of a table lacks, in one region or in all."""
        found = [(at, at.tables[table.id].placement) for at in self._views if table.id in at.tables]
        return max(self._count(at, n if slot is None else restrict(n, slot)) for at, n in found)

    def _count(self, view: View, owners: Placement) -> int:
        key = view.ring.epoch, owners
        if owners and key not in self._counts:
            counts = Counter(
                (side, partition)
                for side, ring in enumerate(view.rings.both)
                for node in self._missing
                for partition in ring.primaries_of(node, owners)
            )
            self._counts[key] = max(counts.values(), default=0)
        return self._counts.get(key, 0)


class _LogCoverage:
    """Decides whether the logs of one point cover a table, and notes that in the summary."""

    def __init__(
        self, summary: Summary, missing: Collection[str], view: View, since: OwnerHistory
    ) -> None:
        last_epoch, previous = max(summary.epoch, summary.judged_epoch), since.previous
        self._have_owners_changed = since.base_epoch > last_epoch
        self._is_history_known, views = not self._have_owners_changed, [view]
        if previous and previous.ring.epoch == last_epoch == since.base_epoch - 1:
            self._is_history_known, views = True, [previous, view]
        self._recent, self._current = (
            _MissingOwners(views, missing),
            _MissingOwners([view], missing),
        )
        self._summary, self._was_unknown = summary, summary.unknown_owners
        summary.judged_epoch, summary.unknown_owners = view.ring.epoch, set()
        self.exposed: set[str] = set()
        self.uncovered_now: set[str] = set()
        """The tables that lack too many of their current owners, which no backup can help."""

    def covers(self, table: TableConfig, copies: int, nodes: int, slot: int | None = None) -> bool:
        """Each write is on `copies` nodes, and the logs of `nodes` possible holders are missing."""
        if nodes < copies:
            return True
        is_known = self._is_history_known and table.id not in self._was_unknown
        if is_known and self._recent.count_most(table, slot) < copies:
            if table.sloppy and not table.is_strong:
                self.exposed.add(table.name)
            return True
        if self._have_owners_changed or not is_known:
            self._summary.unknown_owners.add(table.id)
        if self._current.count_most(table, slot) >= copies:
            self.uncovered_now.add(table.name)
        return False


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
    summary: Summary,
    selection: Selection,
    missing: Mapping[str, str],
    time_ms: int,
    history: OwnerHistory,
) -> Verdict:
    """Judge a point, and update `summary`. `missing` has the region of each unread member."""
    nodes = {(node_of(member), region) for member, region in missing.items()}
    view, regions = selection.view, [region for _, region in nodes]
    names = {slot: name for name, slot in view.ring.slots}
    summary.omitted.update(view.by_name[name].id for name in selection.skipped)
    known, summary.copies = summary.copies if missing else {}, {}
    whole_ms, summary.whole_ms = summary.whole_ms, {}
    broken, watermarks = set[str](), dict[str, dict[str, int]]()
    logs = _LogCoverage(summary, missing, view, history)
    for table in selection.tables:
        is_local = isinstance(table, RegionalTable) and not table.is_global
        copies = count_copies(table) if is_local else table.w_least
        summary.copies[str(table.id)] = copies = min(copies, known.get(str(table.id), copies))
        if not isinstance(table, RegionalTable):
            is_whole = logs.covers(table, copies, len(nodes))
        elif table.is_global:
            is_whole = logs.covers(table, copies, _count_missing_copies(table, names, regions))
        else:
            behind = {}
            for slot, _ in list_counts(table.placement):
                key = f"{table.id} {names[slot]}"
                absent = regions.count(names[slot]) + regions.count("")
                if not logs.covers(table, copies, absent, slot):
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
    incomplete = _add_dependents(broken | omitted, view.by_name)
    unreadable = _add_dependents(broken & logs.uncovered_now, view.by_name)
    return Verdict(
        incomplete,
        scope if names else None,
        bool((broken | omitted).difference(unreadable)),
        sorted(logs.exposed.difference(incomplete)),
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
