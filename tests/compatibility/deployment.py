"""Run nodes, gateways and shop services on loopback with their clocks set to a chosen date.

Only public commands are used, so the same code drives a past release and the working tree.
"""

import gzip
import json
import lzma
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

from dynamo.model.workers import node_of
from dynamo.toolkit.process.child import ChildProcess, python_command
from dynamo_bench.harness.forks import ForkedProcess
from dynamo_client import Unavailable, sync

TIMEOUT_S = 180
PORTS = 9
"""A deployment uses this many ports from each of its `port`, `port + 100` and `port + 200`."""
TABLES = {"cart": "siblings", "session": "lww", "document": "crdt", "ledger": "strong"}
REGIONS = {"n1": "eu", "n2": "eu", "n3": "us"}
"""The nodes of a regional deployment. The first has two workers."""
EVERY_REGION = {"eu": 2, "us": 1}


def wait_until(condition: Callable[[], object], description: str) -> None:
    """Poll until the condition holds, or fail after TIMEOUT_S."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        threading.Event().wait(0.05)


def wait_for_exit(process: ChildProcess) -> int | None:
    wait_until(lambda: process.status is not None, "the process exits")
    return process.status


def extract(archive: Path, directory: Path, *members: str) -> None:
    """Unpack `archive`, which is named without its `.tar.gz` or `.tar.xz`."""
    (file,) = archive.parent.glob(f"{archive.name}.tar.*")
    content = (lzma if file.suffix == ".xz" else gzip).decompress(file.read_bytes())
    subprocess.run(["tar", "-x", *members], input=content, cwd=directory, check=True)


class Deployment:
    """Processes that keep their data in one directory. Leaving the context kills them."""

    def __init__(
        self,
        directory: Path,
        nodes: int,
        unix_time_s: int,
        port: int,
        *,
        secure: bool = False,
        regional: bool = False,
        partitions: int = 16,
    ) -> None:
        """`secure` turns on TLS with new certificates, authorization, and encryption at rest.

        `regional` puts three nodes in REGIONS, and every table in both.
        """
        self.directory = directory
        self._offset_s = unix_time_s - int(time.time())
        self._processes: dict[str, ChildProcess] = {}
        ports = (port + group + index for group in (0, 100, 200) for index in range(PORTS))
        self.nodes: dict[str, dict[str, Any]] = {
            f"n{number}": {kind: next(ports) for kind in ("port", "grpc_port", "metrics_port")}
            for number in range(1, nodes + 1)
        }
        services = ("serve", "vault", "provider", "sink", "metrics", "gateway", "dynamodb")
        self.ports = {name: next(ports) for name in services}
        quorums: dict[str, Any] = {} if nodes > 1 else {"n": 1, "r": 1, "w": 1}
        if regional:
            quorums = {"regions": {"eu": 1, "us": 1}, "r": 1, "w": 1}
            self.nodes["n1"] |= {"port": next(ports), "workers": 2}  # The next port is free too.
            for name, node in self.nodes.items():
                node["region"] = REGIONS[name]
        self.seeds = ",".join(f"127.0.0.1:{node['port']}" for node in self.nodes.values())
        config: dict[str, Any] = {
            "cluster": {"name": "fixture", "id": "f1" * 16, "partitions": partitions},
            "nodes": self.nodes,
            "tables": {
                name: {"id": number, "conflict_rule": rule, **quorums}
                for number, (name, rule) in enumerate(TABLES.items(), 1)
            },
            "timing": {"preset": "local"},
        }
        if regional:
            config["tables"]["ledger"] = {
                "id": 4,
                "conflict_rule": "strong",
                "regions": EVERY_REGION,
            }
        self.environment = {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
        self.tls: dict[str, str] = {}
        """The files with which root connects, by field of `Tls`."""
        if secure:
            config["security"] = {
                "tls": {"directory": "certs"},
                "authorization": "required",
                "encryption_key_file": "data.key",
            }
            certs = directory / "certs"
            self.tls = {"ca": str(certs / "ca.crt"), "cert": str(certs / "client.root.crt")}
            self.environment |= {f"DYNAMO_TLS_{name.upper()}": v for name, v in self.tls.items()}
        (directory / "cluster.yml").write_text(json.dumps(config))
        if secure:
            self.run("-m", "dynamo_node", "certs", "init", "--config=cluster.yml")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self._processes)

    def now_s(self) -> int:
        """Return the Unix time that the processes see."""
        return int(time.time()) + self._offset_s

    def address(self, service: str) -> str:
        return f"127.0.0.1:{self.ports[service]}"

    def connect(self, **options: Any) -> sync.Database:
        if self.tls:
            options.setdefault("tls", sync.Tls(**self.tls))
        return sync.connect(self.seeds, timeout_ms=20_000, connect_timeout_ms=20_000, **options)

    def run(self, *arguments: str | Path) -> None:
        """Run Python to its end in the deployment's directory."""
        process = ForkedProcess(
            [sys.executable, "-P", *map(str, arguments)],
            on_stderr=print,
            cwd=self.directory,
            env=os.environ | self.environment,
        )
        try:
            assert wait_for_exit(process) == 0, process.output_tail()
        finally:
            process.signal(signal.SIGKILL)

    def start_nodes(self, *names: str, bootstrap: bool = False, without: str = "") -> None:
        """Start the named nodes, or all, and wait until they serve."""
        self.spawn_nodes(*names, bootstrap=bootstrap, without=without)
        self.wait_until_serving()

    def spawn_nodes(self, *names: str, bootstrap: bool = False, without: str = "") -> None:
        """Start the named nodes, or all. An older store does not wait for those in `without`."""
        options = ["--config=cluster.yml", "--log-level=warning"]
        if bootstrap:
            options.append("--bootstrap")
        if without:
            options.append(f"--upgrade-without={without}")
        for name in names or self.nodes:
            self._spawn(name, "dynamo_node", "run", f"--name={name}", *options)

    def wait_until_serving(self) -> None:
        wait_until(self._nodes_are_ready, "the nodes serve")

    def start_newcomers(self, *names: str) -> None:
        """Start nodes that did not found the cluster. They wait for `member commit`."""
        options = ["--config=cluster.yml", "--log-level=warning", f"--join={self.seeds}"]
        for name in names:
            self._spawn(name, "dynamo_node", "run", f"--name={name}", *options)
        ports = [self.nodes[name]["port"] for name in names]
        wait_until(lambda: all(map(self._is_listening, ports)), "the newcomers listen")

    def start_joining_node(self, name: str, region: str, port: int) -> None:
        """Start the only node of a new region, from NAME.yml."""
        config = json.loads((self.directory / "cluster.yml").read_text())
        config |= {"nodes": {name: {"port": port, "region": region}}, "tables": {}}
        (self.directory / f"{name}.yml").write_text(json.dumps(config))
        options = [f"--config={name}.yml", "--log-level=warning", "--auto"]
        self._spawn(name, "dynamo_node", "run", f"--name={name}", *options, f"--join={self.seeds}")
        wait_until(lambda: self._is_listening(port), f"{name} listens")

    def start_shop(self) -> None:
        """Start the services, the vault, the provider and the mail sink."""
        commands = {
            "provider": ["--ledger=data/provider.ledger", f"--notify={self.address('serve')}"],
            "sink": ["--directory=data/mails"],
            "vault": ["--key-file=data/vault.key", f"--seeds={self.seeds}"],
            "serve": [
                f"--seeds={self.seeds}",
                f"--metrics-port={self.ports['metrics']}",
                f"--peer=vault={self.address('vault')}",
                f"--peer=provider={self.address('provider')}",
                f"--peer=smtp={self.address('sink')}",
            ],
        }
        for name, options in commands.items():
            self._start_shop_process(name, *options)

    def start_shop_gateway(self) -> None:
        peer = f"--peer=vault={self.address('vault')}"
        self._start_shop_process("gateway", f"--address={self.address('serve')}", peer)

    def start_dynamodb(self, *options: str) -> None:
        """Start a DynamoDB gateway, which also runs a maintainer of transactional tables."""
        port = self.ports["dynamodb"]
        command = ("dynamo_ddb", "serve", f"--seeds={self.seeds}", f"--port={port}", *options)
        # The certificates are dated by the system clock.
        self._spawn("dynamodb", *command, shifts_every_clock=not self.tls)
        wait_until(lambda: self._is_listening(port), "`dynamo-ddb serve` listens")

    def start_archiver(self, *arguments: str) -> None:
        """Start a continuous backup in eu, which stores every table."""
        command = "dynamo_client.cli", f"--seeds={self.seeds}", "--region=eu", "backup", "schedule"
        self._spawn("archiver", *command, "--continuous", *arguments, shifts_every_clock=True)

    def start_embedded(self, program: str, sample: str = "embedded_sample") -> ChildProcess:
        """Start a program of a sample that embeds the store."""
        self._spawn("embedded", sample, program, shifts_every_clock=True)
        return self._processes["embedded"]

    def read_output(self, name: str) -> str:
        self._assert_running()
        return str(self._processes[name].output_tail())

    def find_pid(self, name: str) -> int:
        self._assert_running()
        return self._processes[name].pid

    def stop(self, *names: str) -> None:
        """Stop processes cleanly."""
        for name in names:
            self._processes[name].signal(signal.SIGTERM)
        for name in names:
            assert wait_for_exit(self._processes[name]) == 0
            del self._processes[name]

    def kill(self, *names: str) -> None:
        for name in names:
            self._processes[name].signal(signal.SIGKILL)
        for name in names:
            wait_for_exit(self._processes.pop(name))

    def node_status(self) -> dict[str, Any]:
        """Return the status of each running node, and of its further workers."""
        with self.connect() as db:
            nodes = db.status()["nodes"]
        return {name: node for name, node in nodes.items() if node_of(name) in self._processes}

    def count_hints(self, owner: str) -> int:
        return sum(node.get("hints", {}).get(owner, 0) for node in self.node_status().values())

    def _start_shop_process(self, name: str, *options: str) -> None:
        ready = self.directory / f"{name}.ready"
        ready.unlink(missing_ok=True)
        port = f"--port={self.ports[name]}"
        self._spawn(name, "dynamo_shop", name, port, f"--ready-file={ready}", *options)
        wait_until(ready.exists, f"`dynamo-shop {name}` is ready")

    def _spawn(self, name: str, *command: str, shifts_every_clock: bool = False) -> None:
        paths = (str(Path(__file__).with_name("shifted_clock")), self.environment["PYTHONPATH"])
        clock = {
            "PYTHONPATH": os.pathsep.join(paths),
            "CLOCK_OFFSET_S": str(self._offset_s),
            "SHIFT_EVERY_CLOCK": "1" if shifts_every_clock else "",
        }
        self._processes[name] = (ChildProcess if shifts_every_clock else ForkedProcess)(
            python_command(*command),
            on_stderr=print,
            cwd=self.directory,
            env=os.environ | self.environment | clock,
        )

    def _is_listening(self, port: int) -> bool:
        self._assert_running()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def _assert_running(self) -> None:
        for name, process in self._processes.items():
            assert process.status is None, f"{name} exited with status {process.status}"

    def _nodes_are_ready(self) -> bool:
        self._assert_running()
        try:
            nodes = self.node_status()
        except Unavailable:
            return False
        return all(
            node["state"] == "serving" and node["peers"].get(peer) == "up"
            for name, node in nodes.items()
            for peer in nodes.keys() - {name}
        )
