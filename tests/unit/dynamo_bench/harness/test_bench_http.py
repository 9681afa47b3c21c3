"""The benchmarks' HTTP client."""

import asyncio
import socket

import pytest

from dynamo_bench.harness.http import fetch_page


async def test_an_abandoned_fetch_closes_its_connection() -> None:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        fetching = asyncio.create_task(fetch_page(*listener.getsockname(), "/metrics"))
        connection, _ = await loop.sock_accept(listener)
    with connection:
        assert (await loop.sock_recv(connection, 1024)).startswith(b"GET /metrics")
        fetching.cancel()
        with pytest.raises(asyncio.CancelledError) as cancelled:
            await fetching
        assert cancelled.tb, "its frames keep the garbage collector from closing the connection"
        assert await asyncio.wait_for(loop.sock_recv(connection, 1), 10) == b""
