"""Choose which tables a snapshot takes, and from which regions (design/backups.md#regions).

Invariants: a table is read only if a selected region stores it. Every write that a region had
acknowledged when the snapshot began is included, unless the scope lists its table as skipped or
has a watermark for that table and region.

A backup normally reads a local table in one region, after waiting for the other regions' writes to
arrive there. If a region's writes have not arrived within five seconds, the backup also reads that
region's replicas, over the WAN.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.model.effective_tables import RegionalTable
from dynamo.model.placements import Placement, count_majority, list_counts, restrict
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX, SHARED, is_internal
from dynamo.model.types import NodeId, TableId
from dynamo.model.workers import count_nodes
from dynamo.ring.quorums import count_needed
from dynamo_client._cluster.view import View
from dynamo_client.backups.regions.scope import Reason, Scope
from dynamo_client.backups.regions.survey import Arrivals, Route
from dynamo_client.backups.snapshots.coverage import Coverage, Requirement

ALL = "all"

RegionFilter = str | Sequence[str] | None
"""Names, as a list or separated by commas, or `all`. None is the client's region."""


class ReadPlan(NamedTuple):
    """What to read, and what that leaves out."""

    tables: dict[NodeId, tuple[TableId, ...]]
    scope: Scope


class _TablePlan(NamedTuple):
    slots: list[int]
    requirements: list[Requirement]
    watermarks: dict[str, int]


