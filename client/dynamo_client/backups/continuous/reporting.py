"""Tells the nodes which tables an archive lacks, for `doctor`, the metrics and the alerts.

An archive that has every table and is not behind sends nothing.
"""

import asyncio
from collections.abc import Collection

from dynamo.model.placements import list_counts
from dynamo.model.system_tables import is_auxiliary
from dynamo.model.types import NodeId
from dynamo_client.backups.continuous.completeness import Selection
from dynamo_client.backups.continuous.node_logs import NodeLogs, shorten_problem
from dynamo_client.backups.continuous.periods import LAG_MS_MAX
from dynamo_client.backups.continuous.restorable import Restorable, describe_times

VALID_INTERVALS = 3
"""How many intervals a report lasts, so that one lost report changes nothing."""


class TableReporter:
    def __init__(self, logs: NodeLogs, interval_s: float) -> None:
        self._logs, self._interval_s = logs, interval_s
        self._valid_ms = round(1000 * VALID_INTERVALS * interval_s)
        self._has_reported = False
        self._standby_due_s = 0.0

    async def report(self, selection: Selection, restorable: Restorable, cause: str) -> None:
        """Report as the working archiver. `cause` is what it is failing at. Raises DynamoError."""
        tables = restorable.own_tables.items()
        late = {name: each for name, each in tables if not restorable.is_recent(each, LAG_MS_MAX)}
        problem = shorten_problem("; ".join(filter(None, [cause, *describe_times(late)])))
        missed = [name for name, reason in selection.skipped.items() if reason != "excluded"]
        if problem or selection.skipped or self._has_reported:
            skipped, missed_by_node = (_assign(selection, it) for it in (selection.skipped, missed))
            bodies = {n: (problem, skipped[n], missed_by_node[n], False) for n in selection.nodes}
            await self._logs.report_tables(bodies, self._valid_ms)
        self._has_reported = bool(problem or selection.skipped)

    async def report_standby(self, selection: Selection, restorable: Restorable) -> list[str]:
        """Report and return the selected tables that the location lacks. Raises DynamoError."""
        names = {table.name for table in selection.tables if not is_auxiliary(table.name)}
        skipped = restorable.skipped.items()
        missed = sorted(name for name, why in skipped if name in names and why != "unreachable")
        if missed and (now_s := asyncio.get_running_loop().time()) >= self._standby_due_s:
            bodies = {n: ("", (), tables, True) for n, tables in _assign(selection, missed).items()}
            await self._logs.report_tables(bodies, self._valid_ms)
            self._standby_due_s = now_s + self._interval_s
        return missed


def _assign(selection: Selection, names: Collection[str]) -> dict[NodeId, tuple[str, ...]]:
    """Return, for each of the selection's nodes, those of the tables that its region stores."""
    view, stored = selection.view, {node: list[str]() for node in selection.nodes}
    for name in sorted(name for name in names if not is_auxiliary(name)):
        slots = {slot for slot, _ in list_counts(view.by_name[name].placement)}
        for node in stored.keys() & view.rings.members_in(slots):
            stored[node].append(name)
    return {node: tuple(tables) for node, tables in stored.items()}
