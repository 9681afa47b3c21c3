"""A cluster that begins with one node, its gateways, and the operations guide's procedures.

Every node starts with `run --auto`, and cluster.yml has no tables. The methods raise Violation,
CommandFailed or CannotMeasure.
"""

import asyncio
import ssl
from collections.abc import Collection, Iterable, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from secrets import token_hex
from typing import Any

from dynamo.membership.reconfiguration.system_replication import build_majority_options
from dynamo.model.workers import name_worker
from dynamo.toolkit.process.child import python_command
from dynamo_bench.chaos.dynamodb.gateways import GatewayServer
from dynamo_bench.chaos.lifecycle.waiting import Problem, Violation, eventually, find_unsettled
from dynamo_bench.chaos.operator import Operator
from dynamo_bench.harness.cluster import free_base_port
from dynamo_bench.harness.network.addresses import HOST, assign_addresses
from dynamo_bench.harness.nodes import (
    GRPC,
    HAS_LEFT,
    METRICS,
    Daemon,
    build_node_config,
    write_config,
)
from dynamo_bench.harness.security import ClusterSecrets, client_environment
from dynamo_client import Database, connect

NAMES = ("n1", "n2", "n3", "n4")
HOME = "eu"
"""The region that the nodes of NAMES may become."""
LATER_REGIONS = {"us": ["n5", "n6"], "ap": ["n7", "n8"]}
ALL_NAMES = tuple(f"n{number}" for number in range(1, 10))
WORKER_PORTS = 3
"""The native ports of each node, and so the most workers that it can have."""
GATEWAY_OFFSET = 50
TIMEOUT_MS = 5000
TABLE_CHANGE_TIMEOUT_MS = 30_000
SYSTEM_N = 3
CURRENT_RELEASE = python_command("dynamo_node")


