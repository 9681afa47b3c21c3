"""Scratch tables, which keep a benchmark's writes away from real data.

A scratch table's name says which process owns it and when it expires, so a later run can remove
what a killed one left without disturbing one that is still running.

`replay` and `retail` may keep their scratch tables for `--verify-only`. The next run of either
drops those tables, and so does any other benchmark after a day has passed.

See design/performance.md#scratch-tables.
"""

import asyncio
import os
import re
import secrets
import signal
import socket
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from functools import cache
from hashlib import blake2b
from pathlib import Path
from typing import Annotated, Any

import typer
import uvloop

from dynamo.model.ignored_settings import drop_ignored
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.transactions.storage.layout import name_items
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.tables import TableTemplate
from dynamo_client import AccessDenied, Database, DynamoError

PREFIX = "bench-scratch-"
LIFETIME_S = 24 * 3600
"""Beyond its planned duration. Only then may another machine, which cannot see the owner, drop a
table."""
CHANGE_TIMEOUT_MS = 30_000
SETTLING_POLL_S = 0.1
_NAME = re.compile(
    rf"{PREFIX}(?P<machine>[0-9a-f]{{8}})-(?P<pid>[0-9]{{1,7}})-(?P<expires_s>[0-9]{{1,12}})"
    r"-[0-9a-f]{6}(?P<label>-for-[0-9a-f]{8})?"
)

InPlace = Annotated[
    bool,
    typer.Option(
        "--in-place",
        help="Write to the real table, whatever it holds. This can overwrite its items.",
    ),
]


class CannotCreate(CannotMeasure):
    """The user may not create tables."""


def run_interruptibly[T](main: Coroutine[Any, Any, T]) -> T:
    """Run `main`. SIGTERM and SIGHUP cancel it as Ctrl-C does, so that it can clean up."""

    async def guarded() -> T:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None, "called in a task"
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
                loop.add_signal_handler(number, task.cancel)
        return await main

    try:
        return uvloop.run(guarded())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


@asynccontextmanager
async def scratch_table(
    db: Database, template: TableTemplate, planned_s: float = 0, *, kept_for: str = ""
) -> AsyncIterator[TableTemplate]:
    """Yield an empty table like `template`, and drop it afterwards, also when cancelled.

    With `kept_for`, a block that ends normally leaves the table for `find_kept`, until it expires
    or the next one for that purpose replaces it. Raises CannotMeasure or DynamoError.
    """
    await drop_abandoned(db, kept_for)
    name, is_kept = build_own_name(db, planned_s) + _label(kept_for), False
    # Without its metadata, the copy of a DynamoDB table is not visible to DynamoDB clients.
    spec = template.spec and template.spec._replace(metadata=None)
    scratch = TableTemplate(name, template.config, spec)
    creation = asyncio.ensure_future(_create(db, scratch))
    try:
        await asyncio.shield(creation)
        yield scratch
        is_kept = bool(kept_for)
    finally:
        await asyncio.gather(creation, return_exceptions=True)  # or it could follow the drop
        if not is_kept:
            await _drop(db, name, is_transactional=spec is not None)


async def find_kept(db: Database, purpose: str) -> str | None:
    """Return the name of the newest table that was kept for this purpose."""
    matches = filter(None, map(_NAME.fullmatch, await db.tables()))
    kept = [
        (int(each["expires_s"]), each[0]) for each in matches if each["label"] == _label(purpose)
    ]
    return max(kept)[1] if kept else None


async def drop_abandoned(db: Database, replaced: str = "") -> None:
    """Drop the abandoned scratch tables, including those kept for the purpose `replaced`."""
    for stored in await db.tables():
        name = stored.removeprefix(ITEMS_PREFIX)
        if is_abandoned(name, db.time_ms() / 1000, replaced):
            await _drop(db, name, is_transactional=name != stored)


def is_scratch_name(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


def is_abandoned(name: str, now_s: float, replaced: str = "") -> bool:
    """Return whether a scratch name has expired, or its process has ended without keeping it."""
    if not (match := _NAME.fullmatch(name)):
        return False
    has_ended = match["machine"] == identify_machine() and not _is_running(int(match["pid"]))
    is_kept = match["label"] not in (None, _label(replaced))
    return (has_ended and not is_kept) or int(match["expires_s"]) < now_s


def build_own_name(db: Database, planned_s: float) -> str:
    expires_s = round(db.time_ms() / 1000 + planned_s + LIFETIME_S)
    return build_scratch_name(identify_machine(), os.getpid(), expires_s)


def build_scratch_name(machine: str, pid: int, expires_s: int) -> str:
    return f"{PREFIX}{machine}-{pid}-{expires_s}-{secrets.token_hex(3)}"


@cache
def identify_machine() -> str:
    """Return a tag that is equal only for processes that can see each other's ids."""
    parts = [socket.gethostname()]
    with suppress(OSError):
        parts.append(Path("/proc/sys/kernel/random/boot_id").read_text())
        parts.append(str(Path("/proc/self/ns/pid").readlink()))
    return blake2b("".join(parts).encode(), digest_size=4).hexdigest()


def _label(purpose: str) -> str:
    return purpose and f"-for-{blake2b(purpose.encode(), digest_size=4).hexdigest()}"


async def _create(db: Database, table: TableTemplate) -> None:
    try:
        if table.spec is None:
            settings = drop_ignored(table.list_settings())
            await db.create_table(table.name, timeout_ms=CHANGE_TIMEOUT_MS, **settings)
        else:
            await _create_transactional(db, table)
    except AccessDenied as error:
        raise CannotCreate(
            f"cannot create a scratch table: {error}; use a user who may create and drop tables"
        ) from error


async def _create_transactional(db: Database, table: TableTemplate) -> None:
    name, config, spec = table
    assert spec is not None, "it is transactional"
    await db.transactions.create_table(
        name,
        indexes=spec.indexes,
        change_log=spec.change_log,
        expiry=spec.expiry,
        regions=dict(config.regions) or None,
    )
    items = name_items(name)
    if (await db.tables())[items]["n"] == config.n:
        return
    await db.alter_table(name, timeout_ms=CHANGE_TIMEOUT_MS, n=config.n)
    for _ in range(round(CHANGE_TIMEOUT_MS / 1000 / SETTLING_POLL_S)):
        if not (await db.tables())[items]["settling"]:
            return
        await asyncio.sleep(SETTLING_POLL_S)
    raise CannotMeasure(f"the scratch table did not reach N={config.n}; check `dynamo doctor`")


async def _drop(db: Database, name: str, *, is_transactional: bool) -> None:
    """A failure is only reported: it must not hide the run's result, and a later run retries."""
    stored = name_items(name) if is_transactional else name
    try:
        if stored not in await db.tables():
            return
        if is_transactional:
            await db.transactions.drop_table(name)
        else:
            await db.drop_table(name, timeout_ms=CHANGE_TIMEOUT_MS)
    except DynamoError as error:
        if stored in db.view().by_name:
            typer.echo(f"Could not drop {name}: {error}. A later run will.", err=True)


def _is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return True
