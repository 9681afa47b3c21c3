"""Expired transactional items leave the stores while an owner is down."""

import time
from dataclasses import replace

import pytest
from processes.cluster_process import until

from dynamo.config import builtin
from dynamo_client import Field, connect
from dynamo_node import LocalCluster


@pytest.mark.slow
async def test_the_other_owners_free_the_items(tmp_path):
    config = replace(builtin(3), partitions=16)
    async with LocalCluster(path=tmp_path, config=config) as cluster, connect(cluster.seeds) as db:
        info = await db.transactions.create_table("t", expiry=Field("until", "number"))
        table = db.transactions.table(info)
        await cluster.stop("n3")
        await table.put("kept", {"text": "a payload"})
        for number in range(20):
            await table.put(f"key {number}", {"until": time.time() + 1, "text": "a payload"})

        def count(node):
            store = cluster.node(node).core.kernel.state.store
            return sum(b"a payload" in data for _, data in store.scan(b"", b"\xff" * 7, 1000))

        await until(lambda: count("n1") == count("n2") == 1, "only the live item is stored")
