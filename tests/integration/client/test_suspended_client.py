"""The first call after a suspension succeeds, whatever became of the clocks and connections."""

import asyncio
import json
import os
import struct
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from itertools import product
from pathlib import Path
from signal import SIGCONT, SIGSTOP
from subprocess import PIPE

import pytest
from fakes.forwarder import Forwarder
from processes.cluster_process import until
from programs import suspended_client
from timing.generous_timeouts import TIMEOUT_MS, TIMING, delay_failover, raise_default_timeouts

from dynamo.config import builtin
from dynamo.membership.reconfiguration import manager
from dynamo.strong import proposers
from dynamo_client import Database, connect
from dynamo_client._cluster import router, table_lookup
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]

CLOCKS = ("running", "asleep", "stopped")
EVENTS = ("nothing", "reset", "dropped", "restart", "leave")
PAUSE_S = 3.5
"""Longer than the application's lease, cache age and patience."""


@pytest.fixture(autouse=True)
def generous_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cover the long cases too."""
    raise_default_timeouts(monkeypatch)
    delay_failover(monkeypatch)
    monkeypatch.setattr(proposers, "ROUND_MS", float(TIMEOUT_MS))
    monkeypatch.setattr(table_lookup, "LOOKUP_TIMEOUT_MS", TIMEOUT_MS)
    monkeypatch.setattr(router, "REFRESH_TIMEOUT_MS", float(TIMEOUT_MS))
    monkeypatch.setattr(manager, "PROPOSAL_MS", float(TIMEOUT_MS))


@asynccontextmanager
async def run_behind_nat(
    nodes: int, path: Path | None
) -> AsyncIterator[tuple[LocalCluster, list[Forwarder]]]:
    timing = replace(TIMING, idle_timeout_ms=60_000, ping_interval_ms=2000, probe_interval_ms=1000)
    cluster = LocalCluster(path=path, config=replace(builtin(nodes), partitions=8, timing=timing))
    async with AsyncExitStack() as stack:
        nats, placed = [], []
        for node in cluster.config.nodes:
            nats.append(await stack.enter_async_context(Forwarder(node.port)))
            placed.append(replace(node, port=nats[-1].port, listen_port=node.port))
        cluster.config = replace(cluster.config, nodes=tuple(placed))
        yield await stack.enter_async_context(cluster), nats


async def disturb(event: str, cluster: LocalCluster, nats: list[Forwarder]) -> None:
    links = [link for node in cluster._nodes.values() for link in node._links.values()]
    for nat in nats:
        if event == "reset":
            nat.reset()
        elif event in ("dropped", "leave"):
            nat.forget("outside")
    if event == "reset":
        await until(lambda: not any(link.is_open for link in links), "the nodes notice the reset")
    if event == "restart":
        for name in cluster.names:
            await cluster.stop(name)
            await cluster.start(name)
    await cluster.settled()


async def change_data(db: Database) -> None:
    await db.table("session").put("expiring", 1, ttl="1s")
    await db.table("session").put("changed", "new")
    await db.strong("ledger").put("changed", "new")
    await db.create_table("meanwhile")
    async with db.strong("ledger").lock("lost", ttl="1m", wait_ms=30_000):
        pass


@pytest.mark.rotating
@pytest.mark.parametrize(
    ("nodes", "clock", "event"),
    [
        (1, "running", "dropped"),
        (1, "stopped", "nothing"),
        *(pytest.param(4, *case, marks=pytest.mark.long) for case in product(CLOCKS, EVENTS)),
    ],
)
async def test_every_first_call_succeeds(
    nodes: int, clock: str, event: str, tmp_path: Path
) -> None:
    async with AsyncExitStack() as stack, asyncio.timeout(180):
        missed = stack.enter_context((tmp_path / "missed").open("wb", buffering=0))
        missed.write(bytes(8))
        path = tmp_path / "data" if event == "restart" else None
        cluster, nats = await stack.enter_async_context(run_behind_nat(nodes, path))
        async with connect(cluster.seeds) as db:
            await db.table("session").put("changed", "old", w=min(nodes, 3))
            await db.transactions.create_table("orders")
        command = sys.executable, suspended_client.__file__, cluster.seeds, clock, missed.name
        child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
        stack.push_async_callback(end, child)
        assert await child.stdout.readline() == b"old\n"
        child.send_signal(SIGSTOP)
        os.waitid(os.P_PID, child.pid, os.WSTOPPED)  # noqa: ASYNC222
        stopped_s = time.monotonic()

        await disturb(event, cluster, nats)
        db = await stack.enter_async_context(connect(cluster.seeds))
        await change_data(db)
        resume_s = max(stopped_s + PAUSE_S, time.monotonic() + 1.5)
        if event == "leave":
            assert (await db.change_members("leave", "n1")).verdict == "won"
            await until(lambda: "n1" not in db.view().rings.members, "n1 has left")
            await cluster.stop("n1")
        await until(lambda: time.monotonic() > resume_s, "the item and the cache expire")
        await db.table("session").put("contested", "earlier")

        if clock != "running":
            os.pwrite(missed.fileno(), struct.pack("d", time.monotonic() - stopped_s), 0)
        child.stdin.write(b"\n")
        child.send_signal(SIGCONT)
        results = json.loads(await child.stdout.readline())
        assert {name: result for name, result in results.items() if result is not True} == {}
        assert (await db.table("session").get("contested", r=min(nodes, 3))).value == "last"
        assert await db.table("document").counter("visits").get() == 1
        assert await child.wait() == 0


async def end(child: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError):
        child.kill()
    await child.communicate()