class Planner:
    """Plans one snapshot of one epoch."""

    def __init__(self, view: View, here: str, wanted: RegionFilter) -> None:
        """`here` is the client's region. Raises InvalidRequest for a bad filter."""
        self._view, slots = view, dict(view.ring.slots)
        self._names = {slot: name for name, slot in slots.items()}
        self._here = slots.get(here)
        names = select_regions(wanted, here, slots)
        self._selected = {slots[name] for name in names if name in slots}
        tables = [table for table in view.tables.values() if isinstance(table, RegionalTable)]
        stored = {t.name for t in tables if self._selected & {*_list_slots(t.placement)}}
        included = self._complete_families(stored)
        self._tables = [table for table in tables if table.name in included]
        reason: Reason = "elsewhere" if wanted is None else "excluded"
        self.skipped = {table.name: reason for table in tables if table.name not in included}
        self._departed = [
            table.name
            for table in tables
            if table.name in self.skipped and not self._selected.isdisjoint(table.vacated_slots)
        ]
        if tables and not self._tables:
            raise InvalidRequest(
                f"no table is stored in {', '.join(names)}; add --from-regions with one of "
                f"{', '.join(slots)}, or `{ALL}`"
            )

    def list_nodes(self) -> tuple[NodeId, ...]:
        """Return the nodes that may have to be read."""
        slots = {slot for table in self._tables for slot in _list_slots(table.placement)}
        return self._view.rings.members_in(slots or self._selected)

    def list_routes(self, away: Collection[int]) -> set[Route]:
        """Return the watermarks that would let each local table be read in one region."""
        return {
            (origin, source)
            for table in self._tables
            if not (table.is_global or table.is_settling)
            for source in [slot for slot in self._rank_sources(table) if slot not in away][:1]
            for origin in table.slots
            if origin != source
        }

    def plan(self, coverage: Coverage, arrivals: Arrivals) -> ReadPlan:
        """Plan for the pinned nodes; `arrivals` must be older than their views.

        `coverage` enforces the plan from then on. Raises Unavailable if a table is unreadable
        although its regions are up, or if no table is readable.
        """
        plans = {table.name: self._plan_table(table, coverage, arrivals) for table in self._tables}
        lost = self._find_lost_slots(coverage)
        readable = set()
        for table in self._tables:
            requirements = plans[table.name].requirements
            if all(map(coverage.meets, requirements)):
                readable.add(table.name)
            elif lost.isdisjoint(_list_slots(table.placement)) or len(self._names) == 1:
                coverage.require(requirements)
        included = self._drop_broken_families(readable)
        if self._tables and not included:
            problem = "no table has enough readable replicas; retry when the regions have recovered"
            raise Failure(Code.NOT_SERVING, problem, causes=tuple(coverage.lacking.items())).error()
        scope = Scope(names=[*self._names.values()], skipped={**self.skipped}, watermarks={})
        if self._departed:
            scope["departed"] = self._departed
        by_node, required = defaultdict[NodeId, list[TableId]](list), list[Requirement]()
        for table in self._tables:
            if table.name not in included:
                scope["skipped"][table.name] = "unreachable"
                continue
            slots, requirements, watermarks = plans[table.name]
            required += requirements
            if watermarks:
                scope["watermarks"][table.name] = watermarks
            for node in self._view.rings.members_in(slots):
                by_node[node].append(table.id)
        coverage.require(required)
        return ReadPlan({node: tuple(ids) for node, ids in by_node.items()}, scope)

    def _plan_table(
        self, table: RegionalTable, coverage: Coverage, arrivals: Arrivals
    ) -> _TablePlan:
        before, after = table.sides
        if table.is_global:
            sides = ((before, table.w_least), (after, count_majority(after)))
            requirements = [Requirement(table, *side) for side in sides]
            return _TablePlan(_list_slots(table.placement), requirements, {})
        # A region that the table is moving into has acknowledged none of its writes.
        needs = {
            slot: Requirement(table, restrict(table.placement, slot), count_copies(table))
            for slot in _list_slots(before)
        }
        ranked = self._rank_sources(table)
        source = next((slot for slot in ranked if coverage.meets(needs[slot])), ranked[0])
        behind = [
            slot
            for slot in needs
            if slot != source and (table.is_settling or not arrivals.is_current((slot, source)))
        ]
        whole = [source, *(slot for slot in behind if coverage.meets(needs[slot]))]
        serving = [slot for slot in whole if slot in ranked]
        watermarks = {
            self._names[origin]: max(arrivals.watermarks.get((origin, at), 0) for at in serving)
            for origin in behind
            if origin not in whole
        }
        return _TablePlan([source, *behind], [needs[slot] for slot in whole], watermarks)

    def _rank_sources(self, table: RegionalTable) -> list[int]:
        return sorted(table.serving_slots, key=lambda slot: slot != self._here)

    def _find_lost_slots(self, coverage: Coverage) -> set[int]:
        """Return the regions in which at least half of the nodes are not fully readable."""
        return {
            region.slot
            for region in self._view.ring.regions
            if 2 * count_nodes(coverage.lacking.keys() & region.members)
            >= count_nodes(region.members)
        }

    def _complete_families(self, names: set[str]) -> set[str]:
        """Let the tables behind a transactional table follow the one with its items."""
        known = self._view.by_name
        if CATALOG not in known:
            return names
        chosen = {name for name in known if find_items(name, known) in names}
        has_items = any(name.startswith(ITEMS_PREFIX) for name in chosen)
        return chosen | (known.keys() & SHARED) if has_items else chosen

    def _drop_broken_families(self, readable: set[str]) -> set[str]:
        """A transactional table is of no use without its index, its log and the shared tables."""
        known = self._view.by_name
        missing = {table.name for table in self._tables} - readable
        if CATALOG not in known:
            return readable
        if not missing.isdisjoint(SHARED):
            return {name for name in readable if not is_internal(name)}
        broken = {find_items(name, known) for name in missing}
        return {name for name in readable if find_items(name, known) not in broken}


def select_regions(wanted: RegionFilter, here: str, known: Collection[str]) -> list[str]:
    """Return the regions whose tables a client in `here` copies. Raises InvalidRequest."""
    if wanted is None:
        return [here]
    names = [name.strip() for name in wanted.split(",")] if isinstance(wanted, str) else [*wanted]
    if names == [ALL] and ALL not in known:
        return [*known]
    if not names or any(name not in known for name in names):
        raise InvalidRequest(
            f"--from-regions {wanted!r} must be `{ALL}`, or some of {', '.join(known)}"
        )
    return names


def find_items(name: str, known: Collection[str]) -> str:
    """Return the table whose fate this one shares: its items' table, the catalog or itself."""
    if name in SHARED:
        return CATALOG
    items = ITEMS_PREFIX + name.partition(".")[2]
    return items if is_internal(name) and items in known else name


def count_copies(table: TableConfig) -> int:
    """Return how many owners in a region have each write of a local table."""
    return min(table.w_least, count_needed(table, table.w))


def _list_slots(placement: Placement) -> list[int]:
    return [slot for slot, _ in list_counts(placement)]
