"""`StrongKV` on a scripted node: request parsing and response rendering."""

from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
import pytest_asyncio

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.messages.kv import failed
from dynamo.messages.strong import STRONG_RESPONSE, StrongPut, StrongResponse, StrongTouch
from dynamo.model.types import TableId
from dynamo.records.operation_token import encode_operation
from dynamo.strong.register import ANY_VERSION, NEVER, NO_VALUE, Verdict
from dynamo_node.api.grpc.server import start_grpc
from dynamo_node.api.node_api import Request, Response
from dynamo_protos import kv_pb2, strong_pb2, strong_pb2_grpc

LEDGER = TableConfig("ledger", TableId(7), conflict_rule="strong")


class ScriptedNode:
    def __init__(self) -> None:
        self.requests: list[Any] = []
        self.answer: Response = StrongResponse(STRONG_RESPONSE, 0, Verdict.APPLIED, 3, None, True)

    async def call(self, message: Request, deadline_ms: int) -> Response:
        self.requests.append(message)
        return self.answer

    def table_by_name(self, name: str) -> TableConfig | None:
        return LEDGER if name == "ledger" else None


@pytest.fixture
def node() -> ScriptedNode:
    return ScriptedNode()


@pytest_asyncio.fixture
async def stub(node: ScriptedNode) -> AsyncIterator[Any]:
    server = await start_grpc(node, "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        yield strong_pb2_grpc.StrongKVStub(channel)
    await server.stop(0)


async def test_a_delete_with_a_ttl_is_refused(node: ScriptedNode, stub: Any) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await stub.Put(strong_pb2.StrongPutRequest(table="ledger", key=b"k", ttl_ms=9000))
    assert (refused.value.code(), node.requests) == (grpc.StatusCode.INVALID_ARGUMENT, [])


async def test_get_returns_value_and_version(node: ScriptedNode, stub: Any) -> None:
    node.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.READ, 3, b"", True)
    item = await stub.Get(strong_pb2.StrongGetRequest(table="ledger", key=b"k"))
    assert (item.HasField("value"), item.value, item.version) == (True, b"", 3)
    node.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.READ, 0, None, True)
    item = await stub.Get(strong_pb2.StrongGetRequest(table="ledger", key=b"k"))
    assert (item.HasField("value"), item.version) == (False, 0)


@pytest.mark.parametrize(
    ("fields", "expected", "payload"),
    [
        ({"value": b"v"}, ANY_VERSION, b"v"),
        ({"value": b"v", "if_version": 0}, NO_VALUE, b"v"),
        ({"if_version": 5}, 5, None),
        ({"value": b"v", "ttl_ms": 9000}, ANY_VERSION, b"v"),
    ],
)
async def test_put_fields_reach_the_node(
    node: ScriptedNode, stub: Any, fields: dict[str, Any], expected: int, payload: bytes | None
) -> None:
    done = await stub.Put(strong_pb2.StrongPutRequest(table="ledger", key=b"k", **fields))
    assert (done.applied, done.version, bool(done.operation_id)) == (True, 3, True)
    (requests,) = node.requests
    assert (requests.expected, requests.payload, requests.retried) == (expected, payload, False)
    assert requests.ttl_ms == fields.get("ttl_ms", 0)


async def test_conflict_returns_the_current_item(node: ScriptedNode, stub: Any) -> None:
    node.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.CONFLICT, 4, b"there", True)
    done = await stub.Put(strong_pb2.StrongPutRequest(table="ledger", key=b"k", if_version=3))
    assert (done.applied, done.there.version, done.there.value) == (False, 4, b"there")


async def test_touch_fields_reach_the_node(node: ScriptedNode, stub: Any) -> None:
    request = strong_pb2.StrongTouchRequest(table="ledger", key=b"k", if_version=3, ttl_ms=9000)
    assert (await stub.Touch(request)).applied
    (requests,) = node.requests
    assert isinstance(requests, StrongTouch)
    assert (requests.expected, requests.ttl_ms) == (3, 9000)
    node.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.CONFLICT, 4, b"there", True)
    done = await stub.Touch(request)
    assert (done.applied, done.there.version, done.there.value) == (False, 4, b"there")


@pytest.mark.parametrize(("value", "requests"), [(b"v", 1), (None, 2)], ids=["new", "old proposer"])
async def test_touch_returns_the_item_if_asked(
    node: ScriptedNode, stub: Any, value: bytes | None, requests: int
) -> None:
    node.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.APPLIED, 4, value, True)
    request = strong_pb2.StrongTouchRequest(table="ledger", key=b"k", return_item=True)
    done = await stub.Touch(request)
    assert (done.applied, done.there.version, done.there.value) == (True, 4, value or b"")
    assert len(node.requests) == requests
    request.return_item = False
    assert not (await stub.Touch(request)).HasField("there")


async def test_outcome_lookup_fences_the_write(node: ScriptedNode, stub: Any) -> None:
    put = strong_pb2.StrongPutRequest(table="ledger", key=b"k", value=b"v")
    token = (await stub.Put(put)).operation_id
    question = kv_pb2.GetOutcomeRequest(operation_id=token)
    assert (await stub.GetOutcome(question)).outcome == kv_pb2.OUTCOME_APPLIED
    first, requests = node.requests
    assert isinstance(requests, StrongPut)
    assert (requests.operation, requests.expected, requests.retried) == (
        first.operation,
        NEVER,
        True,
    )
    node.answer = failed(0, Failure(Code.WRITE_TOO_OLD))
    assert (await stub.GetOutcome(question)).outcome == kv_pb2.OUTCOME_UNKNOWN


async def test_invalid_request_is_rejected(stub: Any) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as unknown:
        await stub.Get(strong_pb2.StrongGetRequest(table="cart", key=b"k"))
    assert unknown.value.code() is grpc.StatusCode.NOT_FOUND
    for token in ("x" * 1025, encode_operation(LEDGER.id, b"other", b"", bytes(20))):
        request = strong_pb2.StrongPutRequest(table="ledger", key=b"k", operation_id=token)
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Put(request)
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
