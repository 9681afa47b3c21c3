"""`dynamo-node run` processes that can be killed, paused, wiped and restarted.

The initial members share one cluster.yml. Each joining node gets a copy that also lists itself.
"""

import asyncio
import json
import os
import shutil
import signal
import socket
import ssl
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import Any

import psutil

from dynamo.config import Durability
from dynamo.toolkit.process.child import ChildProcess, python_command
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.forks import ForkedProcess
from dynamo_bench.harness.http import fetch_page, parse_values
from dynamo_bench.harness.images import take_image
from dynamo_bench.harness.logs import append_line
from dynamo_bench.harness.names import zone_of
from dynamo_bench.harness.network.addresses import NodeAddress
from dynamo_bench.harness.security import ClusterSecrets

GRPC, METRICS = 100, 200
"""Offsets from the native port."""
N, R, W = 3, 2, 2
STRICT, SLOPPY = "ledger", "basket"
TABLES = {
    STRICT: {"id": 1, "n": N, "r": R, "w": W, "conflict_rule": "siblings", "sloppy": False},
    SLOPPY: {"id": 2, "n": N, "r": R, "w": W, "conflict_rule": "siblings", "sloppy": True},
}
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 30.0
HEALTHY_PROBES = 4
"""Consecutive ones after a revert, because a peer may report the rollback only after the first."""
HAS_LEFT = 3
"""Exit status of a node that has left the cluster."""
NEW_INTERPRETER = (str(Path(sys.executable).with_name("dynamo-node")),)
"""The program of benchmarks, whose start time and memory must be those of a deployed node."""
FORK = python_command("dynamo_node")
"""The program of drills. It starts as a fork, unless it needs a wrapper or a namespace."""


class NodeGroup:
    """The node processes of one cluster, as a context manager."""

    def __init__(
        self,
        directory: Path,
        addresses: Mapping[str, NodeAddress],
        limits: Mapping[str, dict[str, int]],
        durability: Durability = "fsync",
        joining: Sequence[str] = (),
        tables: Mapping[str, Any] = TABLES,
        timing: Mapping[str, Any] | str = "local",
        secrets: ClusterSecrets | None = None,
        node_settings: Mapping[str, Mapping[str, Any]] | None = None,
        sections: Mapping[str, Any] | None = None,
        program: Sequence[str] = NEW_INTERPRETER,
    ) -> None:
        """`limits` and `node_settings` are per node; `joining` names nodes that start later.

        `sections` adds or replaces whole sections. Values have the same form as in cluster.yml.
        """
        self.directory, self._addresses = directory, addresses
        configs = {
            name: build_node_config(directory, name, site, durability)
            for name, site in addresses.items()
        }
        for name, bounds in limits.items():
            configs[name]["limits"] = bounds
        for name, settings in (node_settings or {}).items():
            configs[name].update(settings)
        self.zones: dict[str, str] = {name: config["zone"] for name, config in configs.items()}
        self.names = [name for name in addresses if name not in joining]
        """Current members."""
        initial = {name: configs[name] for name in self.names}
        cluster = {"name": "chaos", "id": token_hex(16)}
        shared = {"cluster": cluster, "tables": tables, "timing": timing, **(sections or {})}
        tls = None
        if secrets is not None:
            shared["security"], tls = secrets.settings, secrets.client.dial_context()
        common = write_config(directory / "cluster.yml", {**shared, "nodes": initial})
        self.by_name = {
            name: Daemon(name, common, addresses[name], None, tls) for name in self.names
        }
        """Past, current and future members."""
        for name in joining:
            nodes = {**initial, name: configs[name]}
            own = write_config(directory / f"cluster-{name}.yml", {**shared, "nodes": nodes})
            self.by_name[name] = Daemon(name, own, addresses[name], lambda: self.seeds, tls)
        for node in self.by_name.values():
            node.program = program
        self.left: list[int] = []
        """Exit statuses of former members."""

    async def __aenter__(self) -> NodeGroup:
        try:
            await self.start(bootstrap=True)
        except BaseException:
            await self._kill()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._kill()

    @property
    def seeds(self) -> list[str]:
        return [self.seed(name) for name in self.names]

    def seed(self, name: str) -> str:
        return f"{self._addresses[name].address}:{self._addresses[name].port}"

    async def join(self, name: str) -> None:
        """Start a node that waits to be added. Raises CannotMeasure."""
        await self.by_name[name].start()

    async def leave(self, name: str) -> None:
        """Stop a former member, unless it has already exited."""
        self.names.remove(name)
        status = await self.by_name[name].stop()
        self.left.append(0 if status == HAS_LEFT else status)

    async def start(self, *, bootstrap: bool = False) -> None:
        """Start all members that are down."""
        await asyncio.gather(*(node.start(bootstrap=bootstrap) for node in self._members))

    async def are_healthy(self) -> bool:
        """Return whether every member serves all of its partitions."""
        return all(await asyncio.gather(*(node.is_healthy() for node in self._members)))

    async def hints(self) -> int | None:
        """Count stored hints; return None if a member does not respond."""
        stored = await asyncio.gather(*(node.hints() for node in self._members))
        return None if None in stored else sum(count for count in stored if count is not None)

    async def metrics(self) -> list[dict[str, float]]:
        return await asyncio.gather(*(node.metrics() for node in self._members))

    async def stop(self) -> list[int]:
        """Stop all members; return the exit statuses of current and former members."""
        statuses = await asyncio.gather(*(node.stop() for node in self._members))
        return [*statuses, *self.left]

    async def stop_and_list_problems(self) -> list[str]:
        """Stop all members. Describe each node that has logged an exception or ended badly."""
        statuses = await self.stop()
        exceptions = [
            f"{name} logged an exception; its log ends with:\n{node.log_tail()}"
            for name, node in self.by_name.items()
            if node.has_logged_exception()
        ]
        return exceptions + [f"a node exited with status {each}" for each in statuses if each]

    @property
    def _members(self) -> list[Daemon]:
        return [self.by_name[name] for name in self.names]

    async def _kill(self) -> None:
        for node in self.by_name.values():
            await node.kill()


