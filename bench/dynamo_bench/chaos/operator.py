"""Changes membership through the real `dynamo member` command."""

import asyncio
import json
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

COMMAND_TIMEOUT_S = 120.0
"""Includes the time to move data."""
TIMEOUT_MS = 5000
ERROR_CHARS_MAX = 300


class CommandFailed(Exception):
    """A membership command failed or timed out."""


class Operator:
    def __init__(self, seeds: Callable[[], list[str]]) -> None:
        """`seeds` returns the current members."""
        self._seeds = seeds

    async def member(self, *arguments: str) -> dict[str, Any]:
        """Run `dynamo --json member ...` and return its output. Raises CommandFailed."""
        options = ("--seeds", ",".join(self._seeds()), "--json", "--timeout-ms", str(TIMEOUT_MS))
        process = await asyncio.create_subprocess_exec(
            str(Path(sys.executable).with_name("dynamo")),
            *options,
            "member",
            *arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        command = f"dynamo member {' '.join(arguments)}"
        try:
            async with asyncio.timeout(COMMAND_TIMEOUT_S):
                stdout, stderr = await process.communicate()
        except TimeoutError:
            raise CommandFailed(f"{command}: timed out after {COMMAND_TIMEOUT_S:g} s") from None
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
        if process.returncode:
            message = " ".join((stderr or stdout).decode(errors="replace").split())[
                :ERROR_CHARS_MAX
            ]
            raise CommandFailed(f"{command}: exit status {process.returncode}, {message}")
        answer: dict[str, Any] = json.loads(stdout)
        return answer
