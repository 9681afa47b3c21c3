"""The pipelined stream on a real kernel: results, ordering, bounds and shutdown."""

import asyncio
import random
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from clusters.in_memory_api import InMemoryApi
from grpc import StatusCode
from grpc_status import rpc_status
from processes.cluster_process import until

from dynamo.config import builtin
from dynamo.messages.batch import BatchGet, BatchPut
from dynamo.operations.capacity import Capacity
from dynamo_node.api.grpc.pipeline import executor, results, servicer, stream
from dynamo_node.api.grpc.server import GrpcServer, start_grpc
from dynamo_node.api.node_api import Request, Response
from dynamo_protos import kv_pb2, kv_pb2_grpc, pipeline_pb2_grpc
from dynamo_protos.pipeline_pb2 import PipelineRequest

pytestmark = pytest.mark.usefixtures("grpc_library")


class Node(InMemoryApi):
    """Reorders concurrent requests, and holds those with keys `held…` until `release` is set."""

    server: GrpcServer
    channel: grpc.aio.Channel

    def __init__(self) -> None:
        super().__init__(builtin(1))
        self.messages: list[Request] = []
        self.release = asyncio.Event()
        self._random = random.Random(1)

    async def call(self, message: Request, deadline_ms: int) -> Response:
        self.messages.append(message)
        if getattr(message, "key", b"").startswith(b"held"):
            await self.release.wait()
        for _ in range(self._random.randrange(20)):
            await asyncio.sleep(0)
        return await super().call(message, deadline_ms)

    def execute(self, requests: list[PipelineRequest] | None = None) -> Any:
        return pipeline_pb2_grpc.PipelineStub(self.channel).Execute(requests, timeout=60)

    async def run(self, *operations: Any) -> Any:
        (response,) = [each async for each in self.execute([batch(*operations)])]
        return response.results

    async def expect_messages(self, count: int) -> None:
        await until(lambda: len(self.messages) >= count, "the operations start")
        await self.run()  # A round trip gives any excess time to appear.
        assert len(self.messages) == count


@pytest_asyncio.fixture
async def node() -> AsyncIterator[Node]:
    node = Node()
    node.server = await start_grpc(node, "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.server.port}") as node.channel:
        yield node
    async with asyncio.timeout(20):  # A leaked call slot would use up the grace period.
        await node.server.stop(60)


def op(kind: str, key: bytes, table: str = "session", **fields: Any) -> dict[str, Any]:
    return {kind: {"table": table, "key": key, **fields}}


def batch(*operations: Any, id: int = 0, timeout_ms: int = 30_000) -> PipelineRequest:
    return PipelineRequest(id=id, operations=operations, timeout_ms=timeout_ms)


def kinds(found: Any) -> list[str]:
    return [result.WhichOneof("result") for result in found]


async def read_failure(call: Any) -> tuple[StatusCode, kv_pb2.FailureInfo]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    info = kv_pb2.FailureInfo()
    assert rpc_status.from_call(caught.value).details[0].Unpack(info)
    return caught.value.code(), info


async def test_every_kind_of_operation(node: Node) -> None:
    operations = [
        op("put", b"a", value=b"1", session=b""),
        op("get", b"a"),
        op("delete", b"a"),
        op("touch", b"a", ttl_ms=60_000),
        op("change", b"c", "document", count=2),
        op("get", b"c", "document"),
        op("get", b"c", "document"),
        op("strong_put", b"s", "ledger", value=b"x", if_version=0),
        op("strong_put", b"s", "ledger", value=b"y", if_version=0),
        op("strong_touch", b"s", "ledger", ttl_ms=60_000),
        op("strong_get", b"s", "ledger"),
    ]
    found = await node.run(*operations)
    assert kinds(found) == [kind for each in operations for kind in each]
    assert found[0].put.session
    assert (found[1].get.values, found[3].touch.found) == ([b"1"], False)
    assert found[6].get.fields[0].counter == 2
    assert (found[7].strong_put.applied, found[8].strong_put.applied) == (True, False)
    assert found[10].strong_get.value == b"x"


