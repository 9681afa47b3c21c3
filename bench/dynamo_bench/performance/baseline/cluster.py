"""Runs and loads three baseline nodes. Commands and JSON call the baseline `yardstick`."""

import asyncio
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from dynamo.toolkit.process.ports import reserve_port
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import LatencyStats, Operate, Progress, closed_loop
from dynamo_bench.performance.baseline.wire import GET, PUT, Requester

NODES = 3
KEY_STRIDE = 7919
"""Prime, so that consecutive operations hit distant keys and cover all of them."""

STOP_TIMEOUT_S = 10
FILL_IN_FLIGHT = 64


class BaselineCluster:
    """Three node processes and a connection to each, as a context manager."""

    def __init__(
        self,
        *,
        keys: int = 20_000,
        value_bytes: int = 1024,
        fdatasync: bool = True,
        directory: Path | None = None,
    ) -> None:
        self._keys = [b"k%d" % number for number in range(keys)]
        self._value = os.urandom(value_bytes)
        self._fdatasync = fdatasync
        self._parent = directory
        self._nodes: list[subprocess.Popen[bytes]] = []
        self._requesters: list[Requester] = []
        self._numbers = itertools.count()

    async def __aenter__(self) -> BaselineCluster:
        self._path = Path(tempfile.mkdtemp(prefix="yardstick-", dir=self._parent))
        ports = [reserve_port() for _ in range(NODES)]
        try:
            self._nodes = [self._start(index, ports) for index in range(NODES)]
            for node in self._nodes:
                await asyncio.to_thread(_wait_until_ready, node)
            for port in ports:
                requester = Requester()
                await requester.connect(port)
                self._requesters.append(requester)
        except BaseException:
            self._stop()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(self._stop)

    async def fill(self) -> None:

        async def write(numbered: tuple[int, bytes]) -> None:
            number, key = numbered
            await self._request(number, PUT, key, self._value)

        await for_each(enumerate(self._keys), write, in_flight=FILL_IN_FLIGHT)

    async def measure(
        self, workload: str, *, concurrency: int, seconds: float, progress: Progress | None = None
    ) -> LatencyStats:
        """Run a closed loop; `workload` is `put` or `get`."""
        operate = self._operation(workload)
        return await closed_loop([operate] * concurrency, seconds, progress)

    def _operation(self, workload: str) -> Operate:
        verb = {"put": PUT, "get": GET}[workload]
        value = self._value if verb == PUT else None
        keys, numbers = self._keys, self._numbers

        def operate() -> asyncio.Future[object]:
            number = next(numbers)
            return self._request(number, verb, keys[number * KEY_STRIDE % len(keys)], value)

        return operate

    def _request(
        self, number: int, verb: int, key: bytes, value: bytes | None
    ) -> asyncio.Future[object]:
        reply: asyncio.Future[object] = asyncio.get_running_loop().create_future()
        self._requesters[number % NODES].request(verb, key, value, reply.set_result)
        return reply

    def _start(self, index: int, ports: list[int]) -> subprocess.Popen[bytes]:
        arguments = [str(index), str(self._path / str(index)), str(int(self._fdatasync))]
        command = [sys.executable, "-P", "-m", "dynamo_bench.performance.baseline.node", *arguments]
        command += map(str, ports)
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def _stop(self) -> None:
        for node in self._nodes:
            node.communicate(timeout=STOP_TIMEOUT_S)
        shutil.rmtree(self._path, ignore_errors=True)


def _wait_until_ready(node: subprocess.Popen[bytes]) -> None:
    assert node.stdout is not None, "started with a pipe"
    if node.stdout.readline() != b"ready\n":
        raise RuntimeError(f"a baseline node exited during startup with status {node.wait()}")
