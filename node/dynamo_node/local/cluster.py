"""An in-process cluster for application tests.

    async with LocalCluster(nodes=3) as cluster:
        async with connect(cluster.seeds) as db: ...
        await cluster.stop("n2")      # reads and writes continue
        await cluster.start("n2")     # n2 catches up

The nodes run the production code and speak the native protocol on loopback. Without a path they
keep data in memory, so a restarted node rebuilds from its peers.
"""

import asyncio
import logging
import os
import shutil
import tempfile
import weakref
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import Literal

import structlog

from dynamo.config import PRESETS, ClusterConfig, ConfigError, builtin
from dynamo.model.workers import node_of
from dynamo.toolkit.process.ports import reserve_port
from dynamo.wire.tls import Tls
from dynamo_node.local.secure import (
    certificate_path,
    create_key,
    create_secrets,
    encrypt_config,
    secure_config,
)
from dynamo_node.local.written_tables import WrittenTables
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.directory import require_supported_size, restrict_data
from dynamo_node.runtime.node import Node

READY_POLL_S = 0.005
READY_TIMEOUT_S = 30.0


class LocalCluster:
    """Runs nodes on free ports of 127.0.0.1 for the duration of an `async with` block."""

    def __init__(
        self,
        nodes: int = 3,
        path: str | Path | None = None,
        config: ClusterConfig | None = None,
        *,
        secure: bool = False,
        encrypted: bool = False,
        regions: str | Sequence[str] = (),
    ) -> None:
        """Store data under `path`, or in memory if it is None.

        `config` replaces the built-in configuration; its addresses and directories are ignored.
        `secure` does what `dynamo-node up --secure` does; connect with `tls=cluster.tls`.
        `encrypted` only gives the nodes a key file, and sets `security.plaintext_copies`.
        `regions`, such as "eu,us", gives the built-in cluster `nodes` nodes in each.
        Starting raises ConfigError if `path` holds a cluster of other nodes.
        """
        if regions and config is not None:
            raise ValueError("pass regions or config, not both")
        self._path = None if path is None else Path(path)
        self.config = self._assign_ports_and_paths(config or builtin(nodes, regions=regions))
        self._secrets: Path | None = None
        if secure:
            self._secrets = self._path or _create_temporary_directory(self)
            self.config = secure_config(self.config, self._secrets)
            create_secrets(self.config, self._secrets)
        elif encrypted:
            directory = self._path or _create_temporary_directory(self)
            self.config = encrypt_config(self.config, directory, plaintext_copies=True)
            create_key(self.config, directory)
        self._running: dict[str, AsyncExitStack] = {}
        self._nodes: dict[str, Node] = {}
        self._written = WrittenTables()

    @property
    def seeds(self) -> str:
        """Comma-separated node addresses, for `connect`."""
        return ",".join(node.seed for node in self.config.nodes)

    @property
    def names(self) -> list[str]:
        """The nodes' names: n1, n2, … or, with regions, eu1, eu2, …"""
        return [node.name for node in self.config.nodes]

    @property
    def tls(self) -> Tls | Literal[False]:
        """The `tls` argument of `connect` for the user root; False unless the cluster is secure."""
        return False if self._secrets is None else self.client_tls("root")

    def client_tls(self, user: str) -> Tls:
        """Return the `tls` argument for a user, issuing the certificate on first use."""
        from dynamo.wire.certificates import CertificateDirectory

        if self._secrets is None:
            raise ValueError("the cluster has no CA; create it with secure=True")
        certificates = CertificateDirectory(certificate_path(self._secrets))
        files = certificates.client_files(user)
        return files if Path(str(files.cert)).exists() else certificates.create_client(user)

    async def __aenter__(self) -> LocalCluster:
        if not structlog.is_configured():  # Keep info logs out of the application's tests.
            quiet = structlog.make_filtering_bound_logger(logging.WARNING)
            structlog.configure(wrapper_class=quiet)
        stored = [name for name in self.names if self._path and (self._path / name).exists()]
        if not stored:  # A refusal must not leave a node's directory behind.
            require_supported_size(self.config)
        try:
            for name in stored:
                await self._start_node(name, bootstrap=False)
            self._require_same_nodes()
            for name in self.names:
                if name not in stored:
                    await self._start_node(name, bootstrap=not stored)
            await self.settled()
        except BaseException:
            await self.__aexit__(None, None, None)
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for name in list(self._running):
            await self.stop(name)

    async def stop(self, name: str) -> None:
        """Drain and stop one node. Raises KeyError unless it is running."""
        self.node(name)
        del self._nodes[name]
        await self._running.pop(name).aclose()

    async def start(self, name: str) -> None:
        """Restart a stopped node and wait until it is connected and serving."""
        if name in self._running:
            raise ValueError(f"{name} is running; stop it first")
        await self._start_node(name, bootstrap=False)
        await self.settled()

    def node(self, name: str) -> Node:
        """Return a running node, for tests that inspect its state."""
        if name not in self._nodes:
            raise KeyError(f"{name} is not running; these are: {', '.join(self._nodes) or 'none'}")
        return self._nodes[name]

    async def take_written_tables(self) -> set[str] | None:
        """Return the tables written since the last call.

        It is None at the first call, and after a node's stop or more writes than a node remembers.
        """
        return self._written.take(self._nodes.values())

    async def settled(self) -> None:
        """Wait until all running nodes are connected to each other and none is rebuilding."""
        async with asyncio.timeout(READY_TIMEOUT_S):
            while not all(self._is_settled(node) for node in self._nodes.values()):
                await asyncio.sleep(READY_POLL_S)

    def _is_settled(self, node: Node) -> bool:
        linked = all(node.is_linked(other.me) for other in self._nodes.values() if other != node)
        is_restoring = node.kernel.components.fence.closes_cluster()
        return linked and (node.is_serving() or is_restoring or len(self._nodes) == 1)

    def _require_same_nodes(self) -> None:
        """Raise ConfigError if the stored ring lacks a node, or these are no majority of it."""
        topologies = [node.core.topology for node in self._nodes.values()]
        if not topologies:
            return
        latest = max(topologies, key=lambda topology: topology.epoch)
        members = sorted(set(map(node_of, latest.members)))
        if not set(self.names).issubset(members) or 2 * len(self.names) <= len(members):
            raise ConfigError(
                "nodes",
                f"{self._path} holds a cluster of {len(members)} ({', '.join(members)}), not of "
                f"{len(self.names)} ({', '.join(self.names)}); pass the nodes that it has",
            )

    async def _start_node(self, name: str, *, bootstrap: bool) -> None:
        if self._path is not None:
            restrict_data(self._path / name)
        stack = AsyncExitStack()
        running = running_node(self.config, name, bootstrap=bootstrap, has_small_log=True)
        self._nodes[name] = await stack.enter_async_context(running)
        self._running[name] = stack

    def _assign_ports_and_paths(self, config: ClusterConfig) -> ClusterConfig:
        nodes = tuple(
            replace(
                node,
                port=reserve_port(),
                grpc_port=reserve_port(),
                metrics_port=reserve_port(),
                address="127.0.0.1",
                listen_address="",
                listen_port=0,
                data=str((self._path or Path("memory")) / node.name),
                durability="memory" if self._path is None else node.durability,
            )
            for node in config.nodes
        )
        timing = PRESETS["test"] if config.timing == PRESETS["local"] else config.timing
        return replace(config, nodes=nodes, timing=timing)


def _create_temporary_directory(owner: object) -> Path:
    """The directory lasts as long as `owner`, which may be entered several times."""
    path = tempfile.mkdtemp(prefix="dynamo-")
    weakref.finalize(owner, _remove_if_creator, path, os.getpid())
    return Path(path)


def _remove_if_creator(path: str, pid: int) -> None:
    if os.getpid() == pid:  # not in a forked child
        shutil.rmtree(path, ignore_errors=True)