async def test_touches_return_their_items(node: Node) -> None:
    touch = {"ttl_ms": 7_200_000, "return_item": True}
    missing, _, before, touched, after = await node.run(
        op("touch", b"a", **touch),
        op("put", b"a", value=b"1", ttl_ms=60_000),
        op("get", b"a"),
        op("touch", b"a", **touch),
        op("get", b"a"),
    )
    assert (missing.touch.found, missing.touch.HasField("item")) == (False, True)
    assert (touched.touch.found, touched.touch.item.values) == (True, [b"1"])
    assert touched.touch.item.expires_ms == after.get.expires_ms > before.get.expires_ms
    _, before, touched, after = await node.run(
        op("strong_put", b"s", "ledger", value=b"x", ttl_ms=60_000),
        op("strong_get", b"s", "ledger"),
        op("strong_touch", b"s", "ledger", **touch),
        op("strong_get", b"s", "ledger"),
    )
    assert (touched.strong_touch.applied, touched.strong_touch.there.value) == (True, b"x")
    assert touched.strong_touch.there == after.strong_get
    assert after.strong_get.expires_ms > before.strong_get.expires_ms


@pytest.mark.parametrize("return_item", [False, True])
async def test_a_touch_extends_a_newer_value_once_confirmed(node: Node, return_item: bool) -> None:
    def touch(**fields: Any) -> dict[str, Any]:
        return op("touch", b"a", ttl_ms=0, return_item=return_item, **fields)

    put, get = op("put", b"a", value=b"1", ttl_ms=60_000), op("get", b"a")
    _, asked, before = await node.run(put, touch(started_ms=1), get)
    assert before.get.expires_ms
    confirmed = touch(started_ms=1, confirmation=asked.touch.confirmation)
    touched, after, _, _, retired = await node.run(confirmed, get, put, confirmed, get)
    assert (touched.touch.found, touched.touch.confirmation, after.get.expires_ms) == (True, b"", 0)
    assert retired.get.expires_ms
    found = await node.run(
        touch(confirmation=bytes(20)),
        touch(started_ms=1, confirmation=b"?"),
        touch(started_ms=2**64 - 1),
    )
    assert kinds(found) == ["error", "error", "touch"]


async def test_the_node_confirms_a_touch_without_a_start(node: Node) -> None:
    call = node.call

    async def set_back(message: Any, deadline_ms: int) -> Response:
        return await call(message._replace(stamp=1), deadline_ms)

    await node.run(op("put", b"a", value=b"1", ttl_ms=60_000))
    node.call = set_back
    (result,) = await node.run(op("touch", b"a", ttl_ms=0, return_item=True))
    assert (result.touch.found, result.touch.item.expires_ms, len(node.messages)) == (True, 0, 3)


async def test_a_repeated_strong_touch_extends_no_later_value(node: Node) -> None:
    put = op("strong_put", b"s", "ledger", value=b"x", ttl_ms=60_000)
    touch = op("strong_touch", b"s", "ledger", ttl_ms=0, return_item=True, operation_id="visit 1")
    _, first, _, late = await node.run(put, touch, put, touch)
    assert (first.strong_touch.applied, first.strong_touch.there.expires_ms) == (True, 0)
    assert late.strong_touch.applied
    assert late.strong_touch.there.expires_ms
    put["strong_put"]["operation_id"] = touch["strong_touch"]["operation_id"] = "shared"
    assert kinds(await node.run(put, touch)) == ["strong_put", "error"]


async def test_strong_increments(node: Node) -> None:
    def add(key: bytes = b"n", codec: str = "json", **fields: Any) -> dict[str, Any]:
        return op("strong_increment", key, "ledger", codec=codec, **fields)

    keyed = add(amount=-5, operation_id="order 7")
    found = await node.run(
        add(must_exist=True), add(ttl_ms=60_000), keyed, add(), keyed, add(minimum=0), add(amount=0)
    )
    missing, *results = [each.strong_increment for each in found]
    assert (missing.missing, missing.applied) == (True, False)
    assert [each.value for each in results] == [1, -4, -3, -4, -3, -3]
    assert [each.applied for each in results] == [True, True, True, True, False, True]
    assert results[0].expires_ms == results[-1].expires_ms > 0
    await node.run(op("strong_put", b"put", "ledger", value=b"1", operation_id="used"))
    invalid = [add(codec=""), add(codec="msgpack"), add(minimum=1, maximum=0), add(ttl_ms=1)]
    invalid += [add(must_exist=True, ttl_ms=9000), add(b"put", operation_id="used")]
    *errors, read = await node.run(*invalid, op("strong_get", b"n", "ledger"))
    assert {each.error.failure.code for each in errors} == {kv_pb2.FAILURE_CODE_INVALID_REQUEST}
    assert read.strong_get.value == b"-3"


