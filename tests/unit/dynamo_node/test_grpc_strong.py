"""`StrongKV`: what it asks of the node, and how it renders the answers."""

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
from dynamo_node.api.node_api import Answer, Request
from dynamo_protos import kv_pb2, strong_pb2, strong_pb2_grpc

LEDGER = TableConfig("ledger", TableId(7), conflict_rule="strong")


class ScriptedDoor:
    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.answer: Answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.APPLIED, 3, None, True)

    async def call(self, message: Request, deadline_ms: int) -> Answer:
        self.asked.append(message)
        return self.answer

    def table_by_name(self, name: str) -> TableConfig | None:
        return LEDGER if name == "ledger" else None


@pytest.fixture
def door() -> ScriptedDoor:
    return ScriptedDoor()


@pytest_asyncio.fixture
async def stub(door: ScriptedDoor) -> AsyncIterator[Any]:
    edge = await start_grpc(door, "127.0.0.1", 0)
    async with grpc.aio.insecure_channel(f"127.0.0.1:{edge.port}") as channel:
        yield strong_pb2_grpc.StrongKVStub(channel)
    await edge.stop(0)


async def test_get_shows_value_and_version(door: ScriptedDoor, stub: Any) -> None:
    door.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.READ, 3, b"", True)
    item = await stub.Get(strong_pb2.StrongGetRequest(table="ledger", key=b"k"))
    assert (item.HasField("value"), item.value, item.version) == (True, b"", 3)
    door.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.READ, 0, None, True)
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
async def test_put_asks_for_what_was_said(
    door: ScriptedDoor, stub: Any, fields: dict[str, Any], expected: int, payload: bytes | None
) -> None:
    done = await stub.Put(strong_pb2.StrongPutRequest(table="ledger", key=b"k", **fields))
    assert (done.applied, done.version, bool(done.operation_id)) == (True, 3, True)
    (asked,) = door.asked
    assert (asked.expected, asked.payload, asked.retried) == (expected, payload, False)
    assert asked.ttl_ms == fields.get("ttl_ms", 0)


async def test_a_conflict_is_no_error_and_shows_what_is_there(
    door: ScriptedDoor, stub: Any
) -> None:
    door.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.CONFLICT, 4, b"there", True)
    done = await stub.Put(strong_pb2.StrongPutRequest(table="ledger", key=b"k", if_version=3))
    assert (done.applied, done.there.version, done.there.value) == (False, 4, b"there")


async def test_touch_asks_for_what_was_said(door: ScriptedDoor, stub: Any) -> None:
    request = strong_pb2.StrongTouchRequest(table="ledger", key=b"k", if_version=3, ttl_ms=9000)
    assert (await stub.Touch(request)).applied
    (asked,) = door.asked
    assert isinstance(asked, StrongTouch)
    assert (asked.expected, asked.ttl_ms) == (3, 9000)
    door.answer = StrongResponse(STRONG_RESPONSE, 0, Verdict.CONFLICT, 4, b"there", True)
    done = await stub.Touch(request)
    assert (done.applied, done.there.version, done.there.value) == (False, 4, b"there")


async def test_outcome_settles_a_change(door: ScriptedDoor, stub: Any) -> None:
    put = strong_pb2.StrongPutRequest(table="ledger", key=b"k", value=b"v")
    token = (await stub.Put(put)).operation_id
    question = kv_pb2.GetOutcomeRequest(operation_id=token)
    assert (await stub.GetOutcome(question)).outcome == kv_pb2.OUTCOME_APPLIED
    first, asked = door.asked
    assert isinstance(asked, StrongPut)
    assert (asked.operation, asked.expected, asked.retried) == (first.operation, NEVER, True)
    door.answer = failed(0, Failure(Code.WRITE_TOO_OLD))
    assert (await stub.GetOutcome(question)).outcome == kv_pb2.OUTCOME_UNKNOWN


async def test_what_cannot_be_is_refused_with_a_status(stub: Any) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as unknown:
        await stub.Get(strong_pb2.StrongGetRequest(table="cart", key=b"k"))
    assert unknown.value.code() is grpc.StatusCode.NOT_FOUND
    for token in ("x" * 1025, encode_operation(LEDGER.id, b"other", b"", bytes(20))):
        request = strong_pb2.StrongPutRequest(table="ledger", key=b"k", operation_id=token)
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await stub.Put(request)
        assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