class Daemon:
    """One node across restarts."""

    def __init__(
        self,
        name: str,
        config: Path,
        site: NodeAddress,
        seeds: Callable[[], list[str]] | None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """`seeds` returns the current members for a joining node; None for an initial member."""
        self.name, self.directory, self._seeds = name, config.with_name(name), seeds
        self._config, self._site, self._tls = config, site, tls
        self.program: Sequence[str] = NEW_INTERPRETER
        self.wrapper: Sequence[str] = ()
        """A command that executes `program` in its own place."""
        self.options: Sequence[str] = ()
        """Further options of `run`. Like the two above, they apply from the next start."""
        self._log = config.with_name(f"{name}.log")
        self._process: ChildProcess | None = None
        self._lifeline: socket.socket | None = None
        """The node reports on this that it is ready, and exits when it closes."""
        self._has_logged_exception = False

    @property
    def is_up(self) -> bool:
        return self._process is not None and self._process.status is None

    @property
    def pid(self) -> int:
        """The process id. Raises CannotMeasure if the node is down."""
        if self._process is None or not self.is_up:
            raise CannotMeasure(f"{self.name} is not running")
        return self._process.pid

    async def start(self, *, bootstrap: bool = False) -> float:
        """Start the node if it is down; return the seconds until ready. Raises CannotMeasure."""
        if self.is_up:
            return 0.0
        began = time.monotonic()
        self._close_lifeline()
        self._lifeline, child_end = socket.socketpair()
        self._lifeline.setblocking(False)
        with child_end:
            fd = child_end.fileno()
            self._process = ForkedProcess(
                self._command(fd, bootstrap), on_stderr=self._append_to_log, pass_fds=(fd,)
            )
        with suppress(TimeoutError, ConnectionError):
            async with asyncio.timeout(START_TIMEOUT_S):
                if await asyncio.get_running_loop().sock_recv(self._lifeline, 4096):
                    return time.monotonic() - began
                await self._process.wait()  # for its last lines
        raise CannotMeasure(f"{self.name} failed to start; its log ends with:\n{self.log_tail()}")

    async def kill(self) -> None:
        if self._process is not None:
            workers = self._list_workers()
            self.signal(signal.SIGKILL)
            await self._process.wait()
            while any(map(_is_running, workers)):
                await asyncio.sleep(0.01)
        self._close_lifeline()

    async def stop(self) -> int:
        """Send SIGTERM, then SIGKILL on timeout; return the exit status."""
        assert self._process is not None, "the node was never started"
        status = await self._process.stop(STOP_TIMEOUT_S)
        self._close_lifeline()
        return status

    def signal(self, number: signal.Signals) -> None:
        """Signal the node and its workers, as a fault of their machine would."""
        if self._process is not None:
            workers = self._list_workers()
            self._process.signal(number)
            for pid in workers:
                with suppress(ProcessLookupError):
                    os.kill(pid, number)

    def _list_workers(self) -> list[int]:
        """Return the running node's child processes."""
        with suppress(psutil.NoSuchProcess, CannotMeasure):
            return [child.pid for child in psutil.Process(self.pid).children()]
        return []

    def wipe(self) -> None:
        assert not self.is_up, "stop the node before wiping it"
        shutil.rmtree(self.directory)

    async def take_image(self, label: str) -> Path:
        """Copy the running node's directory to NAME.LABEL beside it. Raises CannotMeasure."""
        image, pids = self.directory.with_suffix(f".{label}"), [self.pid, *self._list_workers()]
        await take_image(pids, self.directory, image)
        return image

    async def revert(self, image: Path, patience_s: float) -> None:
        """Kill the node, and run it on an image until it is healthy. Raises CannotMeasure.

        A node that finds its disk rolled back exits, so this restarts it as a supervisor does.
        """
        await self.kill()
        self.wipe()
        await asyncio.to_thread(image.rename, self.directory)
        deadline_s, passed = time.monotonic() + patience_s, 0
        while passed < HEALTHY_PROBES:
            if time.monotonic() > deadline_s:
                raise CannotMeasure(
                    f"{self.name} is not healthy {patience_s:g} s after its disk was reverted; "
                    f"its log ends with:\n{self.log_tail()}"
                )
            with suppress(CannotMeasure):
                await self.start()
            await asyncio.sleep(0.5)
            passed = passed + 1 if await self.is_healthy() else 0

    async def is_healthy(self) -> bool:
        return self.is_up and await self._http("/health") is not None

    async def refuses_writes(self) -> bool:
        return (await self.metrics()).get("dynamo_writes_blocked") == 1

    async def hints(self) -> int | None:
        stored = (await self.metrics()).get("dynamo_hints")
        return None if stored is None else round(stored)

    async def metrics(self) -> dict[str, float]:
        """Scrape the node; return {} if it does not respond."""
        return parse_values(await self._http("/metrics") or "")

    def log_tail(self) -> str:
        """Return the last lines since the latest start."""
        return self._process.output_tail() if self._process else ""

    def has_logged_exception(self) -> bool:
        return self._has_logged_exception

    def _append_to_log(self, line: str) -> None:
        if "Traceback" in line:
            self._has_logged_exception = True
        append_line(self._log, line)

    def _command(self, ready_fd: int, bootstrap: bool) -> list[str]:
        return [
            *self._site.prefix,
            *self.wrapper,
            *self.program,
            "run",
            "--config",
            str(self._config),
            "--name",
            self.name,
            "--lifeline-fd",
            str(ready_fd),
            "--log-format",
            "text",
            *self.options,
            *(("--bootstrap",) if bootstrap and self._seeds is None else ()),
            *(() if self._seeds is None else ("--join", ",".join(self._seeds()))),
        ]

    def _close_lifeline(self) -> None:
        if self._lifeline is not None:
            self._lifeline.close()
            self._lifeline = None

    async def _http(self, path: str) -> str | None:
        return await fetch_page(self._site.control, self._site.port + METRICS, path, self._tls)


def write_config(file: Path, config: Mapping[str, Any]) -> Path:
    """Write cluster.yml as JSON, which is valid YAML."""
    file.write_text(json.dumps(config, indent=1))
    return file


def build_node_config(
    directory: Path, name: str, site: NodeAddress, durability: Durability
) -> dict[str, Any]:
    return {
        "address": site.address,
        "port": site.port,
        "listen_address": site.listen_address,
        "listen_port": site.listen_port,
        "grpc_port": site.port + GRPC,
        "metrics_port": site.port + METRICS,
        "data": str(directory / name),
        "zone": zone_of(name),
        "durability": durability,
    }


def _is_running(pid: int) -> bool:
    """Return whether a process may still hold its files; a zombie does not."""
    with suppress(psutil.NoSuchProcess):
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    return False
