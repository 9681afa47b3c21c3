"""Run a command against the cluster and turn its result into output and an exit status."""

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NoReturn

import typer

from dynamo.errors import DynamoError, InvalidRequest
from dynamo.model.system_tables import refuse_direct_write
from dynamo.security.access_keys import AccessKey, redact
from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.text import read_text
from dynamo.toolkit.terminal.output_thread import queue_output
from dynamo.wire.tls import Tls
from dynamo_client._cluster.connections import is_administrative
from dynamo_client._runtime.shared_store import load_shared_store
from dynamo_client.cli import output
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.session import load_token, save_token
from dynamo_client.database import Database, connect

CONNECT_TIMEOUT_MS_MIN = 1000
"""Lets a command connect even if --timeout-ms is very short."""
CHANGE_TIMEOUT_MS_MIN = 5000.0
"""The same for a table, member or region command, which the cluster has to decide."""
PLANNING_MS = 0.05
"""The time allowed for planning a ring, per member and partition."""


@dataclass(frozen=True)
class GlobalOptions:
    """The options that precede the command name."""

    seeds: str
    json: bool
    timeout_ms: float
    session: Path | None
    tls_files: tuple[str | None, str | None, str | None] = (None, None, None)
    """The CA, certificate and key."""
    access_key_file: Path | None = None
    regions: str | None = None
    data: Path | None = None
    """An embedded store's directory, which replaces the seeds."""


def run(
    context: typer.Context,
    action: Callable[[Database], Awaitable[CommandResult]],
    is_write: bool = False,
) -> None:
    """Connect, run the action, print its result and exit with its status."""
    options: GlobalOptions = context.obj

    async def connect_and_run() -> CommandResult:
        is_administrative.set(True)
        async with _connect(options) as db:
            if is_write:
                refuse_direct_write(context.params.get("table"), db.view().by_name)
            try:
                return await action(db)
            finally:
                if options.session is not None:
                    save_token(options.session, db.token())

    with exit_on_error(context, is_write), queue_output():
        result = asyncio.run(connect_and_run())
    finish(context, result)


def choose_change_timeout_ms(db: Database) -> float:
    """Return the timeout of a table, member or region command."""
    ring = db.ring()
    planning_ms = PLANNING_MS * len(ring.members) * ring.partitions
    return max(db._timeout_ms, CHANGE_TIMEOUT_MS_MIN, planning_ms)


def _connect(options: GlobalOptions) -> Database:
    connect_to = partial(
        connect,
        timeout_ms=options.timeout_ms,
        connect_timeout_ms=max(int(options.timeout_ms), CONNECT_TIMEOUT_MS_MIN),
        session=options.session is not None and load_token(options.session),
    )
    if options.data is None:
        return connect_to(
            options.seeds,
            tls=Tls.from_options(*options.tls_files) or False,
            access_key=_read_access_key(options.access_key_file),
            regions=options.regions,
        )
    if not os.path.isfile(options.data.expanduser() / "cluster.yml"):  # Opening would create one.
        raise InvalidRequest(
            f"{options.data} holds no embedded store that this user can read; check --data"
        )
    return connect_to(load_shared_store(options.data))


def finish(context: typer.Context, result: CommandResult) -> NoReturn:
    """Print a command's result and exit with its status."""
    show(context, result)
    raise typer.Exit(result.status)


def show(context: typer.Context, result: CommandResult) -> None:
    """Print a result at once, for a command that goes on."""
    if context.obj.json:
        output.print_json(result.json)
    else:
        output.print_text(result.lines, result.notes)
    if sys.stdout is not None:
        sys.stdout.flush()


def _read_access_key(file: Path | None) -> str:
    if file is None:
        return os.environ.get("DYNAMO_ACCESS_KEY", "")
    try:
        return AccessKey.parse(read_text(file)).reveal()
    except OSError as error:
        problem = f"{error.strerror}; check the path and permissions"
    except (InputError, InvalidRequest) as error:
        problem = str(error)
    raise InvalidRequest(redact(f"cannot use {file} as an access key file: {problem}"))


@contextmanager
def exit_on_error(context: typer.Context, is_write: bool = False) -> Iterator[None]:
    """Print any DynamoError and exit with the matching status."""
    try:
        yield
    except DynamoError as error:
        raise typer.Exit(output.report_error(error, context.obj.json, is_write)) from None


def progress_reporter(context: typer.Context) -> Callable[[str], None]:
    """Return a function that prints progress to stderr, unless --json is set."""
    return lambda line: None if context.obj.json else output.print_text((), (line,))
