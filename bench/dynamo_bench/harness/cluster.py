"""Run `dynamo-node up`, or the shop's `up`, in a temporary directory for a benchmark."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, Self

# Client processes load this module on the last release too, so import only what that has.
from dynamo.toolkit.inputs.yaml_files import read_yaml
from dynamo.toolkit.process.child import ChildProcess, describe_exit, tie_to_parent
from dynamo.toolkit.process.ports import find_base_port
from dynamo.wire.tls import Tls
from dynamo_bench.harness.logs import append_line

NODES = 3
PORTS = range(21_000, 30_000, 300)
"""Candidate base ports, below the ephemeral range."""

PORT_GROUPS = (0, 100, 200)
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 60.0
PYTHON = sys.executable, "-P"
"""Runs this installation; see `releases.py` for another."""


class CannotMeasure(Exception):
    """A benchmark could not be set up or completed."""


class UpProcess(ABC):
    """An `up` command. Leaving the context stops it and deletes its data."""

    def __init__(self, parent: Path | None, prefix: str, log: Path | None = None) -> None:
        """`parent` and `prefix` are those of the temporary directory. `log` gets all output."""
        self._parent = parent
        self._prefix = prefix
        self._log = log
        self._process: ChildProcess | None = None
        self.facts: dict[str, Any] = {}
        """The content of the ready file."""

    async def __aenter__(self) -> Self:
        self._path = Path(tempfile.mkdtemp(prefix=self._prefix, dir=self._parent))
        try:
            await self._create()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            if self._process is not None and self._process.status is None:
                await self.stop()
        finally:
            await asyncio.to_thread(shutil.rmtree, self._path, ignore_errors=True)

    @property
    def data(self) -> Path:
        """The `--data` directory."""
        return self._path / "data"

    def log_tail(self) -> str:
        """Return the last lines of output."""
        return self._process.output_tail() if self._process else ""

    @abstractmethod
    async def stop(self) -> None:
        """Stop it and keep its data. Raises CannotMeasure."""

    @abstractmethod
    async def _create(self) -> None:
        """Start it on the empty directory. Raises CannotMeasure."""

    async def _run_up(
        self, program: Sequence[str], options: Sequence[str], timeout_s: float
    ) -> float:
        """Return the seconds until it was ready. Raises CannotMeasure."""
        ready_file = self._path / "ready.json"
        files = "--data", str(self.data), "--ready-file", str(ready_file)
        command = tie_to_parent((*program, "up", *files, *options))
        started_s = time.perf_counter()
        self._process = ChildProcess(command, on_stderr=partial(append_line, self._log))
        self.facts = await wait_until_ready(self._process, ready_file, timeout_s)
        return time.perf_counter() - started_s


class Cluster(UpProcess):
    """Durable nodes."""

    def __init__(
        self,
        directory: Path | None = None,
        *,
        authorizes: bool = False,
        nodes: int = NODES,
        dynamodb_port: int | None = None,
        python: Sequence[str] = PYTHON,
        node_limits: dict[str, int] | None = None,
        preset: str | None = None,
    ) -> None:
        """With `authorizes`, the nodes require TLS and authorization. `python` runs them.

        `preset` replaces the timing preset of `up`.
        """
        super().__init__(directory, "dynamo-bench-")
        self._authorizes, self._nodes = authorizes, nodes
        self._dynamodb_port, self._python = dynamodb_port, python
        self._node_limits, self._preset = node_limits or {}, preset
        self._has_killed = False

    @property
    def seeds(self) -> str:
        """Comma-separated node addresses."""
        return ",".join(self.facts["seeds"])

    @property
    def pids(self) -> list[int]:
        """The nodes' process ids."""
        return [node["pid"] for node in self.facts["nodes"]]

    @property
    def names(self) -> list[str]:
        """The nodes' names, in the order of `pids`."""
        return [node["name"] for node in self.facts["nodes"]]

    @property
    def gateway_pid(self) -> int:
        """The process id of the gateway on `dynamodb_port`."""
        return int(self.facts["dynamodb"]["pid"])

    @property
    def certificates(self) -> Path:
        """The certificate directory of a cluster that authorizes."""
        return self.data.absolute() / "certs"

    def addresses(self, port: str) -> list[tuple[str, int]]:
        """Return each node's host, with its `grpc_port` or `metrics_port`."""
        return [(node["address"], node[port]) for node in self.facts["nodes"]]

    async def start(self) -> float:
        """Start all nodes and return the seconds until they were ready."""
        port = self._dynamodb_port
        return await self._start_nodes([] if port is None else ["--dynamodb-port", str(port)])

    async def stop(self) -> None:
        """Stop all nodes cleanly. Raises CannotMeasure if that failed."""
        assert self._process is not None, "the cluster was never started"
        expected, self._has_killed = int(self._has_killed), False  # `up` reports a dead node with 1
        if (status := await self._process.stop(STOP_TIMEOUT_S)) != expected:
            raise CannotMeasure(
                f"the cluster did not stop cleanly ({describe_exit(status)}):\n{self.log_tail()}"
            )

    def kill_first_node(self) -> None:
        """Send SIGKILL to the first seed, which stays down."""
        os.kill(self.pids[0], signal.SIGKILL)
        self._has_killed = True

    async def _create(self) -> None:
        self._port = free_base_port(nodes=self._nodes)
        if self._dynamodb_port is not None:
            # `up --dynamodb-port` encrypts a new cluster, unlike the other stores.
            await self._start_nodes([])
            await self.stop()
        await self.start()

    async def _start_nodes(self, options: list[str]) -> float:
        options = [*options, *self._cluster_options(), "--no-restart"]
        return await self._run_up((*self._python, "-m", "dynamo_node"), options, START_TIMEOUT_S)

    def _cluster_options(self) -> list[str]:
        options = ["--nodes", str(self._nodes), "--port", str(self._port)]
        if not (self._authorizes or self._node_limits or self._preset):
            return options
        file = self._path / "cluster.yml"
        printed = run_node_command("up", "--print-config", *options, python=self._python)
        file.write_text(printed, "utf-8")
        config: Any = read_yaml(file)
        config["defaults"]["node"]["limits"] = self._node_limits
        if self._preset:
            config["timing"] = {"preset": self._preset}
        if self._authorizes:
            # `up --secure` would also encrypt the data. `up` fills this directory by itself.
            tls = {"directory": str(self.certificates)}
            config["security"] = {"tls": tls, "authorization": "required"}
        file.write_text(json.dumps(config), "utf-8")
        return ["--config", str(file)]


