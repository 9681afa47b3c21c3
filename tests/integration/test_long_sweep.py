"""A sweep through a node's service may outlast the timeouts of all other requests."""

import asyncio

import pytest

from dynamo.transactions.tables import EngineTables
from dynamo_client import connect
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


async def test_a_slow_sweep_is_not_cancelled(monkeypatch: pytest.MonkeyPatch) -> None:
    sweep, swept = EngineTables.sweep, []

    async def sweep_slowly(tables: EngineTables, name: str) -> None:
        await asyncio.sleep(1.5)
        await sweep(tables, name)
        swept.append(name)

    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        await db.transactions.create_table("orders")
        db.transactions._uses_nodes = True
        monkeypatch.setattr(EngineTables, "sweep", sweep_slowly)
        monkeypatch.setattr("dynamo.transactions.service.server.GRACE_MS", 0)
        monkeypatch.setattr("dynamo_client.transactions.remote.TABLE_CHANGE_MS", 1000)
        monkeypatch.setattr("dynamo_node.transactions.native.TIMEOUT_MS_MAX", 1000)
        await db.transactions.sweep("orders")
    assert swept == ["orders"]
