"""Keeps the system tables replicated as widely as the tables that depend on them.

    shared `tx-` tables   N >= min(3, members that hold data), and >= every transactional table's N
    index rows            N >= that of their table's items

The nodes raise these values of N unasked. They lower them only so that a member can leave, and then
wait a while for that command to be repeated. In a cluster with regions, the rules of
`system_regions` apply instead.

See design/strong-tables.md#resizing.
"""

from collections.abc import Iterable

from dynamo.config import TableConfig
from dynamo.limits import Limits
from dynamo.membership.reconfiguration.system_regions import (
    abandon_impossible_moves,
    advance_moves,
    find_shared_regions,
    list_spare_regions,
)
from dynamo.membership.topology import Topology, with_schema
from dynamo.messages.admin.commands import LeaveNode, MemberCommand, SetMembers, SetWeight
from dynamo.model.schema import Options, Schema
from dynamo.model.system_tables import COMPANION_PREFIXES, ITEMS_PREFIX, SHARED, is_auxiliary
from dynamo.ring.ring import Ring
from dynamo.util.tuples import list_appended

DEFAULT_N = 3
CHECK_MS = 100.0
"""Interval between attempts while a system table has too few replicas."""
HOLD_MS = 60_000.0
"""How long a lowered N stays, unless the number of members changes. Raising it leaves the tables
with fewer replicas after an abandoned `member leave`; lowering it may undo the preparation before a
slow operator repeats the command."""


def find_required_sizes(schema: Schema, holders: int) -> dict[str, int]:
    """Return the least N of each system table and index table, whether or not it exists."""
    indexes = {
        prefix + table.name.removeprefix(ITEMS_PREFIX): table.n
        for table in schema.tables
        if table.is_strong and table.name.startswith(ITEMS_PREFIX)
        for prefix in COMPANION_PREFIXES  # a restore can bring log tables from a regional cluster
    }
    shared = max([min(DEFAULT_N, holders), *indexes.values()])
    return indexes | dict.fromkeys(SHARED, shared)


def find_required_size(schema: Schema, name: str, holders: int) -> int:
    """Return one table's least N that `holders` can provide; 0 if nothing depends on the table."""
    if name not in SHARED:
        prefix = next(filter(name.startswith, COMPANION_PREFIXES), None)
        if prefix is None:
            return 0
        items = ITEMS_PREFIX + name.removeprefix(prefix)
        schema = schema._replace(tables=tuple(t for t in schema.tables if t.name == items))
    return min(find_required_sizes(schema, holders).get(name, 0), holders)