def run_node_command(*arguments: str, python: Sequence[str] = PYTHON) -> str:
    """Run a short `dynamo-node` command and return its output. Raises CannotMeasure."""
    command = (*python, "-m", "dynamo_node", *arguments)
    result = subprocess.run(command, capture_output=True, encoding="utf-8")
    if result.returncode:
        raise CannotMeasure(f"`dynamo-node {arguments[0]}` failed: {result.stderr.strip()}")
    return result.stdout


def issue_client(certificates: Path, user: str) -> Tls:
    """Create or renew a user's certificate, and return its files. Raises CannotMeasure."""
    run_node_command("certs", "create-client", user, "--force", "--dir", str(certificates))
    return Tls(certificates / "ca.crt", certificates / f"client.{user}.crt")


async def wait_until_ready(
    process: ChildProcess, ready_file: Path, timeout_s: float
) -> dict[str, Any]:
    """Return the content of an `up` command's ready file. Raises CannotMeasure."""
    try:
        details = await asyncio.wait_for(process.wait_for_ready_file(ready_file), timeout_s)
    except TimeoutError:
        raise CannotMeasure(
            f"`up` was not ready after {timeout_s:g} s:\n{process.output_tail()}"
        ) from None
    if details is None:
        raise CannotMeasure(f"`up` exited during startup:\n{process.output_tail()}")
    return details


def free_base_port(groups: Sequence[int] = PORT_GROUPS, nodes: int = NODES) -> int:
    """Return a base port with `nodes` free ports at each offset in `groups`."""
    base = find_base_port(PORTS, groups, nodes)
    if base is None:
        raise CannotMeasure(
            f"no free ports from {PORTS.start} to {PORTS.stop}; stop other local clusters"
        )
    return base
