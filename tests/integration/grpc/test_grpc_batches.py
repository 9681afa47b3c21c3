"""BatchGet, BatchPut and BatchDelete over gRPC, on a real kernel."""

from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio
from clusters.in_memory_api import InMemoryApi

from dynamo.config import builtin
from dynamo_node.api.grpc.server import start_grpc
from dynamo_protos import kv_pb2, kv_pb2_grpc


@pytest_asyncio.fixture
async def kv() -> AsyncIterator[Any]:
    server = await start_grpc(InMemoryApi(builtin(1)), "127.0.0.1", 0)
    options = [("grpc.max_send_message_length", -1), ("grpc.max_receive_message_length", -1)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", options=options) as channel:
        yield kv_pb2_grpc.KVStub(channel)
    await server.stop(0)


def puts(*writes: kv_pb2.BatchWrite) -> kv_pb2.BatchPutRequest:
    return kv_pb2.BatchPutRequest(table="cart", writes=writes)


def gets(*keys: bytes) -> kv_pb2.BatchGetRequest:
    return kv_pb2.BatchGetRequest(table="cart", items=[kv_pb2.ItemName(key=key) for key in keys])


async def test_many_items_are_written_and_read(kv: Any) -> None:
    keys = [b"key-%d" % number for number in range(300)]
    message = await kv.BatchPut(puts(*(kv_pb2.BatchWrite(key=key, value=key) for key in keys)))
    assert [result.WhichOneof("result") for result in message.results] == ["written"] * 300
    found = await kv.BatchGet(gets(*keys, b"missing"))
    assert [[*result.item.values] for result in found.results] == [*([key] for key in keys), []]
    again = kv_pb2.BatchWrite(key=keys[0], value=b"new", context=message.results[0].written.context)
    await kv.BatchPut(puts(again))
    assert [*(await kv.Get(kv_pb2.GetRequest(table="cart", key=keys[0]))).values] == [b"new"]


async def test_many_items_are_deleted_once(kv: Any) -> None:
    keys = [b"key-%d" % number for number in range(70)]
    writes = puts(*(kv_pb2.BatchWrite(key=key, value=key) for key in keys))
    await kv.BatchPut(writes)
    items = [kv_pb2.BatchDeleteItem(key=key) for key in (*keys, b"missing")]
    items[0].context, items[1].operation_id = b"invalid", "once"
    request = kv_pb2.BatchDeleteRequest(table="cart", items=items, session=b"")
    for kept in keys[:1], keys[:2]:
        response = await kv.BatchDelete(request)
        outcomes = [result.WhichOneof("result") for result in response.results]
        assert (outcomes, bool(response.session)) == (["failure", *["deleted"] * 70], True)
        found = (await kv.BatchGet(gets(*keys))).results
        assert [result.item.values[0] for result in found if result.item.values] == kept
        await kv.BatchPut(writes)
    with pytest.raises(grpc.aio.AioRpcError, match="twice"):
        await kv.BatchDelete(kv_pb2.BatchDeleteRequest(table="cart", items=items * 2))


async def test_an_item_fails_alone(kv: Any) -> None:
    good = kv_pb2.BatchWrite(key=b"good", value=b"v")
    bad = kv_pb2.BatchWrite(key=b"bad", value=b"v", operation_id="x" * 1025)
    large = kv_pb2.BatchWrite(key=b"large", value=bytes(2 << 20))
    written, wrong, too_large = (await kv.BatchPut(puts(good, bad, large))).results
    assert written.written.operation_id
    assert wrong.failure.code == kv_pb2.FAILURE_CODE_INVALID_REQUEST
    assert too_large.failure.code == kv_pb2.FAILURE_CODE_VALUE_TOO_LARGE
    assert too_large.failure.outcome == kv_pb2.OUTCOME_NOT_APPLIED
    found, no_key = (await kv.BatchGet(gets(b"good", b""))).results
    assert [*found.item.values] == [b"v"]
    assert no_key.failure.code == kv_pb2.FAILURE_CODE_KEY_TOO_LARGE


async def test_each_write_has_its_own_ttl(kv: Any) -> None:
    short = kv_pb2.BatchWrite(key=b"short", value=b"v", ttl_ms=999)
    good = kv_pb2.BatchWrite(key=b"good", value=b"v", ttl_ms=1_800_000)
    forever = kv_pb2.BatchWrite(key=b"forever", value=b"v", ttl_ms=0)
    refused, *written = (await kv.BatchPut(puts(short, good, forever))).results
    assert refused.failure.code == kv_pb2.FAILURE_CODE_INVALID_REQUEST
    assert [result.WhichOneof("result") for result in written] == ["written"] * 2


async def test_repeated_write_applies_once(kv: Any) -> None:
    (first,) = (await kv.BatchPut(puts(kv_pb2.BatchWrite(key=b"k", value=b"v")))).results
    name = first.written.operation_id
    await kv.BatchPut(puts(kv_pb2.BatchWrite(key=b"k", value=b"v", operation_id=name)))
    (found,) = (await kv.BatchGet(gets(b"k"))).results
    assert [*found.item.values] == [b"v"]


@pytest.mark.parametrize(
    ("request_", "message"),
    [
        (puts(*[kv_pb2.BatchWrite(key=b"k")] * 2), "twice"),
        (puts(*(kv_pb2.BatchWrite(key=bytes([1 + n % 9, n // 9])) for n in range(1001))), "1001"),
        (puts(*(kv_pb2.BatchWrite(key=bytes([n]), value=bytes(1 << 20)) for n in range(17))), "16"),
        (kv_pb2.BatchPutRequest(table="nowhere"), "nowhere"),
        (kv_pb2.BatchPutRequest(table="cart", w=0), "w=0"),
    ],
    ids=["twice", "items", "bytes", "table", "quorum"],
)
async def test_invalid_batch_is_rejected(kv: Any, request_: Any, message: str) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match=message):
        await kv.BatchPut(request_)