def build_majority_options(n: int) -> Options:
    """Return the settings for N replicas with overlapping quorums."""
    return {"n": n, "r": n // 2 + 1, "w": n // 2 + 1}


def raise_sizes(schema: Schema, holders: int, limits: Limits) -> Schema:
    """Return the schema in which every table has at least its required N."""
    for table, n in _list_shortfalls(schema, holders):
        schema = schema.altered(table.name, build_majority_options(n), holders, limits)
    return schema


def find_holders_after(command: MemberCommand, topology: Topology) -> int | None:
    """Return how many holders a command would leave, if only system tables need more than that."""
    if topology.is_joint and not is_automatic_resize(topology):
        return None
    return find_lowered_n(command, topology.ring, topology.schema.effective_tables())


def find_lowered_n(command: MemberCommand, ring: Ring, tables: Iterable[TableConfig]) -> int | None:
    """Like `find_holders_after`, for a ring that is not changing."""
    if ring.regions:
        return None
    match command:
        case LeaveNode(node) | SetWeight(node, 0):
            holders = ring.holders - any(at.weight > 0 and at.node == node for at in ring.members)
        case SetMembers(nodes):
            holders = sum(each.node.weight > 0 for each in nodes)
        case _:
            return None
    larger = [table.name for table in tables if table.n > holders]
    return holders if holders and larger and all(map(is_auxiliary, larger)) else None


def plan_lowering(topology: Topology, holders: int, limits: Limits) -> Topology | None:
    """Return the epoch that lowers the system tables to fit `holders`, or None if they fit."""
    schema = topology.schema
    for table in topology.schema.tables:
        if is_auxiliary(table.name) and table.n > holders:
            schema = schema.altered(table.name, build_majority_options(holders), holders, limits)
    if schema == topology.schema:
        return None
    return with_schema(topology, schema, f"lower the system tables to N={holders}")


def is_automatic_resize(topology: Topology) -> bool:
    """Return whether the change under way resizes system tables only."""
    return topology.is_resizing and all(each.name in SHARED for each in topology.schema.resizes)


class SystemReplication:
    """Decides when this node proposes to raise the system tables' N."""

    def __init__(self, topology: Topology, limits: Limits) -> None:
        self._topology, self._limits = topology, limits
        self._due_ms: float | None = None
        self._held_at_holders = 0
        """The number of holders while a lowered N must stay; otherwise 0."""
        self._held_until_ms: float | None = None
        self._vacated: set[str] = set()
        """The regions that the shared tables have just left for a `region remove`, although they
        have a use for them."""
        self._planned = topology.schema
        self.follow(topology)

    def follow(self, topology: Topology) -> None:
        """Take note of a newly adopted epoch."""
        before, self._topology = self._topology, topology
        if topology.ring.regions:
            self._follow_regions(before)
            return
        if _lowers_shared_table(before.schema, topology.schema):
            self._held_at_holders, self._held_until_ms = topology.ring.holders, None
        elif topology.ring.holders != self._held_at_holders:
            self._held_at_holders = 0
        is_short = bool(_list_shortfalls(topology.schema, topology.ring.holders))
        self._due_ms = 0.0 if is_short and not topology.is_joint else None

    def deadline(self) -> float | None:
        """Return when to call `plan`, or None if nothing is to be done in this epoch."""
        return self._due_ms

    def plan(self, may_propose: bool, now_ms: float) -> Topology | None:
        """Return the epoch to propose now, if any."""
        self._due_ms = now_ms + CHECK_MS
        topology = self._topology
        if topology.ring.regions:
            return self._plan_moves(may_propose, now_ms)
        if self._held_at_holders:
            if self._held_until_ms is None or topology.schema.before:
                self._held_until_ms = now_ms + HOLD_MS
            if now_ms < self._held_until_ms:
                return None
            self._held_at_holders = 0
        if not may_propose:
            return None
        schema = raise_sizes(topology.schema, topology.ring.holders, self._limits)
        return with_schema(topology, schema, "raise the N of the system tables")

    def _follow_regions(self, before: Topology) -> None:
        topology = self._topology
        if left := _list_shared_regions(before) - _list_shared_regions(topology):
            wanted = find_shared_regions(topology.schema, list_spare_regions(topology))
            if vacated := left.intersection(dict(wanted)):
                self._vacated, self._held_until_ms = vacated, None
        self._planned = self._advance_moves()
        is_due = self._vacated or self._planned != topology.schema
        self._due_ms = 0.0 if is_due and not topology.is_joint else None

    def _plan_moves(self, may_propose: bool, now_ms: float) -> Topology | None:
        topology = self._topology
        if self._vacated:
            if self._held_until_ms is None or topology.schema.before:
                self._held_until_ms = now_ms + HOLD_MS
            if now_ms >= self._held_until_ms:
                self._vacated = set()
                self._follow_regions(topology)
        if not may_propose or self._planned == topology.schema:
            return None
        return with_schema(topology, self._planned, "move transactional tables")

    def _advance_moves(self) -> Schema:
        topology = self._topology
        if topology.is_joint:
            return topology.schema
        spare = [name for name in list_spare_regions(topology) if name not in self._vacated]
        schema = abandon_impossible_moves(topology.schema, topology.ring.count_holders())
        return advance_moves(schema, spare, topology.ring.holders, self._limits)


def _lowers_shared_table(before: Schema, after: Schema) -> bool:
    if list_appended(before.tables, after.tables) is not None:
        return False
    sizes = {table.id: table.n for table in before.tables if table.name in SHARED}
    return any(table.n < sizes.get(table.id, 0) for table in after.tables)


def _list_shared_regions(topology: Topology) -> set[str]:
    tables = topology.schema.tables
    return {name for table in tables if table.name in SHARED for name, _ in table.regions}


def _list_shortfalls(schema: Schema, holders: int) -> list[tuple[TableConfig, int]]:
    """Return each table whose N is too low, with the required one."""
    sizes = {table.n for table in schema.tables}
    if min(sizes, default=holders) >= min(holders, max([DEFAULT_N, *sizes])):
        return []
    required = find_required_sizes(schema, holders)
    return [
        (table, n)
        for table in schema.tables
        if table.n < (n := min(required.get(table.name, 0), holders))
    ]
