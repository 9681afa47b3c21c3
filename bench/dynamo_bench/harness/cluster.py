"""Run `dynamo-node up` in a temporary directory for a benchmark."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

# Client processes load this module on the last release too, so import only what that has.
from dynamo.toolkit.inputs.yaml_files import read_yaml
from dynamo.toolkit.process.child import ChildProcess, describe_exit, tie_to_parent
from dynamo.toolkit.process.ports import find_base_port
from dynamo.wire.tls import Tls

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


class Cluster:
    """Durable nodes. Leaving the context stops them and deletes their data."""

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
        self._parent, self._authorizes, self._nodes = directory, authorizes, nodes
        self._dynamodb_port, self._python = dynamodb_port, python
        self._node_limits, self._preset = node_limits or {}, preset
        self._process: ChildProcess | None = None
        self._details: dict[str, Any] = {}
        self._has_killed = False

    async def __aenter__(self) -> Cluster:
        self._path = Path(tempfile.mkdtemp(prefix="dynamo-bench-", dir=self._parent))
        self._port = free_base_port(nodes=self._nodes)
        try:
            if self._dynamodb_port is not None:
                # `up --dynamodb-port` encrypts a new cluster, unlike the other stores.
                await self._run_up([])
                await self.stop()
            await self.start()
        except BaseException:
            await self._remove()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._remove()

    @property
    def seeds(self) -> str:
        """Comma-separated node addresses."""
        return ",".join(self._details["seeds"])

    @property
    def pids(self) -> list[int]:
        """The nodes' process ids."""
        return [node["pid"] for node in self._details["nodes"]]

    @property
    def names(self) -> list[str]:
        """The nodes' names, in the order of `pids`."""
        return [node["name"] for node in self._details["nodes"]]

    @property
    def gateway_pid(self) -> int:
        """The process id of the gateway on `dynamodb_port`."""
        return int(self._details["dynamodb"]["pid"])

    @property
    def data(self) -> Path:
        """The directory that contains each node's directory."""
        return self._path / "data"

    @property
    def certificates(self) -> Path:
        """The certificate directory of a cluster that authorizes."""
        return self.data.absolute() / "certs"

    def addresses(self, port: str) -> list[tuple[str, int]]:
        """Return each node's host, with its `grpc_port` or `metrics_port`."""
        return [(node["address"], node[port]) for node in self._details["nodes"]]

    async def start(self) -> float:
        """Start all nodes and return the seconds until they were ready."""
        port = self._dynamodb_port
        return await self._run_up([] if port is None else ["--dynamodb-port", str(port)])

    async def stop(self) -> None:
        """Stop all nodes cleanly. Raises CannotMeasure if that failed."""
        assert self._process is not None, "the cluster was never started"
        expected, self._has_killed = int(self._has_killed), False  # `up` reports a dead node with 1
        if (status := await self._process.stop(STOP_TIMEOUT_S)) != expected:
            raise CannotMeasure(
                f"the cluster did not stop cleanly ({describe_exit(status)}):\n"
                + self._process.output_tail()
            )

    def kill_first_node(self) -> None:
        """Send SIGKILL to the first seed, which stays down."""
        os.kill(self.pids[0], signal.SIGKILL)
        self._has_killed = True

    async def _run_up(self, options: list[str]) -> float:
        ready_file = self._path / "ready.json"
        ready_file.unlink(missing_ok=True)
        options = [*options, *self._cluster_options(), "--data", str(self.data)]
        options += ["--ready-file", str(ready_file), "--no-restart"]
        started_s = time.perf_counter()
        command = (*self._python, "-m", "dynamo_node", "up", *options)
        self._process = ChildProcess(tie_to_parent(command))
        self._details = await wait_until_ready(self._process, ready_file, START_TIMEOUT_S)
        return time.perf_counter() - started_s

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

    async def _remove(self) -> None:
        try:
            if self._process is not None and self._process.status is None:
                await self.stop()
        finally:
            shutil.rmtree(self._path, ignore_errors=True)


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
