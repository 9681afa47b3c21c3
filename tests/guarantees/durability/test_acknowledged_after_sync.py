"""P1: a write is acknowledged only after fdatasync has returned on W nodes.

Three real nodes run in this process, on files that track which bytes are durable.
"""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import pytest_asyncio
from fakes.watched_disk import WatchedFiles
from processes.cluster_process import until
from timing.generous_timeouts import raise_default_timeouts

from dynamo.storage.engine import LogEngine
from dynamo.storage.port import EngineOptions
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo_client import Database, OutcomeUnknown, connect
from dynamo_node import LocalCluster
from dynamo_node.runtime.assembly import running_node
from dynamo_node.runtime.node import Node

pytestmark = pytest.mark.slow

SMALL = EngineOptions(segment_bytes=1 << 20, disk_reserve_bytes=0)
WRITERS, WRITES = 16, 25


class WatchedCluster:
    """The disks of three nodes, and a client."""

    def __init__(self, disks: list[WatchedFiles], db: Database) -> None:
        self.disks, self.db = disks, db

    def durable(self, what: bytes) -> int:
        """Count the disks on which these bytes would survive a power loss now."""
        return sum(disk.has_durably(what) for disk in self.disks)


@pytest_asyncio.fixture
async def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[WatchedCluster]:
    raise_default_timeouts(monkeypatch)
    config = LocalCluster(path=tmp_path).config
    disks: list[WatchedFiles] = []
    nodes: list[Node] = []
    async with AsyncExitStack() as stack:
        for node in config.nodes:
            disks.append(WatchedFiles(node.data))
            engine = LogEngine(disks[-1], LmdbTable(f"{node.data}/table"), SMALL)
            running = running_node(config, node.name, bootstrap=True, engine=engine)
            nodes.append(await stack.enter_async_context(running))
        await until(lambda: _linked(nodes), "all nodes are linked")
        db = await stack.enter_async_context(connect(*(node.seed for node in config.nodes)))
        # Flush the startup writes, so that no sync is in progress when a test blocks syncs.
        await db.table("cart").put("before", "<before>", w=3)
        yield WatchedCluster(disks, db)
        for disk in disks:
            disk.hold(None)


def _linked(nodes: list[Node]) -> bool:
    return all(one.is_linked(other.me) for one in nodes for other in nodes if one != other)


async def test_under_load_every_acknowledged_write_is_durable_on_w_disks(
    world: WatchedCluster,
) -> None:
    """Each write is checked at the moment it is acknowledged."""
    cart = world.db.table("cart")
    counted = {1: 0, 2: 0, 3: 0}

    async def write(writer: int) -> None:
        for number in range(WRITES):
            w = 1 + number % 3
            value = f"<{writer}:{number}>"
            await cart.put(f"{writer}-{number}", value, w=w)
            assert world.durable(value.encode()) >= w, f"{value} was acknowledged too early"
            counted[w] += 1

    async with asyncio.TaskGroup() as group:
        for writer in range(WRITERS):
            group.create_task(write(writer))
    syncs = [disk.syncs for disk in world.disks]
    print(f"{counted} acknowledgements by W; syncs {syncs}")
    assert max(syncs) < WRITERS * WRITES, "concurrent writes share syncs"


@pytest.mark.parametrize("w", [1, 2, 3])
async def test_w_syncs_must_return_first(world: WatchedCluster, w: int) -> None:
    """Block the write's syncs, then release one disk at a time."""
    cart, value = world.db.table("cart"), "<held>"
    for disk in world.disks:
        disk.hold(value.encode())
    put = asyncio.create_task(cart.put("key", value, w=w))
    await until(
        lambda: all(disk.has_begun(value.encode()) for disk in world.disks), "all have written it"
    )
    for released, disk in enumerate(world.disks[:w]):
        assert not put.done()
        assert world.durable(value.encode()) == released
        disk.hold(None)
        await until(lambda d=disk: d.has_durably(value.encode()), "the sync has returned")
    await put
    assert world.durable(value.encode()) == w


async def test_unsynced_write_has_an_unknown_outcome(
    world: WatchedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The write times out and is applied once the disks resume."""
    cart = world.db.table("cart")
    for disk in world.disks:
        disk.hold(b"<late>")
    put = asyncio.create_task(cart.put("key", "<late>", timeout_ms=10_000))
    await until(lambda: all(disk.has_begun(b"<late>") for disk in world.disks), "all have it")
    monotonic = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + 10)
    with pytest.raises(OutcomeUnknown) as caught:
        await put
    assert world.durable(b"<late>") == 0
    for disk in world.disks:
        disk.hold(None)
    assert await world.db.outcome(caught.value.operation_id) == "applied"
    assert (await cart.get("key")).value == "<late>"
