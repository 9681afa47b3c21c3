"""Client subprocesses, controlled by JSON lines on stdin and stdout.

Each runs `python -m MODULE SPEC`, where the module calls `run_load_process` or `serve`. It exits
when stdin closes, so it cannot outlive its parent.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from dynamo_bench.harness.cluster import PYTHON, CannotMeasure

LINE_BYTES_MAX = 1 << 20
STOP_TIMEOUT_S = 10.0

Reply = dict[str, Any]


class ClientProcesses:
    def __init__(
        self,
        module: str,
        spec: dict[str, Any],
        processes: int,
        directory: Path,
        python: Sequence[str] = PYTHON,
    ) -> None:
        """Each process gets `spec` plus `process` (1-based) and `processes`.

        Its stderr goes to a file in `directory`.
        """
        self._module, self._spec, self._python = module, spec, python
        self._count, self._directory = processes, directory
        self._processes: list[asyncio.subprocess.Process] = []

    async def __aenter__(self) -> ClientProcesses:
        try:
            for number in range(1, self._count + 1):
                self._processes.append(await self._spawn(number))
            for process in self._processes:
                await self._read_reply(process)
        except BaseException:
            await self._stop()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stop()

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._processes]

    async def all(self, **command: Any) -> list[Reply]:
        """Send a command to every process. Raises CannotMeasure if one has exited."""
        return await asyncio.gather(*(self._send(p, command) for p in self._processes))

    async def ask(self, **command: Any) -> Reply:
        """Like `all`, for a single process."""
        (reply,) = await self.all(**command)
        return reply

    async def _spawn(self, number: int) -> asyncio.subprocess.Process:
        spec = {**self._spec, "process": number, "processes": self._count}
        with self._log(number).open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *self._python,
                "-m",
                self._module,
                json.dumps(spec),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=LINE_BYTES_MAX,
                start_new_session=True,
            )

    async def _send(self, process: asyncio.subprocess.Process, command: dict[str, Any]) -> Reply:
        assert process.stdin is not None, "started with a pipe"
        with suppress(ConnectionError):  # _read_reply reports the exit
            process.stdin.write(json.dumps(command).encode() + b"\n")
        return await self._read_reply(process)

    async def _read_reply(self, process: asyncio.subprocess.Process) -> Reply:
        assert process.stdout is not None, "started with a pipe"
        line = await process.stdout.readline()
        if not line:
            log = self._log(self._processes.index(process) + 1).read_text(errors="replace")
            raise CannotMeasure(f"a client process exited; its log ends with:\n{log[-2000:]}")
        reply: Reply = json.loads(line)
        return reply

    async def _stop(self) -> None:
        for process in self._processes:
            if process.returncode is None and process.stdin is not None:
                process.stdin.close()
        for process in self._processes:
            try:
                await asyncio.wait_for(process.wait(), STOP_TIMEOUT_S)
            except TimeoutError:
                process.kill()
                await process.wait()

    def _log(self, number: int) -> Path:
        return self._directory / f"client-{number}.log"


async def serve(handle_command: Callable[..., Awaitable[Reply]]) -> None:
    """Answer each command on stdin with `handle_command(do, ...)`. Closing stdin cancels it."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    _write_reply({"ready": True})
    line = await reader.readline()
    while line:
        command = asyncio.ensure_future(handle_command(**json.loads(line)))
        following = asyncio.ensure_future(reader.readline())
        await asyncio.wait((command, following), return_when=asyncio.FIRST_COMPLETED)
        if not command.done() and not following.result():
            command.cancel()
            await asyncio.wait((command,))
            return
        _write_reply(await command)
        line = await following


def _write_reply(reply: Reply) -> None:
    print(json.dumps(reply), flush=True)
