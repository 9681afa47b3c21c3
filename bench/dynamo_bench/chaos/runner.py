"""What the chaos commands share: the seed, the directory, the report and the exit status."""

import asyncio
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import SystemRandom
from typing import NoReturn, Protocol

import typer
import uvloop

from dynamo_bench.chaos.checks.verdicts import Verdict, have_passed
from dynamo_bench.chaos.report import show_verdicts
from dynamo_bench.harness import output
from dynamo_bench.harness.concurrency import find_first_error

type Execute[T] = Callable[[Path, AsyncExitStack], Awaitable[T]]
"""Runs a scenario in a directory. What it pushes on the stack is stopped afterwards."""

SEED_MAX = 1 << 32
_EVIDENCE = ("*.log", "*.yml", "journal-*", "*.pickle")
"""The logs, the configuration and the clients' histories."""


class Judged(Protocol):
    @property
    def verdicts(self) -> Sequence[Verdict]: ...


class Runner:
    """One invocation of a chaos command. With `as_json`, text goes to stderr."""

    def __init__(self, seed: int | None, parent: Path | None, *, as_json: bool) -> None:
        self.seed = SystemRandom().randrange(SEED_MAX) if seed is None else seed
        self.as_json, self._parent = as_json, parent
        self.out = output.create_console(stderr=as_json)

    def log(self, text: str) -> None:
        for line in text.splitlines():
            self.out.print(line, style="dim", soft_wrap=True)

    def run_drill[T: Judged](
        self,
        execute: Execute[T],
        report: Callable[[T], Mapping[str, object]],
        *,
        accepts_inconclusive: bool = False,
    ) -> NoReturn:
        """`run` a scenario, and `finish` with its verdicts.

        `report` shows the result's figures, and returns them for JSON.
        """

        def holds(result: T) -> bool:
            return have_passed(result.verdicts, accepts_inconclusive=accepts_inconclusive)

        result = self.run(execute, holds=holds)
        self.finish(holds(result), report(result), result.verdicts)

    def run[T](
        self, execute: Execute[T], *, holds: Callable[[T], bool], keep_data: bool = False
    ) -> T:
        """Run a scenario in a new directory. Raises its first error.

        After an error or a result that does not hold, the logs stay, and with `keep_data` all else.
        """
        directory, has_failed = _create_directory(self._parent), False
        try:
            result = uvloop.run(_execute(directory, execute))
            has_failed = not holds(result)
        except Exception:
            has_failed = True
            raise
        finally:
            if has_failed and any(log.stat().st_size for log in directory.rglob("*.log")):
                if not keep_data:
                    _delete_data(directory)
                self.log(f"the logs {'and data ' * keep_data}are in {directory}")
            else:
                shutil.rmtree(directory, ignore_errors=True)
        return result

    def finish(
        self, holds: bool, report: Mapping[str, object], verdicts: Sequence[Verdict] = ()
    ) -> NoReturn:
        """Show the verdicts, print the report if JSON is wanted, and exit with 0 or 1."""
        show_verdicts(self.out, verdicts)
        if self.as_json:
            listed = {"verdicts": [verdict._asdict() for verdict in verdicts]} if verdicts else {}
            output.print_json({**report, **listed, "holds": holds})
        raise typer.Exit(0 if holds else 1)


async def run_in_temporary_directory[T](parent: Path | None, execute: Execute[T]) -> T:
    """Run a measurement, and delete its directory whatever happens. Raises its first error."""
    directory = _create_directory(parent)
    try:
        return await _execute(directory, execute)
    finally:
        await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)


def _create_directory(parent: Path | None) -> Path:
    return Path(tempfile.mkdtemp(prefix="dynamo-chaos-", dir=parent))


async def _execute[T](directory: Path, execute: Execute[T]) -> T:
    try:
        async with AsyncExitStack() as stack:
            return await execute(directory, stack)
    except BaseExceptionGroup as errors:
        raise find_first_error(errors) from None


def _delete_data(directory: Path) -> None:
    for path in [*directory.iterdir()]:
        if path.is_dir() and not path.is_symlink():
            _delete_data(path)
            if not any(path.iterdir()):
                path.rmdir()
        elif not any(map(path.match, _EVIDENCE)):
            path.unlink()
