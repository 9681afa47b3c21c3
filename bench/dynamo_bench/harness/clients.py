"""Client processes, and the one that leads them: an order is a line of JSON, and so is its answer.

    leader ── {"do": "fill"} ──▶ standard input of each ──▶ obey ──▶ standard output ──▶ leader

Each is started as `python -m MODULE SPEC`; its module calls `serve`. It ends with its standard
input, and so with its leader, however that ends.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Any

from dynamo_bench.harness.cluster import CannotMeasure

LINE_BYTES_MAX = 1 << 20
END_S = 10.0

Answer = dict[str, Any]


class Clients:
    """Some client processes, alive inside the context."""

    def __init__(self, module: str, spec: dict[str, Any], processes: int, directory: Path) -> None:
        """Each is told `spec` and which one it is (`process`, from 1) of how many (`processes`).
        What they complain of is written into `directory`."""
        self._module, self._spec = module, spec
        self._count, self._directory = processes, directory
        self._processes: list[asyncio.subprocess.Process] = []

    async def __aenter__(self) -> "Clients":
        try:
            for number in range(1, self._count + 1):
                self._processes.append(await self._started(number))
            for process in self._processes:
                await self._answer(process)
        except BaseException:
            await self._end()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._end()

    async def all(self, **order: Any) -> list[Answer]:
        """Tell all to do something; their answers. Raises CannotMeasure if one has ended."""
        return await asyncio.gather(*(self._ask(p, order) for p in self._processes))

    async def _started(self, number: int) -> asyncio.subprocess.Process:
        spec = {**self._spec, "process": number, "processes": self._count}
        with self._log(number).open("ab") as log:
            return await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", self._module, json.dumps(spec)),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                limit=LINE_BYTES_MAX,
                start_new_session=True,
            )

    async def _ask(self, process: asyncio.subprocess.Process, order: dict[str, Any]) -> Answer:
        assert process.stdin is not None, "started with a pipe"
        with suppress(ConnectionError):  # it has ended, which its answer will tell
            process.stdin.write(json.dumps(order).encode() + b"\n")
        return await self._answer(process)

    async def _answer(self, process: asyncio.subprocess.Process) -> Answer:
        assert process.stdout is not None, "started with a pipe"
        line = await process.stdout.readline()
        if not line:
            log = self._log(self._processes.index(process) + 1).read_text(errors="replace")
            raise CannotMeasure(f"a client process ended:\n{log[-2000:]}")
        answer: Answer = json.loads(line)
        return answer

    async def _end(self) -> None:
        for process in self._processes:
            if process.returncode is None and process.stdin is not None:
                process.stdin.close()
        for process in self._processes:
            try:
                await asyncio.wait_for(process.wait(), END_S)
            except TimeoutError:
                process.kill()
                await process.wait()

    def _log(self, number: int) -> Path:
        return self._directory / f"client-{number}.log"


async def serve(obey: Callable[..., Awaitable[Answer]]) -> None:
    """Be such a process: `obey(do, …)` each order until there are no more."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    _say({"ready": True})
    while line := await reader.readline():
        _say(await obey(**json.loads(line)))


def _say(answer: Answer) -> None:
    print(json.dumps(answer), flush=True)
