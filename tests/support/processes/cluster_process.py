"""Run `dynamo-node up` as a subprocess, and kill, freeze or inspect its nodes.

    async with ClusterProcess(tmp_path / "data") as cluster:
        async with connect(cluster.seeds) as db: ...
        killed = cluster.kill("n2")             # `up` restarts it
        await cluster.until_serving(not_by=killed)

Every process ends soon after `LIFE_S`, even if the test hangs or is killed.
"""

import asyncio
import json
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import cache
from itertools import cycle, islice
from pathlib import Path
from types import TracebackType
from typing import Any

from timing.polling import pause

from dynamo.config import builtin
from dynamo.toolkit.process.child import python_command
from dynamo.toolkit.process.ports import PORTS_PER_BLOCK, find_base_port
from dynamo_bench.harness.forks import PROGRAMS, ForkedProcess
from dynamo_node.config.renderer import render

LIFE_S = 150
DEADLINE_S = 90.0
"""It only ends a hang. On a slow machine, growing a secured cluster takes half a minute."""
STOP_S = 20.0
PORT_BLOCKS = range(32_400, 21_000, -PORTS_PER_BLOCK)
"""Below the ephemeral port range. Descending, because the benchmarks use the ports below 30,000."""

ENVIRONMENT = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
NODE_COMMAND = python_command("dynamo_node")
SMALL_NODE = python_command("programs.small_node")
"""`dynamo-node` with small log segments, which starts faster."""
CLIENT_COMMAND = python_command("dynamo_client.cli")
PROGRAMS["programs.small_node"] = PROGRAMS["dynamo_node"]


