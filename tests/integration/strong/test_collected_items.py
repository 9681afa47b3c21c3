"""What the Python client sees of a strong item that was deleted and collected."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest
from processes.cluster_process import until

from dynamo.config import builtin
from dynamo.model.keys import REGISTERS
from dynamo_client import backups, connect
from dynamo_node import LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.integration]


def count_registers(cluster: LocalCluster) -> int:
    stores = [cluster.node(node.name).kernel.state.store for node in cluster.config.nodes]
    return sum(len(store.scan(*REGISTERS, 100)) for store in stores)


async def test_streams_and_restored_clusters_continue_the_versions(tmp_path: Path) -> None:
    config = replace(builtin(), partitions=16)
    timing = replace(config.timing, exchange_interval_ms=100, tombstone_age_ms=200)
    async with (
        LocalCluster(config=replace(config, timing=timing)) as cluster,
        connect(cluster.seeds) as db,
        asyncio.timeout(60),
    ):
        ledger = db.strong("ledger")
        changes = ledger.watch()
        await changes.begin()
        await ledger.put("lock", "first")
        assert (await anext(changes)).number == 1
        await ledger.delete("lock")
        for number in range(5):
            highest = await ledger.put("busy", number)
        await ledger.delete("busy")
        await until(lambda: not count_registers(cluster), "every register is collected")
        await backups.snapshot(db, tmp_path / "snapshot")
        version = await ledger.put("lock", "second", if_absent=True)
        assert version == highest + 2
        delivered = [await anext(changes) for _ in range(8)]
        assert [each.number for each in delivered if each.key == b"lock"] == [2, version]
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as db:
        await backups.restore(db, tmp_path / "snapshot")
        assert await db.strong("ledger").put("busy", "again") > highest + 2
