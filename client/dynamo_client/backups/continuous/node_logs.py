"""An archiver's requests to the nodes: its lease, restore points and log pages.

    RENEW ─▶ HOLD ─▶ MARK ─▶ RESUME     each is a round over the nodes that responded to the first;
                                        only transactional tables need HOLD and RESUME

Invariant: a cut has only the nodes whose hold lasted from before the first MARK until after the
last. A write of a transactional table in the cut therefore has all its predecessors in it, as in a
snapshot (design/transactions.md#snapshots), whatever the clocks say.

See design/backups.md#restore-points.
"""

import asyncio
import os
import secrets
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from dynamo.errors import InvalidRequest, Unavailable
from dynamo.messages.archive import (
    FOLLOW_LOG,
    HOLD,
    HOLD_MS,
    LOG_PAGE,
    LOG_POSITION,
    MARK,
    MARK_LOG,
    NAME_CHARS_MAX,
    READ_LOG,
    RENEW,
    REPORT_TABLES,
    REPORT_TRIAL,
    RESUME,
    STOP_ARCHIVE,
    LogPage,
    LogPosition,
)
from dynamo.model.system_tables import CATALOG
from dynamo.model.types import NodeId, TableId
from dynamo.toolkit.inputs.errors import warn
from dynamo_client._cluster.view import View
from dynamo_client.backups.users import list_linked
from dynamo_client.database import Database

STEP_TIMEOUT_MS = HOLD_MS / 3
PAGE_TIMEOUT_MS = 3000.0

Positions = dict[NodeId, LogPosition]


class Cut(NamedTuple):
    """Log positions that hold all writes from before `started_ms`, and none after `time_ms`."""

    started_ms: int
    time_ms: int
    positions: Positions


class LeaseLost(Exception):
    """An older archiver writes to the same location."""


class NodeLogs:
    """One archiver's view of the nodes' logs."""

    def __init__(
        self, db: Database, archive: str, progress: Callable[[NodeId], tuple[str, int, int]]
    ) -> None:
        """`progress` returns the `stream`, `archived` and `lag_ms` that a node is told."""
        self._db, self._archive, self._progress = db, archive, progress
        self.rename()

    def rename(self) -> None:
        """Become the youngest archiver, so that any other one takes over."""
        self._name = f"{read_clock_ms(self._db):016}-{secrets.token_hex(8)}"

    async def mark(self, view: View, nodes: Collection[NodeId]) -> Cut:
        """Return a cut of the nodes that respond in time. Raises LeaseLost, DynamoError."""
        positions, needs_hold = await self.renew(nodes), CATALOG in view.by_name
        held = await self._take_step(HOLD, positions) if needs_hold else positions
        started_ms = read_clock_ms(self._db)
        marked = await self._take_step(MARK, held)
        time_ms = read_clock_ms(self._db) + 1
        if not needs_hold:
            return Cut(started_ms, time_ms, marked)
        resumed = await self._take_step(RESUME, positions)
        whole = [node for node in marked if node in resumed and resumed[node].was_held]
        return Cut(started_ms, time_ms, {node: marked[node] for node in whole})

    async def renew(self, nodes: Collection[NodeId]) -> Positions:
        """Take or renew the lease on the nodes that respond. Raises LeaseLost, DynamoError."""
        found = await self._send_step(RENEW, nodes)
        self._require_oldest(found)
        free = [node for node, each in found.items() if each.archiver != self._name]
        followed = await _ask_all(
            self._db, FOLLOW_LOG, dict.fromkeys(free, (self._archive, self._name))
        )
        self._require_oldest(followed)
        return {n: each for n, each in (found | followed).items() if each.archiver == self._name}

    async def read(
        self, node: NodeId, stream: str, after: int, until: int, tables: tuple[TableId, ...]
    ) -> LogPage | None:
        """Return the next page of a node's log, or None if it is unreachable."""
        try:
            page: LogPage = await self._db.ask(
                node, READ_LOG, LOG_PAGE, stream, after, until, tables, timeout_ms=PAGE_TIMEOUT_MS
            )
        except Unavailable:
            return None
        return page

    async def report_tables(
        self, bodies: Mapping[NodeId, tuple[object, ...]], valid_ms: int
    ) -> None:
        """Send each node its `ReportTables`, from `problem` to `is_standby`."""
        nodes = list_linked(self._db, bodies)
        reports = {node: (self._archive, *bodies[node], valid_ms) for node in nodes}
        await _ask_all(self._db, REPORT_TABLES, reports)

    def _require_oldest(self, positions: Positions) -> None:
        if any("" < each.archiver < self._name for each in positions.values()):
            raise LeaseLost

    async def _send_step(self, step: int, nodes: Iterable[NodeId]) -> Positions:
        bodies = {node: (self._archive, self._name, step, *self._progress(node)) for node in nodes}
        return await _ask_all(self._db, MARK_LOG, bodies)

    async def _take_step(self, step: int, nodes: Iterable[NodeId]) -> Positions:
        found = await self._send_step(step, nodes)
        return {node: each for node, each in found.items() if each.archiver == self._name}


async def stop_archive(db: Database, archive: str) -> list[NodeId]:
    """Let the nodes forget an archive, and return the unreachable ones. Raises DynamoError."""
    members = db.view().rings.members
    found = await _ask_all(db, STOP_ARCHIVE, dict.fromkeys(members, (archive,)), PAGE_TIMEOUT_MS)
    if any(each.archiver for each in found.values()):
        raise InvalidRequest(f"an archiver is writing to {archive}; stop it first")
    return [node for node in members if node not in found]


async def report_trial(db: Database, archive: str, failure: str, due_in_ms: int) -> None:
    """Send a `ReportTrial` to the nodes that can be reached. Raises DynamoError."""
    if not (nodes := list_linked(db, db.view().rings.members)):
        warn(archive, "no node can record the trial restore for `doctor`; start them")
    body = archive, shorten_problem(failure), due_in_ms
    await _ask_all(db, REPORT_TRIAL, dict.fromkeys(nodes, body))


def shorten_problem(problem: str) -> str:
    """Return as much of a text as a report can carry."""
    return problem[:NAME_CHARS_MAX].encode(errors="replace").decode()


def name_archive(location: str) -> str:
    """Return the name under which the nodes know a location. Raises InvalidRequest."""
    is_bucket = location.startswith("s3://")
    name = location.rstrip("/") if is_bucket else os.path.abspath(Path(location).expanduser())
    if len(name) > NAME_CHARS_MAX:
        raise InvalidRequest(
            f"the location has {len(name)} characters; use {NAME_CHARS_MAX} at most"
        )
    return name.encode(errors="replace").decode()


async def _ask_all(
    db: Database,
    kind: int,
    bodies: Mapping[NodeId, tuple[object, ...]],
    timeout_ms: float = STEP_TIMEOUT_MS,
) -> Positions:
    """Return the responses of the reachable nodes."""
    calls = (
        db.ask(n, kind, LOG_POSITION, *body, timeout_ms=timeout_ms) for n, body in bodies.items()
    )
    positions = Positions()
    for node, result in zip(
        bodies, await asyncio.gather(*calls, return_exceptions=True), strict=True
    ):
        if not isinstance(result, BaseException):
            positions[node] = result
        elif not isinstance(result, Unavailable):
            raise result
    return positions


def read_clock_ms(db: Database) -> int:
    """Return the cluster's time, never this machine's. `db.time_ms` may differ from it a little."""
    router = db._require_router()
    return router.clock.wall_ms(router.calls.now_ms())