class Deployment:
    def __init__(
        self,
        directory: Path,
        partitions: int,
        patience_s: float,
        *,
        gateways: int,
        is_secure: bool = False,
        program: Sequence[str] = CURRENT_RELEASE,
        secrets: ClusterSecrets | None = None,
    ) -> None:
        """`patience_s` bounds each wait and command. `program` runs `dynamo-node`."""
        self.patience_s, self.backups = patience_s, directory / "backups"
        self.archive = directory / "continuous"
        """The location of continuous backups."""
        self.members = [NAMES[0]]
        self.regions: dict[str, list[str]] = {}
        """The members by region, oldest first."""
        self.limits: dict[str, dict[str, int]] = {}
        """Each node's `limits` section, from its next start."""
        self.workers: dict[str, int] = {}
        """The same for `workers`."""
        self.zones: dict[str, str] = {}
        """The same for `zone`."""
        self.timing: dict[str, int] = {}
        """The same for the overrides of all nodes' `timing`."""
        self.size_limits: dict[str, int] = {}
        """The same for the cluster's `limits`."""
        self.secrets = secrets or (ClusterSecrets(directory, ALL_NAMES) if is_secure else None)
        self.key_options = ("--key-file", str(self.secrets.key_file)) if self.secrets else ()
        self.directory = directory
        self._identity: dict[str, object] = {
            "name": "lifecycle",
            "id": "a" + token_hex(15),
            "partitions": partitions,
        }
        workers = [name_worker(name, at) for name in ALL_NAMES for at in range(WORKER_PORTS)]
        base = free_base_port((0, GATEWAY_OFFSET, GRPC, METRICS), len(workers))
        sites = assign_addresses(workers, base, base)
        self._sites = {name: sites[name] for name in ALL_NAMES}
        self.seeds = [f"{HOST}:{self._sites[name].port}" for name in NAMES]
        """The addresses of all possible members of the first region, so that they stay valid."""
        self.operator = Operator(lambda: self.seeds, patience_s, forks=True)
        self.ca_file = str(self.secrets.client.files.ca) if self.secrets else None
        self.probe_tls: ssl.SSLContext | None = None
        options: list[str] = []
        if self.secrets is not None:
            files = self.secrets.client.files
            self.probe_tls = ssl.create_default_context(cafile=files.ca)
            options += ["--tls-ca", str(files.ca), "--tls-cert", str(files.cert)]
            options += ["--https-cert", str(self.secrets.certificates / "node.n1.crt")]
        self.nodes = {
            name: Daemon(name, directory / "cluster.yml", site, None, self.probe_tls)
            for name, site in self._sites.items()
        }
        for node in self.nodes.values():
            node.program, node.options = program, ("--auto",)
        self.gateways = [
            GatewayServer(
                f"g{at}",
                base + offset,
                lambda: self.seeds,
                options,
                self.probe_tls,
                log=directory / f"g{at}.log",
            )
            for at, offset in enumerate(range(GATEWAY_OFFSET, GATEWAY_OFFSET + gateways), 1)
        ]
        scheme = "https" if self.secrets else "http"
        self.endpoints = [f"{scheme}://{HOST}:{gateway.port}" for gateway in self.gateways]

    async def start(self, stack: AsyncExitStack) -> None:
        """Run the first node and the gateways until the stack unwinds."""
        variables = self.secrets.client.files.environment() if self.secrets else {}
        stack.enter_context(client_environment(variables))
        for node in self.nodes.values():
            stack.push_async_callback(node.kill)
        for gateway in self.gateways:
            stack.push_async_callback(gateway.kill)
        await self.start_nodes(*self.members)
        await asyncio.gather(*(gateway.start() for gateway in self.gateways))
        self.admin: Database = await stack.enter_async_context(self.connect())
        """An administrator's connection, which stays open throughout."""

    async def start_clone(
        self, stack: AsyncExitStack, name: str | None, *, gateways: int = 0
    ) -> Deployment:
        """Run an empty node with this cluster's id, secrets and locations, and by default name."""
        (directory := self.directory / "clone").mkdir()
        clone = Deployment(directory, 0, self.patience_s, gateways=gateways, secrets=self.secrets)
        clone._identity = self._identity | ({"name": name} if name else {})
        clone.backups, clone.archive = self.backups, self.archive
        await clone.start(stack)
        return clone

    def connect(self, timeout_ms: int = TIMEOUT_MS, **options: Any) -> Database:
        return connect(
            *self.seeds, timeout_ms=timeout_ms, connect_timeout_ms=4 * TIMEOUT_MS, **options
        )

    def find_http_port(self, name: str) -> int:
        return self._sites[name].port + METRICS

    async def start_nodes(self, *names: str) -> None:
        """Start nodes with a cluster.yml that lists the members."""
        self._write_config()
        await asyncio.gather(*(self.nodes[name].start() for name in names))

    def _write_config(self) -> Path:
        nodes = {
            name: build_node_config(self.directory, name, self._sites[name], "fsync")
            | {"limits": self.limits.get(name, {})}
            | ({"workers": self.workers[name]} if name in self.workers else {})
            | ({"zone": self.zones[name]} if name in self.zones else {})
            for name in self.members
        }
        for region, names in self.regions.items():
            for name in names:
                nodes[name]["region"] = region
        timing = {"preset": "local", **self.timing}
        config = {
            "cluster": self._identity,
            "nodes": nodes,
            "timing": timing,
            "limits": self.size_limits,
        }
        security = {"security": self.secrets.settings} if self.secrets else {}
        return write_config(self.directory / "cluster.yml", config | security)

    async def restart(self, *names: str) -> None:
        """Stop nodes cleanly, start them again and wait until they serve."""
        await asyncio.gather(*map(self._stop, names))
        await self.start_nodes(*names)
        await self.wait_for_nodes()

    async def add(self, *names: str) -> None:
        """Start new nodes, and wait until they have joined."""
        self.members += names
        await self.start_nodes(*names)
        await self.wait_for_nodes()

    async def remove(self, name: str) -> None:
        """Let a member leave, stop it and delete its data."""
        await self.operator.member("commit", "leave", name, "--wait")
        self.members.remove(name)
        await self._stop(name)
        self.nodes[name].wipe()
        await self.wait_for_nodes()

    async def start_waiting(self, *names: str) -> None:
        """Start new nodes that wait for `commit_members`."""
        self.members += names
        for name in names:
            self.nodes[name].options = ("--join", ",".join(self.seeds))
        await self.start_nodes(*names)
        for name in names:
            self.nodes[name].options = ("--auto",)

    async def commit_members(self, *removed: str) -> None:
        """Apply cluster.yml without these members, and wait until the data has moved."""
        self.members = [name for name in self.members if name not in removed]
        consent = ("--remove", ",".join(removed), "--yes") if removed else ()
        await self.operator.member(
            "commit", "--config", str(self._write_config()), *consent, "--wait"
        )
        await self.wait_for_nodes()

    async def init_region(self) -> None:
        await self.operator.run("region", "init", HOME)
        self.regions = {HOME: list(self.members)}
        await self.wait_for_nodes()

    async def add_region(self, region: str) -> None:
        """Start a new region's nodes, and wait until they have joined."""
        names = self.regions[region] = LATER_REGIONS[region]
        self.members += names
        for name in names:
            self.nodes[name].options = ("--auto", "--join", ",".join(self.seeds))
        await self.start_nodes(*names)
        await self.operator.run("region", "add", region, "--config", str(self._write_config()))
        for name in names:  # With seeds they could not found a cluster.
            self.nodes[name].options = ("--auto",)
        await self.wait_for_nodes()

    async def remove_region(self, region: str) -> None:
        """Let a region without tables leave, stop its nodes and delete their data."""
        await self.operator.run("region", "remove", region)
        for name in self._forget_region(region):
            await self._stop(name)
            self.nodes[name].wipe()
        await self.wait_for_nodes()

    async def evict_region(self, region: str) -> None:
        """Destroy a region, evict it, and wait until the global tables have been recopied."""

        async def find_refusal() -> Problem:
            report = await self.operator.run("region", "evict", region, statuses=(0, 2))
            return report["message"] if "error" in report else None

        await self.destroy(*self._forget_region(region))
        await eventually(find_refusal, self.patience_s)
        await self.wait_for_nodes()

    async def destroy(self, *names: str) -> None:
        """Kill nodes and delete their data."""
        if self.size_limits and {*names}.issuperset(self.members):
            self._identity["founding_limits"] = {}  # No disk is left to remember them.
        await asyncio.gather(*(self.nodes[name].kill() for name in names))
        for name in names:
            self.nodes[name].wipe()

    async def replace_disk(self, name: str) -> None:
        """Start a member on an empty disk, and wait until it has rebuilt."""
        await self.destroy(name)
        await self.start_nodes(name)
        await self.wait_for_nodes()

    async def set_n(self, tables: Iterable[str], n: int) -> None:
        """Give tables N replicas and majority quorums, and wait until that has settled."""
        for table in tables:
            options = build_majority_options(n)
            await self.admin.alter_table(table, timeout_ms=TABLE_CHANGE_TIMEOUT_MS, **options)
        await self.wait_for_nodes()

    async def run_with_backups(
        self, *arguments: str, options: Sequence[str] = (), statuses: Collection[int] = (0,)
    ) -> dict[str, Any]:
        """Run a command that takes the location of the backups and their key file."""
        return await self.operator.run(
            *arguments, str(self.backups), *self.key_options, *options, statuses=statuses
        )

    async def wait_for_nodes(self) -> None:
        """Wait until exactly the members serve, and no ring or table change is in progress."""
        await eventually(self._find_unsettled, self.patience_s)

    async def wait_for_system_tables(self) -> None:
        """Wait until the shared `tx-` tables fit the cluster and its widest transactional table."""

        async def find_problem() -> Problem:
            tables = await self.admin.tables()
            widths = [table["n"] for name, table in tables.items() if name.startswith("tx.")]
            wanted = min(max([SYSTEM_N, *widths]), len(self.members))
            return await self._find_unsettled() or "; ".join(
                f"{name} has N={table['n']} on {len(self.members)} nodes"
                for name, table in tables.items()
                if name.startswith("tx-") and "." not in name and table["n"] != wanted
            )

        await eventually(find_problem, self.patience_s)

    async def wait_until_healthy(self) -> None:
        """Wait until every node's and gateway's /health reports that it can serve."""

        async def find_problem() -> Problem:
            self.check_processes()
            processes: list[Daemon | GatewayServer] = [self.nodes[name] for name in self.members]
            for process in (*processes, *self.gateways):
                if not await process.is_healthy():
                    return f"/health of {process.name} does not return 200"
            return None

        await eventually(find_problem, self.patience_s)

    def check_processes(self) -> None:
        """Raise if a member or a gateway has exited, or any process has logged an exception."""
        for name, node in self.nodes.items():
            if node.has_logged_exception() or (name in self.members and not node.is_up):
                raise Violation(f"{name} has failed; its log ends with:\n{node.log_tail()}")
        for gateway in self.gateways:
            output = gateway.require_running().output_tail()
            if gateway.errors:
                raise Violation(f"{gateway.name} logged an exception:\n{output}")

    def _forget_region(self, region: str) -> list[str]:
        names = self.regions.pop(region)
        self.members = [name for name in self.members if name not in names]
        return names

    async def _stop(self, name: str) -> None:
        node = self.nodes[name]
        status = await node.stop()
        if status and (status != HAS_LEFT or name in self.members):
            raise Violation(f"{name} exited with {status}; its log ends with:\n{node.log_tail()}")

    async def _find_unsettled(self) -> Problem:
        workers = [
            name_worker(name, at)
            for name in self.members
            for at in range(self.workers.get(name, 1))
        ]
        full = [name for name, limits in self.limits.items() if "disk_reserve_bytes" in limits]
        return await find_unsettled(self.admin, workers, full)