async def until(condition: Callable[[], object], what: str, seconds: float = DEADLINE_S) -> None:
    """Wait until `condition()` is true. Raises AssertionError after `seconds`."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while not condition():
        assert loop.time() < deadline, f"not within {seconds:g} s: {what}"
        await pause()


class Program(ForkedProcess):
    """A process with a time limit, whose output is kept in full. It is a fork if possible."""

    def __init__(self, *command: str, cwd: Path | None = None) -> None:
        self.out: list[str] = []
        self.err: list[str] = []
        super().__init__(
            command,
            wrap=lambda command: ["timeout", "--kill-after=5", str(LIFE_S), *command],
            on_stdout=self.out.append,
            on_stderr=self.err.append,
            line_bytes=sys.maxsize,
            cwd=cwd,
            env=ENVIRONMENT,
        )
        limit = threading.Timer(LIFE_S + 10, self.signal, [signal.SIGKILL])
        limit.daemon = True
        limit.start()
        self._exit.add_done_callback(lambda _: limit.cancel())

    async def ended(self, seconds: float = STOP_S) -> int:
        """Wait for the exit and all output; return the exit status."""
        await until(lambda: self.status is not None, "the process exits", seconds)
        return await self.wait()

    def all_output(self) -> str:
        """Return stdout followed by stderr."""
        return "\n".join([*self.out, *self.err])


class ClusterProcess:
    """`dynamo-node up` on free ports. Nodes can also be started outside its supervision."""

    def __init__(
        self,
        data: Path,
        nodes: int = 3,
        *options: str,
        idle_timeout_ms: int | None = None,
        command: tuple[str, ...] = SMALL_NODE,
        regions: tuple[str, ...] = (),
    ) -> None:
        """Run `command up` with the extra `options`.

        `idle_timeout_ms` sets how long peers keep their links to a frozen node.
        """
        self.data = data
        self.names = [f"{at}{number + 1}" for at in regions or "n" for number in range(nodes)]
        self._nodes, self._regions = nodes, regions
        self.ready_file = data.with_name(f"{data.name}.ready")
        self.port = 0
        self._options, self._idle_timeout_ms = options, idle_timeout_ms
        self._command = command
        self._up: Program | None = None
        self._by_hand: dict[str, Program] = {}
        self._ending: dict[str, int] = {}

    async def __aenter__(self) -> ClusterProcess:
        try:
            await self.start()
        except BaseException:
            await self._stop_all()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if error is not None:
            print("\n".join(self.up.err[-60:]))
        await self._stop_all()

    async def start(self) -> None:
        """Start the cluster, on its previous ports if possible, and wait until it is ready."""
        while True:
            self.port = self.port or free_port(len(self.names))
            self._up = Program(
                *self._command,
                "up",
                "--data",
                str(self.data),
                "--ready-file",
                str(self.ready_file),
                *self._cluster_options(),
                *self._options,
            )
            await until(lambda: self.facts or self.up.status is not None, "the cluster serves")
            if self.up.status is None:
                return
            await self.up.ended()
            if "is in use; stop the listener" not in self.up.all_output():
                raise AssertionError(f"up ended with {self.up.status}:\n{self.up.all_output()}")
            self.port = 0

    async def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Signal `up` and return its exit status."""
        os.kill(self._up_pid(), number)
        return await self.up.ended()

    @property
    def up(self) -> Program:
        """The process of `dynamo-node up`."""
        assert self._up is not None, "the cluster was never started"
        return self._up

    @property
    def facts(self) -> dict[str, Any]:
        """The content of the ready file; empty if there is none."""
        try:
            facts: dict[str, Any] = json.loads(self.ready_file.read_text())
        except FileNotFoundError:
            return {}
        return facts

    @property
    def seeds(self) -> str:
        """Comma-separated node addresses."""
        return ",".join(f"127.0.0.1:{self.port + i}" for i in range(len(self.names)))

    def pid(self, name: str) -> int:
        """Return the pid in the node's pid file, or 0 after a clean stop."""
        try:
            return int((self.data / name / "node.pid").read_text())
        except FileNotFoundError:
            return 0

    def kill(self, *names: str) -> list[int]:
        """Send SIGKILL to the nodes and return their pids."""
        pids = self._signal(signal.SIGKILL, names)
        self._ending.update(zip(names, pids, strict=True))
        return pids

    def stop_node(self, name: str) -> None:
        """Send SIGTERM to a supervised node."""
        (self._ending[name],) = self._signal(signal.SIGTERM, (name,))

    async def until_exited(self, *names: str) -> None:
        """Wait until the processes that `kill` or `stop_node` signalled are gone."""
        paths = [Path(f"/proc/{self._ending.pop(name)}") for name in names if name in self._ending]
        await until(lambda: not any(map(Path.exists, paths)), f"{names} exit")

    async def freeze(self, *names: str) -> None:
        """Send SIGSTOP and wait until all the nodes' threads have stopped."""
        pids = self._signal(signal.SIGSTOP, names)
        await until(lambda: all(_is_stopped(pid) for pid in pids), f"{names} stand still")

    def thaw(self, *names: str) -> None:
        """SIGCONT."""
        self._signal(signal.SIGCONT, names)

    async def until_serving(self, *, not_by: list[int]) -> None:
        """Wait until the ready file lists none of the pids in `not_by`."""

        def serves() -> bool:
            pids = [node["pid"] for node in self.facts.get("nodes", [])]
            return bool(pids) and not set(pids) & set(not_by)

        await until(serves, "the killed nodes serve again")

    async def run_by_hand(self, *names: str, options: tuple[str, ...] = ()) -> None:
        """Start nodes that `up --no-restart` leaves down, and wait until they serve."""
        await self.until_exited(*names)
        for name in names:
            if name in self._by_hand:
                await self._by_hand[name].ended()
            self._by_hand[name] = Program(
                *self._command,
                "run",
                "--config",
                str(self.data / "cluster.yml"),
                "--name",
                name,
                *options,
            )
        for name in names:
            program = self._by_hand[name]
            await until(
                lambda p=program: p.status is not None or any('"serving"' in x for x in p.err),
                f"{name} serves",
            )
            assert program.status is None, program.all_output()

    async def stop_by_hand(self, name: str) -> int:
        """Stop a manually started node and return its exit status."""
        program = self._by_hand.pop(name)
        os.kill(self.pid(name), signal.SIGTERM)
        return await program.ended()

    def events(self, name: str) -> list[dict[str, Any]]:
        """Return the node's log events in order, across restarts."""
        prefix = f"{name} | "
        lines = [line.removeprefix(prefix) for line in self.up.err if line.startswith(prefix)]
        if name in self._by_hand:
            lines += self._by_hand[name].err
        return [json.loads(line) for line in lines if line.startswith("{")]

    def _cluster_options(self) -> tuple[str, ...]:
        if self._idle_timeout_ms is None:
            regions = ("--regions", ",".join(self._regions)) if self._regions else ()
            return ("--nodes", str(self._nodes), "--port", str(self.port), *regions)
        config = builtin(self._nodes, str(self.data), self.port, regions=self._regions)
        timing = replace(config.timing, idle_timeout_ms=self._idle_timeout_ms)
        file = self.data.with_name(f"{self.data.name}.yml")
        file.write_text(render(replace(config, timing=timing)))
        return ("--config", str(file))

    def _signal(self, number: signal.Signals, names: tuple[str, ...]) -> list[int]:
        pids = [self.pid(name) for name in names]
        for pid in pids:
            assert pid > 1, f"not all of {names} are running"
            os.kill(pid, number)
        return pids

    def _up_pid(self) -> int:
        return int((self.data / "up.lock").read_text())

    async def _stop_all(self) -> None:
        for name in self.names:
            with suppress(ProcessLookupError):
                if self._is_ours(pid := self.pid(name)):
                    os.kill(pid, signal.SIGCONT)
        programs = [program for program in (self._up, *self._by_hand.values()) if program]
        for program in programs:
            program.signal(signal.SIGTERM)
        for program in programs:
            await program.ended(STOP_S + 10)

    def _is_ours(self, pid: int) -> bool:
        """Guard against a stale pid file whose pid has been reused."""
        with suppress(OSError):
            files = Path(f"/proc/{pid}/fd").iterdir()
            return any(Path(os.path.realpath(file)).is_relative_to(self.data) for file in files)
        return False


async def run(*command: str, seconds: float = DEADLINE_S, cwd: Path | None = None) -> Program:
    """Run a command to completion."""
    program = Program(*command, cwd=cwd)
    await program.ended(seconds)
    return program


def free_port(nodes: int) -> int:
    """Return a base port at which `up` can start up to ten nodes.

    No other test process is given the same ports, and this one only nine calls later.
    """
    assert nodes <= 10
    port = find_base_port(islice(_claim_port_block(), 9), (0, 100, 200), nodes)
    assert port is not None, "every port of this process's block is in use"
    return port


@cache
def _claim_port_block() -> Iterator[int]:
    """Claim a block until this process exits, and cycle through its base ports."""
    first = find_base_port(PORT_BLOCKS, (0,), 1)
    assert first is not None, f"no free block of ports in {PORT_BLOCKS}"
    return cycle(range(first + 10, first + 100, 10))


def _is_stopped(pid: int) -> bool:
    tasks = Path(f"/proc/{pid}/task").iterdir()
    return all((task / "stat").read_text().rpartition(")")[2].split()[0] == "T" for task in tasks)
