"""A change stream consumer connected to a node that receives no changes."""

import asyncio

from fakes.cluster import fake_cluster, linked, reply
from timing.generous_timeouts import TIMEOUT_MS

from dynamo.messages.stream import WATCH, WATCH_RESPONSE
from dynamo_client import connect


async def test_a_partitioned_node_does_not_delay_changes() -> None:
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        changes = db.table("cart").watch()
        await changes.begin()
        (asked,) = [node for node in cluster.nodes.values() if node.requests(WATCH)]
        asked.rule(WATCH, reply(WATCH_RESPONSE, (), changes.cursor, 0))
        await db.table("cart").put("alice", "apples")
        async with asyncio.timeout(TIMEOUT_MS / 2000):  # before a request could time out
            change = await anext(changes)
        assert (change.key, change.value) == (b"alice", "apples")
