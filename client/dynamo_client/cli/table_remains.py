"""Find out what the regions that a table has left still have of it (design/regions.md#residency).

Invariant: nothing is reported only if every member of those regions has said that it erased the
table, or has no files, and has no store set aside from which it has not.
"""

import asyncio
import time
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import NamedTuple

from dynamo.model.effective_tables import list_vacated_slots
from dynamo.model.system_tables import COMPANION_PREFIXES, ITEMS_PREFIX, LOG
from dynamo.model.types import NodeId
from dynamo.toolkit.health.reports import NodeReport, Vitals, fetch_report
from dynamo_client.cli.table_move import POLL_S, REPORT_INTERVAL_S
from dynamo_client.database import Database

STALLED_MS = 60_000
"""The lag from which a continuous backup is not expected to catch up by itself."""

_STEPS = {
    "": "has yet to learn of the move",
    "handoff": "is handing over its records",
    "rewrite": "is rewriting its store",
    "log": "is deleting its old log",
}


class Remainder(NamedTuple):
    """One reason why a node may still have a table's keys or values."""

    text: str
    needs_operator: bool


async def find_remains(db: Database, name: str) -> list[Remainder]:
    """Ask the nodes of the regions that a stored table has left."""
    view, suffix = db.view(), name.removeprefix(ITEMS_PREFIX)
    if name not in view.by_name:
        return []
    family = [name]
    if name != suffix:
        family += [LOG, *(prefix + suffix for prefix in COMPANION_PREFIXES)]
    tables = [view.by_name[each] for each in family if each in view.by_name]

    async def ask(node: NodeId, region: str, slot: int) -> list[Remainder]:
        ids = {table.id for table in tables if slot in list_vacated_slots(table)}
        report = await fetch_report(partial(db.ask, node), "")
        return [
            Remainder(f"{region} may still have data of {suffix}: {node} {text}", needs_operator)
            for text, needs_operator in _explain(report, ids)
        ]

    asked = [
        ask(node, region.name, region.slot)
        for region in view.ring.regions
        if region.slot in list_vacated_slots(tables[0])
        for node in view.rings.members_in([region.slot])
    ]
    return [each for found in await asyncio.gather(*asked) for each in found]


async def wait_until_erased(db: Database, name: str, report: Callable[[str], None]) -> None:
    """Wait for the erasures that end without an operator. `find_remains` has the rest."""
    reported_s = time.monotonic()
    while running := [each for each in await find_remains(db, name) if not each.needs_operator]:
        if time.monotonic() - reported_s >= REPORT_INTERVAL_S:
            reported_s = time.monotonic()
            report(running[0].text)
        await asyncio.sleep(POLL_S)


def _explain(report: NodeReport, ids: Collection[int]) -> Iterator[tuple[str, bool]]:
    status = report.status
    if not report.is_reachable:
        yield f"cannot be checked ({report.reason})", True
        return
    vitals = report.vitals or Vitals()
    if stores := ", ".join(vitals.quarantined):
        yield f"keeps {stores}; run `dynamo-node recover`, or delete it if it is not needed", True
    if stores := ", ".join(each for each in vitals.recovered if each not in vitals.erased_from):
        yield f"keeps {stores}; delete that once its data is not needed", True
    disk, step = status.disk, status.disk.erasure_waits_for
    if not disk.used_bytes or {*ids} <= {*disk.erased_tables}:
        pending = (path for path, erased in vitals.erased_from.items() if not {*ids} <= {*erased})
        yield from ((f"is rewriting {path}", False) for path in pending)
        return
    if step == "handoff" and "down" in status.peers.values():
        yield "cannot hand over its records while a node is down", True
    elif step == "log" and any(each.lag_ms > STALLED_MS for each in status.archives.values()):
        yield "keeps log for a stalled backup; resume it, or run `dynamo backup stop`", True
    elif step not in _STEPS:
        yield "cannot rewrite its store; see `dynamo doctor`", True
    else:
        yield _STEPS[step], False
