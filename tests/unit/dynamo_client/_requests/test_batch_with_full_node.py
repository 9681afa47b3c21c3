"""One node's full disk does not fail the items of a batch."""

import asyncio

import pytest
from fakes.cluster import FakeNode, fake_cluster, linked, refuse

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.events import Received
from dynamo.messages.kv import PUT
from dynamo.ports import DISK_FULL
from dynamo.wire import Link, Message
from dynamo_client import connect


def respond_slowly(node: FakeNode, link: Link, message: Message) -> None:
    event = Received(node.number(link), (message,))
    asyncio.get_running_loop().call_later(0.15, node.feed, event)


@pytest.mark.slow
async def test_a_full_node_is_skipped_when_its_refusal_expires_mid_batch() -> None:
    async with fake_cluster(3) as cluster, connect(cluster.seeds) as db:
        await linked(db)
        full = refuse(Failure(Code.OVERLOADED, DISK_FULL, retry_after_ms=100))
        for node in cluster.nodes.values():
            node.rule(BATCH_PUT, respond_slowly)
        for name in cluster.nodes:
            cluster[name].clear()
            cluster[name].rule(BATCH_PUT, full)
            cluster[name].rule(PUT, full)
            writes = [(f"{name} {number}", number) for number in range(384)]
            results = await db.table("cart").batch_put(writes, timeout_ms=20_000)
            assert set(map(type, results)) == {bytes}
            cluster[name].clear()
            cluster[name].rule(BATCH_PUT, respond_slowly)
