"""`batch_get` of a transactional table with the largest values, over real connections."""

import os

import pytest

from dynamo.config import builtin
from dynamo_client import InvalidRequest, ValueTooLarge, connect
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
        found = await table.batch_get(["a"] * 1000)
        assert found.count(value) == BATCH_KEYS_MAX
        assert [type(each) for each in found[BATCH_KEYS_MAX:]] == [ValueTooLarge] * 900
        with pytest.raises(InvalidRequest, match="at most 1000"):
            await table.batch_get(["a"] * 1001)
        assert all(link.is_open for link in links)
