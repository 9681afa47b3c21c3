"""TLS and authorization apply to requests in the calling thread and to coalesced ones."""

import asyncio
import sys
import threading

import pytest
from clusters.secure_cluster import TIMEOUT_MS, secure_cluster

from dynamo_client import Codec, Item, PermissionDenied, sync

pytestmark = pytest.mark.slow


async def test_each_request_is_authorized_on_its_own() -> None:
    async with secure_cluster() as cluster:
        key = await cluster.add_user("alice", ("write", "cart", "alice/"))
        names = [f"{user}/{number}" for number in range(5) for user in ("alice", "bob")]
        await cluster.root.table("cart").put("bob/1", "secret")

        async with cluster.connect(key) as db:
            cart = db.table("cart")
            puts = await asyncio.gather(*(cart.put(n, n) for n in names), return_exceptions=True)
            gets = await asyncio.gather(*map(cart.get, names), return_exceptions=True)
        assert [type(each) for each in puts] == [bytes, PermissionDenied] * 5
        assert [type(each) for each in gets] == [Item, PermissionDenied] * 5

        def use_blocking_client() -> None:
            threads = set()

            def decode(payload: bytes) -> bytes:
                threads.add(threading.current_thread())
                return payload

            options = {"tls": cluster.ca_only, "access_key": key.reveal(), "timeout_ms": TIMEOUT_MS}
            with sync.connect(cluster.seeds, connect_timeout_ms=TIMEOUT_MS, **options) as db:
                cart = db.table("cart", Codec("watched", bytes, decode))
                cart.put("alice/new", b"value")
                for _ in range(2000):
                    assert cart.get("alice/new").value == b"value"
                    if threading.current_thread() in threads:
                        break
                assert threading.current_thread() in threads or sys.platform != "linux"
                for request in (lambda: cart.get("bob/1"), lambda: cart.put("bob/1", b"")):
                    with pytest.raises(PermissionDenied):
                        request()

        await asyncio.to_thread(use_blocking_client)
        assert (await cluster.root.table("cart").get("bob/1")).values == ["secret"]
