"""One life of one process: begun, heard, seen to serve, ended."""

import asyncio
import json
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from dynamo_shop.local.plan import Program

LOOK_S = 0.05
"""Between two looks whether it serves. Raising it: a later start; lowering it: more looks."""
LAST_WORDS = 8
"""Lines that are kept of what it said last."""
LINE_BYTES_MAX = 16 * 1024
"""Longer lines are cut into several."""
_TIED = str(Path(__file__).with_name("tied.py"))


class Life:
    """A started process. `lived` must be awaited: it reads what the process says."""

    def __init__(self, program: Program, process: Process) -> None:
        self._program, self._process = program, process
        self.last_words: deque[str] = deque(maxlen=LAST_WORDS)

    @classmethod
    async def begin(cls, program: Program) -> "Life":
        """Start it, out of reach of the terminal's Ctrl-C; it ends when this process does."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-I", "-S", _TIED, str(os.getpid()), *program.command),
            stdin=DEVNULL,
            stdout=DEVNULL,
            stderr=PIPE,
            start_new_session=True,
        )
        return cls(program, process)

    async def lived(self, line: Callable[[str], None], serves: Callable[[], None]) -> int:
        """Pass on each line, and that it serves; how it ended (negative: by a signal)."""
        async with asyncio.TaskGroup() as group:
            looking = group.create_task(self._look(serves))
            await self._read(line)
            status = await self._process.wait()
            looking.cancel()
        return status

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, unless it has ended."""
        if self._process.returncode is None:
            self._process.send_signal(number)

    async def _look(self, serves: Callable[[], None]) -> None:
        """Until the ready file is of this process."""
        while not self._is_ready():
            await asyncio.sleep(LOOK_S)
        serves()

    def _is_ready(self) -> bool:
        with suppress(FileNotFoundError):
            facts = json.loads(self._program.ready_file.read_text(encoding="utf-8"))
            return bool(facts["pid"] == self._process.pid)
        return False

    async def _read(self, line: Callable[[str], None]) -> None:
        assert self._process.stderr is not None, "it was started with a pipe"
        rest = b""
        while block := await self._process.stderr.read(LINE_BYTES_MAX):
            *whole, rest = (rest + block).split(b"\n")
            if len(rest) > LINE_BYTES_MAX:
                whole, rest = [*whole, rest], b""
            for words in whole:
                self._hear(words, line)
        if rest:
            self._hear(rest, line)

    def _hear(self, words: bytes, line: Callable[[str], None]) -> None:
        text = words.decode("utf-8", "replace").rstrip()
        self.last_words.append(text)
        line(text)


def how_it_ended(status: int) -> str:
    """`exit status 1` or `killed by SIGKILL`."""
    if status >= 0:
        return f"exit status {status}"
    return f"killed by {signal.Signals(-status).name}"
