"""In-process nodes on real files, which tests stop, damage, recover and start again."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from processes.cluster_process import until

from dynamo.config import builtin
from dynamo.limits import PRESETS
from dynamo.storage import opening
from dynamo_client import Database, connect
from dynamo_node import LocalCluster
from dynamo_node.cli import main
from dynamo_node.recovery import quarantine
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.directory import claim_directory
from dynamo_node.runtime.node import Node

TIMEOUT_MS = 20_000
SKEW_MS = 500


def use_small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(opening, "FILE_BYTES_MIN", 0)
    monkeypatch.setattr(opening, "file_size_limit", lambda: 1 << 20)


class Cluster:
    def __init__(self, path: Path, size: int, regions: str = "", **timings: int) -> None:
        self.path = path
        timing = replace(PRESETS["test"], skew_ms_max=SKEW_MS, **timings)
        config = replace(builtin(size, regions=regions or ()), partitions=16, timing=timing)
        self.local = LocalCluster(path=path, config=config)
        self.nodes: list[Node] = []

    @asynccontextmanager
    async def running(self, *, serves: bool = True) -> AsyncIterator[Database]:
        config, is_new = self.local.config, not self.nodes
        self.nodes = []
        async with AsyncExitStack() as stack:
            for name in self.local.names:
                node = running_node(config, name, bootstrap=is_new)
                self.nodes.append(await stack.enter_async_context(node))
                claim_directory(self.path / name, config.id, name)
            peers = len(self.nodes) - 1
            await until(lambda: all(len(n.links()) == peers for n in self.nodes), "all are linked")
            if serves:
                await self.wait_until_serving()
            yield await stack.enter_async_context(connect(self.local.seeds, timeout_ms=TIMEOUT_MS))

    async def wait_until_serving(self) -> None:
        def is_ready(node: Node) -> bool:
            is_current = node.core.epoch == self.nodes[0].core.epoch
            return is_current and node.is_serving() and node.core.reconfiguration.is_voter

        await until(lambda: all(map(is_ready, self.nodes)), "all serve and vote")

    async def wait_until_confirmed(self) -> None:
        def is_confirmed(node: Node) -> bool:
            return not any(each["unconfirmed"] for each in node.kernel.status()["copies"])

        await until(lambda: all(map(is_confirmed, self.nodes)), "all have caught up", 60)

    async def fill(self) -> None:
        async with self.running() as db:
            await db.create_table("accounts", conflict_rule="strong", timeout_ms=TIMEOUT_MS)
            await db.strong("accounts").put("alice", 100)
            for key in ("old", "both"):
                await db.table("cart").put(key, f"{key} before", w=len(self.nodes))

    def move_aside(self, *names: str, reason: str = "data.mdb has 8192 bytes of 12288") -> None:
        for name in names:
            quarantine.move_aside(self.path / name, reason)


def run_command(*arguments: object) -> object:
    with pytest.raises(SystemExit) as exit:
        main([str(argument) for argument in arguments])
    return exit.value.code