async def test_similar_operations_share_a_message(node: Node) -> None:
    keys = [b"%d" % number for number in range(50)]
    pairs = [(op("put", key, value=key), op("get", key)) for key in keys]
    found = await node.run(*[each for pair in pairs for each in pair])
    assert [result.get.values[0] for result in found[1::2]] == keys
    assert [*map(type, node.messages)] == [BatchPut, BatchGet]


@pytest.mark.parametrize("seed", range(3))
async def test_results_match_sequential_execution(node: Node, seed: int) -> None:
    rng, model, expected = random.Random(seed), dict[bytes, list[bytes]](), []
    requests = [batch(id=id) for id in range(30)]
    for request in requests:
        for _ in range(rng.randrange(12)):
            kind, key = rng.choice(["get", "get", "put", "put", "delete"]), b"%d" % rng.randrange(6)
            fields: dict[str, Any] = {"strict": rng.random() < 0.2}
            if kind == "put":
                fields |= {
                    "value": rng.randbytes(4),
                    "operation_id": rng.choice(["", str(rng.random())]),
                }
                model[key] = [fields["value"]]
            elif kind == "delete":
                model[key] = []
            request.operations.add(**op(kind, key, **fields))
            expected.append((request.id, kind, model.get(key, []) if kind == "get" else []))
    assert expected == [
        (response.id, result.WhichOneof("result"), result.get.values)
        async for response in node.execute(requests)
        for result in response.results
    ]


@pytest.mark.parametrize("operation_id", ["", "order-1"])
@pytest.mark.parametrize(
    "fields",
    [{"table": "none"}, {"table": "ledger"}, {"w": 0}, {"w": 9}, {"ttl_ms": 1}, {"context": b"?"}],
)
async def test_an_operation_fails_alone_like_its_unary_call(
    node: Node, fields: dict[str, Any], operation_id: str
) -> None:
    bad = [op("put", key, operation_id=operation_id, **fields) for key in (b"a", b"b")]
    found = await node.run(*bad, {}, op("put", b"c"))
    assert kinds(found) == ["error", "error", "error", "put"]
    unary = kv_pb2_grpc.KVStub(node.channel).Put(kv_pb2.PutRequest(**bad[0]["put"]))
    status, info = await read_failure(unary)
    error = found[0].error
    assert error.status == status.value[0]
    assert (error.failure.code, error.failure.outcome) == (info.code, info.outcome)


async def test_resent_writes_with_idempotency_keys_apply_once(node: Node) -> None:
    for _ in range(2):
        await node.run(
            op("put", b"a", "cart", value=b"1", operation_id="one"),
            op("put", b"b", "cart", value=b"1", operation_id="two"),
            op("change", b"c", "document", count=1, operation_id="three"),
        )
    item, counter = await node.run(op("get", b"a", "cart"), op("get", b"c", "document"))
    assert (item.get.values, counter.get.fields[0].counter) == ([b"1"], 1)


async def test_a_timeout_fails_only_its_request(node: Node) -> None:
    requests = [batch(op("put", b"held"), timeout_ms=100), batch(op("get", b"a"))]
    late, other = [each.results[0] async for each in node.execute(requests)]
    assert late.error.failure.code == kv_pb2.FAILURE_CODE_DEADLINE_EXCEEDED
    assert other.HasField("get")


@pytest.mark.parametrize(
    ("limit", "value", "started"),
    [("REQUESTS_MAX", 3, 3), ("OPERATIONS_MAX", 2, 2), ("REQUEST_BYTES_MAX", 1, 1)],
)
async def test_read_ahead_is_bounded(
    node: Node, monkeypatch: pytest.MonkeyPatch, limit: str, value: int, started: int
) -> None:
    monkeypatch.setattr(stream, limit, value)
    call = node.execute()
    for id in range(6):
        await call.write(batch(op("get", b"held" if id == 0 else b"a"), id=id))
    await call.done_writing()
    await node.expect_messages(started)
    node.release.set()
    assert [each.id async for each in call] == [*range(6)]
    assert await call.code() == StatusCode.OK


