"""Sessions over gRPC, on a kernel with injected stale reads."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from clusters.in_memory_api import InMemoryApi

from dynamo.config import TableConfig, builtin
from dynamo.errors import Code, Failure
from dynamo.messages.batch import BatchGet
from dynamo.messages.kv import Get, failed
from dynamo.operations.session_reads import REREADS_MAX
from dynamo_node.api import batches
from dynamo_node.api.grpc.server import start_grpc
from dynamo_node.api.node_api import Request, Response
from dynamo_protos import kv_pb2, kv_pb2_grpc

ITEM: dict[str, Any] = {"table": "cart", "key": b"k"}


class LaggingNode(InMemoryApi):
    """Acts as three owners with one unreachable. The next `stale` reads hit an empty replica."""

    def __init__(self) -> None:
        super().__init__(builtin(1))
        self._empty = InMemoryApi(builtin(1))
        self.stale, self.asked = 0, list[int]()
        self.reachable = 2
        self.kv: Any = None
        self.reading = self.most_reading = 0

    async def call(self, message: Request, deadline_ms: int) -> Response:
        if isinstance(message, Get | BatchGet):
            self.asked.append(message.r)
            self.reading += 1
            self.most_reading = max(self.most_reading, self.reading)
            await asyncio.sleep(0)
            self.reading -= 1
            if message.r > self.reachable:
                return failed(0, Failure(Code.QUORUM_NOT_REACHED))
            message = message._replace(r=1)
            if self.stale:
                self.stale -= 1
                return await self._empty.call(message, deadline_ms)
        return await super().call(message, deadline_ms)

    def table_by_name(self, name: str) -> TableConfig | None:
        return replace(self.config.table(name), n=3, r=2, w=2)


@pytest_asyncio.fixture
async def node() -> AsyncIterator[LaggingNode]:
    server = await start_grpc(node := LaggingNode(), "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        node.kv = kv_pb2_grpc.KVStub(channel)
        yield node
    await server.stop(0)


@pytest.mark.parametrize(("stale", "asked"), [(0, [1]), (1, [1, 2]), (2, [1, 2, 3, 2])])
async def test_r_escalates_until_the_write_is_visible(
    node: LaggingNode, stale: int, asked: list[int]
) -> None:
    put = await node.kv.Put(kv_pb2.PutRequest(**ITEM, value=b"v", session=b""))
    node.stale = stale
    got = await node.kv.Get(kv_pb2.GetRequest(**ITEM, r=1, session=put.session))
    assert (got.values, node.asked) == ([b"v"], asked)


async def test_read_fails_rather_than_regress(node: LaggingNode) -> None:
    assert not (await node.kv.Put(kv_pb2.PutRequest(**ITEM))).session
    got = await node.kv.Get(kv_pb2.GetRequest(**ITEM, session=b""))
    node.stale, node.reachable = 1000, 3  # whichever read is the last, it is stale
    assert not (await node.kv.Get(kv_pb2.GetRequest(**ITEM))).found
    with pytest.raises(grpc.aio.AioRpcError, match=r"caught up|DEADLINE_EXCEEDED"):
        await node.kv.Get(kv_pb2.GetRequest(**ITEM, session=got.session), timeout=0.1)


async def test_touch_returns_the_item_if_asked(node: LaggingNode) -> None:
    touch = kv_pb2.TouchRequest(**ITEM, ttl_ms=7_200_000, return_item=True)
    missing = await node.kv.Touch(touch)
    assert (missing.found, missing.HasField("item")) == (False, True)
    put = await node.kv.Put(kv_pb2.PutRequest(**ITEM, value=b"v", ttl_ms=60_000, session=b""))
    before = await node.kv.Get(kv_pb2.GetRequest(**ITEM))
    touch.session = put.session
    done = await node.kv.Touch(touch)
    assert (done.found, done.item.values, bool(done.session)) == (True, [b"v"], True)
    assert done.item.expires_ms > before.expires_ms + 3_600_000


async def test_every_call_carries_the_session(node: LaggingNode) -> None:
    kv, items = node.kv, [{"key": b"k"}, {"key": b"stays"}]
    last = await kv.BatchPut(kv_pb2.BatchPutRequest(table="cart", writes=items, session=b""))
    context = last.results[0].written.context
    last = await kv.Touch(kv_pb2.TouchRequest(**ITEM, ttl_ms=0, session=last.session))
    last = await kv.Delete(kv_pb2.DeleteRequest(**ITEM, context=context, session=last.session))
    likes = {"table": "document", "key": b"likes"}
    last = await kv.Change(kv_pb2.ChangeRequest(**likes, count=2, session=last.session))
    node.stale = 1
    last = await kv.BatchGet(
        kv_pb2.BatchGetRequest(table="cart", items=items, r=1, session=last.session)
    )
    assert ([each.item.found for each in last.results], node.asked) == ([False, True], [1, 2])
    node.stale = 1
    last = await kv.Get(kv_pb2.GetRequest(**likes, r=1, session=last.session))
    assert last.fields[0].counter == 2


async def prepare_stale_batch(node: LaggingNode, count: int) -> Any:
    """Write 10-byte items and return a BatchGet request whose first attempt will be stale."""
    items = [{"key": b"%d" % number} for number in range(count)]
    writes = [{**item, "value": bytes(10)} for item in items]
    put = await node.kv.BatchPut(kv_pb2.BatchPutRequest(table="cart", writes=writes, session=b""))
    node.stale = 1
    return kv_pb2.BatchGetRequest(table="cart", items=items, r=1, session=put.session)


async def test_batch_rereads_are_bounded(node: LaggingNode) -> None:
    response = await node.kv.BatchGet(await prepare_stale_batch(node, 20))
    assert [each.item.found for each in response.results] == [True] * 20
    assert 1 < node.most_reading == REREADS_MAX


async def test_rereads_count_against_the_batch_size(
    node: LaggingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = await prepare_stale_batch(node, 3)
    monkeypatch.setattr(batches, "BATCH_BYTES_MAX", 20)
    results = (await node.kv.BatchGet(request)).results
    assert [each.item.found for each in results] == [True, True, False]
    assert results[2].failure.code == kv_pb2.FAILURE_CODE_VALUE_TOO_LARGE
