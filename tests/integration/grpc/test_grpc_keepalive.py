"""Node and shop servers accept keepalive pings on idle connections."""

import asyncio
from contextlib import suppress

import grpc.aio
import pytest
from clusters.in_memory_api import InMemoryApi

from dynamo.config import builtin
from dynamo_node.api.grpc.server import start_grpc
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import new_server

PING_EVERY_SECOND = [
    ("grpc.keepalive_time_ms", 1000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
]
IDLE_S = 6
"""A server that objects to the pings disconnects at the fourth."""
READY = grpc.ChannelConnectivity.READY


async def state_after_idling(port: int) -> grpc.ChannelConnectivity:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", PING_EVERY_SECOND) as channel:
        await asyncio.wait_for(channel.channel_ready(), 30)
        with suppress(TimeoutError):
            await asyncio.wait_for(channel.wait_for_state_change(READY), IDLE_S)
        return channel.get_state()


@pytest.mark.slow
async def test_an_idle_client_that_pings_stays_connected() -> None:
    node = await start_grpc(InMemoryApi(builtin(1)), "127.0.0.1", 0)
    shop = new_server(Calls())
    shop_port = shop.bind("127.0.0.1", 0)
    shop.serve()
    try:
        states = await asyncio.gather(state_after_idling(node.port), state_after_idling(shop_port))
    finally:
        await node.stop(0)
        await shop.stop(0)
    assert states == [READY, READY]
