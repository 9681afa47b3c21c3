"""Real HTTP and gRPC clients get a readable error from the native port."""

import asyncio
from urllib.error import HTTPError
from urllib.request import urlopen

import grpc
import pytest

from dynamo.wire import Callbacks, Hello, Link, LinkSet
from dynamo.wire.wrong_protocol import encode_http_refusal

NODE = Hello("node", "n1", b"\x01")
CALLBACKS = Callbacks(lambda _: NODE, lambda *_: None, lambda *_: None, lambda *_: None)


@pytest.mark.compiled
@pytest.mark.slow
async def test_http_is_answered_in_http() -> None:
    async with LinkSet(CALLBACKS) as links:
        port = await links.listen()
        with pytest.raises(HTTPError, match="400") as describe_mismatch:
            await asyncio.to_thread(urlopen, f"http://127.0.0.1:{port}/metrics", timeout=30)
    with describe_mismatch.value as answer:
        assert answer.read().decode() == (
            "this port speaks dynamo frames, not HTTP; "
            f"metrics are on port {port + 200}, gRPC on port {port + 100}\n"
        )


async def test_grpc_client_fails_and_backs_off() -> None:
    knocks = 0

    def lost(link: Link, reason: str | None) -> None:
        nonlocal knocks
        knocks += 1
        assert reason is not None
        assert "gRPC is on port " in reason

    async with LinkSet(CALLBACKS._replace(on_lost=lost)) as links:
        address = f"127.0.0.1:{await links.listen()}"
        options = [("grpc.initial_reconnect_backoff_ms", 60_000)]
        async with grpc.aio.insecure_channel(address, options) as channel:
            with pytest.raises(
                grpc.aio.AioRpcError, match=r"http1[.]x server"
            ) as describe_mismatch:
                await channel.unary_unary("/dynamo.v1.KV/Get")(b"", timeout=30)
        assert describe_mismatch.value.code() is grpc.StatusCode.UNAVAILABLE
    assert knocks == 1


def test_other_clients_get_a_native_refusal() -> None:
    assert encode_http_refusal(b"DYNM", "full") is None
    assert encode_http_refusal(b"\x16\x03\x01", "no TLS") is None