async def test_unbatched_operations_are_bounded(node: Node) -> None:
    count = executor.SINGLES_MAX + 5
    call = node.execute([batch(*[op("get", b"held", session=b"")] * count)])
    await node.expect_messages(executor.SINGLES_MAX)
    node.release.set()
    assert kinds((await call.read()).results) == ["get"] * count


async def test_streams_are_bounded(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(servicer, "STREAMS_MAX", 1)
    first = node.execute()
    await first.write(batch())
    await first.read()
    assert (await read_failure(node.execute().read()))[0] == StatusCode.RESOURCE_EXHAUSTED


async def test_a_full_response_still_reports_writes(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(results, "BATCH_BYTES_MAX", 1500)
    put, get = op("put", b"a", value=bytes(1000)), op("get", b"a")
    found = await node.run(put, get, get, put, get)
    assert kinds(found) == ["put", "get", "error", "put", "error"]
    assert found[2].error.failure.code == kv_pb2.FAILURE_CODE_VALUE_TOO_LARGE


@pytest.mark.parametrize(
    ("put", "touch", "table"),
    [("put", "touch", "session"), ("strong_put", "strong_touch", "ledger")],
)
async def test_touched_items_count_towards_the_response_limit(
    node: Node, monkeypatch: pytest.MonkeyPatch, put: str, touch: str, table: str
) -> None:
    monkeypatch.setattr(results, "BATCH_BYTES_MAX", 1500)
    touches = [
        op(touch, b"a", table, ttl_ms=60_000, return_item=each) for each in (True, True, False)
    ]
    found = await node.run(op(put, b"a", table, value=bytes(1000)), *touches)
    assert kinds(found) == [put, touch, "error", touch]
    assert found[2].error.failure.code == kv_pb2.FAILURE_CODE_VALUE_TOO_LARGE
    assert found[2].error.failure.outcome != kv_pb2.OUTCOME_NOT_APPLIED


async def test_an_oversized_request_ends_the_stream_after_earlier_responses(node: Node) -> None:
    call = node.execute()
    await call.write(batch(op("put", b"held")))
    await call.write(batch(*[op("put", b"a")] * 1001))
    node.release.set()
    assert kinds((await call.read()).results) == ["put"]
    status, info = await read_failure(call.read())
    assert (status, info.outcome) == (StatusCode.INVALID_ARGUMENT, kv_pb2.OUTCOME_NOT_APPLIED)
    assert len(node.messages) == 1


async def test_shutdown_answers_started_requests_only(node: Node) -> None:
    call = node.execute()
    await call.write(batch(op("put", b"held")))
    await node.expect_messages(1)
    stopping = asyncio.create_task(node.server.stop(60))
    await asyncio.sleep(0)
    await call.write(batch(op("put", b"late")))
    node.release.set()
    assert kinds((await call.read()).results) == ["put"]
    status, info = await read_failure(call.read())
    assert (status, info.outcome) == (StatusCode.UNAVAILABLE, kv_pb2.OUTCOME_NOT_APPLIED)
    await asyncio.wait_for(stopping, 20)
    assert len(node.messages) == 1


@pytest.mark.slow
async def test_cancelling_drops_a_long_chain_of_waiting_writes(node: Node) -> None:
    call = node.execute([batch(*[op("put", b"held")] * 1000)] * 2)
    await node.expect_messages(1)
    call.cancel()
    await until(lambda: len(asyncio.all_tasks()) < 20, "the stream's tasks end")
    assert len(node.messages) == 1


async def test_capacity_is_fair_and_survives_timeouts_and_cancellation() -> None:
    capacity = Capacity(4)

    async def has_room(items: int, timeout_ms: int) -> bool:
        return await capacity.run(items, lambda ms: asyncio.sleep(0, ms > 0), lambda: timeout_ms)

    async def queue_others(_: int) -> list[asyncio.Task[bool]]:
        waiting = [asyncio.create_task(has_room(items, 60_000)) for items in (4, 1)]
        await asyncio.sleep(0)
        assert not await has_room(1, 1)
        return waiting

    large, small = await capacity.run(3, queue_others, lambda: 1)
    large.cancel()  # after its grant
    assert await small
    assert (await has_room(4, 1), await has_room(5, 1)) == (True, False)
