"""The bounds of the nodes' transaction service, in virtual time."""

import asyncio

import pytest
from fakes.memory_registers import MemoryCluster, virtually
from scenarios.transaction_simulation.service import Administrator, serve

from dynamo.errors import InvalidRequest, Overloaded, ValueTooLarge
from dynamo.transactions.service import requests, server
from dynamo.transactions.service.wire import unpack_request
from dynamo_client import Action


@virtually
async def test_one_user_cannot_take_all_requests() -> None:
    host = MemoryCluster().connect()
    await host.create_table("t")
    service, get = (
        server.TransactionService(lambda: host._engines.renew_local().engine),
        requests.Get(requests.Item("t", b"k")),
    )
    users = [*["greedy"] * server.OPEN_REQUESTS_MAX, "other"]
    calls = [service.serve(Administrator(user), get, 5000) for user in users]
    results = await asyncio.gather(*calls, return_exceptions=True)
    assert sum(isinstance(each, Overloaded) for each in results) == server.OPEN_REQUESTS_MAX // 2
    assert results[-1] is None
    assert await service.serve(Administrator("greedy"), get, 5000) is None


@virtually
async def test_sizes_of_requests_and_replies() -> None:
    client = serve(MemoryCluster().connect())
    await client.create_table("t")
    table, large, keys = client.table("t"), bytes(400_000), [f"k{at}" for at in range(25)]
    with pytest.raises(ValueTooLarge):
        await table.put("k", bytes(2 << 20))
    with pytest.raises(ValueTooLarge):
        await client.write([Action(table, key, lambda _: large) for key in keys])
    assert [each async for each in table.scan()] == []
    for key in keys:
        await table.put("k", large, sort_key=key)
    with pytest.raises(ValueTooLarge):
        await client.read([(table, "k", key) for key in keys])
    assert [each.sort_key.decode() async for each in table.query("k")] == sorted(keys)


@pytest.mark.parametrize("body", [b"", b"\xc1", b"\x81\xa4type\xa3Get", b"\x91" * 100_000], ids=len)
def test_malformed_requests(body: bytes) -> None:
    with pytest.raises(InvalidRequest):
        unpack_request(body)
