"""A node that has just returned coordinates no read, even before its catch-up notice arrives."""

import asyncio

import pytest
from fakes.cluster import fake_cluster, linked

from dynamo_client import connect


@pytest.mark.parametrize("call", ["get", "query", "batch_get"])
async def test_concurrent_reads_all_avoid_the_node(call: str) -> None:
    async with fake_cluster() as cluster, connect(cluster.seeds, reads="server") as db:
        await linked(db)
        table, links = db.table("cart"), db._require_router().links
        keys = [f"k{number}" for number in range(12)]
        await cluster["n3"].stop()
        await table.batch_put([(key, 7) for key in keys])
        await cluster["n3"].start()
        links.forget_failures()  # the other links now count as old
        await linked(db)
        for peer in links.peers.values():
            peer.score = peer.latency_ms = 0.01 if peer.node == "n3" else 1.0

        async def read(key: str) -> list[int]:
            if call == "query":
                return [entry.value async for entry in table.query(key, r=1)]
            if call == "get":
                return (await table.get(key, r=1)).values
            return (await table.batch_get([key], r=1))[0].values

        assert await asyncio.gather(*map(read, keys)) == [[7]] * len(keys)
