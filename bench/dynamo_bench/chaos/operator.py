"""Administers a cluster through the real `dynamo` command."""

import asyncio
import json
import os
import sys
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path
from signal import SIGKILL
from typing import Any

from dynamo.toolkit.process.child import python_command
from dynamo_bench.harness.forks import ForkedProcess, import_in_background

PROGRAM = "dynamo_client.cli"
COMMAND_TIMEOUT_S = 120.0
"""Includes the time to move data."""
TIMEOUT_MS = 5000
ERROR_CHARS_MAX = 300
NICENESS_MAX = 19


class CommandFailed(Exception):
    """A command failed or timed out."""


class Operator:
    def __init__(
        self,
        seeds: Callable[[], list[str]],
        timeout_s: float = COMMAND_TIMEOUT_S,
        *,
        forks: bool = False,
        is_low_priority: bool = False,
        python: Sequence[str] = (),
    ) -> None:
        """`seeds` returns the current members. `timeout_s` applies to each command.

        With `forks`, commands skip their imports, which would make a benchmark's times too short.
        With `is_low_priority`, they leave the cores to the nodes, as if they ran on another host.
        `python` runs the commands on another release's sources, unless they are forks.
        """
        self._seeds, self._timeout_s, self._is_low_priority = seeds, timeout_s, is_low_priority
        script = Path(sys.executable).with_name("dynamo")
        self._program = python_command(PROGRAM) if forks else (*python, str(script))
        if forks:
            import_in_background(PROGRAM)

    async def member(self, *arguments: str) -> dict[str, Any]:
        """Run `dynamo --json member ...` and return its output. Raises CommandFailed."""
        return await self.run("member", *arguments)

    async def run(self, *arguments: str, statuses: Collection[int] = (0,)) -> dict[str, Any]:
        """Run `dynamo --json ...` and return its output. Cancelling it kills the command.

        Raises CommandFailed unless it exits with one of `statuses`.
        """
        options = ("--seeds", ",".join(self._seeds()), "--json", "--timeout-ms", str(TIMEOUT_MS))
        stdout: list[str] = []
        stderr: list[str] = []
        process = ForkedProcess(
            (*self._program, *options, *arguments),
            on_stdout=stdout.append,
            on_stderr=stderr.append,
            line_bytes=sys.maxsize,
        )
        if self._is_low_priority:
            _lower_priority(process.pid)
        command = f"dynamo {' '.join(arguments)}"
        try:
            async with asyncio.timeout(self._timeout_s):
                status = await process.wait()
        except TimeoutError:
            raise CommandFailed(f"{command}: timed out after {self._timeout_s:g} s") from None
        finally:
            process.signal(SIGKILL)
            await process.wait()
        if status not in statuses or not stdout:
            message = " ".join(" ".join(stderr or stdout).split())
            raise CommandFailed(f"{command}: exit status {status}, {message[:ERROR_CHARS_MAX]}")
        answer: dict[str, Any] = json.loads("\n".join(stdout))
        return answer


def _lower_priority(pid: int) -> None:
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, pid, NICENESS_MAX)
        # Linux may share the CPU among sessions first, and the command has a session of its own.
        Path(f"/proc/{pid}/autogroup").write_text(str(NICENESS_MAX))
