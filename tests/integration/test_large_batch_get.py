"""`batch_get` of a transactional table with the largest values, over real connections."""

import os

import pytest

from dynamo.config import builtin
from dynamo_client import connect
from dynamo_client.transactions.table import BATCH_KEYS_MAX
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("reads", ["client", "server"])
async def test_a_full_batch_stays_within_the_nodes_send_budget(reads: str) -> None:
    async with (
        LocalCluster(config=builtin(1)) as cluster,
        connect(cluster.seeds, reads=reads, timeout_ms=15_000) as db,
    ):
        table = db.transactions.table(await db.transactions.create_table("items"))
        await table.put("a", value := os.urandom(449_000))
        links = list(cluster.node("n1").links().values())
        found = await table.batch_get(["a"] * BATCH_KEYS_MAX)
        assert found.count(value) == BATCH_KEYS_MAX
        assert all(link.is_open for link in links)
