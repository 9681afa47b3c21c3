"""What a ring change interrupts is asked again; a write that may have been applied stays open."""

from typing import Any

import pytest

from dynamo.config import builtin
from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_RESPONSE, BatchResponse
from dynamo.messages.kv import GET, PUT, Get, Put, failed
from dynamo.model.types import TableId
from dynamo.records.record import operation_id
from dynamo_node.api.grpc.batches import Batches
from dynamo_node.api.retries import asked_through
from dynamo_protos import kv_pb2

OPERATION = operation_id(1, 2, 3)
PUT_ONE = Put(PUT, 0, 1000, 0, TableId(1), b"key", b"", None, b"v", OPERATION, 0)
NOT_BEGUN = failed(0, Failure(Code.WRONG_RING))
GIVEN_UP = failed(0, Failure(Code.WRONG_RING, unknown=True))
FULL = failed(0, Failure(Code.OVERLOADED, "this node takes no writes: disk full"))


class Asked:
    """A node that gives these answers."""

    def __init__(self, *answers: Any) -> None:
        self.answers, self.messages = [*answers], list[Any]()

    async def __call__(self, message: Any, deadline_ms: int) -> Any:
        self.messages.append(message)
        return self.answers.pop(0)


@pytest.mark.parametrize(("first", "is_open"), [(NOT_BEGUN, False), (GIVEN_UP, True)])
async def test_a_write_is_open_if_one_of_its_attempts_is(first: Any, is_open: bool) -> None:
    node = Asked(first, FULL)
    answer = await asked_through(node, PUT_ONE, 1000)
    assert answer == FULL._replace(unknown=is_open)
    assert [message.retried for message in node.messages] == [False, is_open]


async def test_a_read_is_asked_again_as_it_was() -> None:
    get = Get(GET, 0, 1000, 0, TableId(1), b"key", b"", 0)
    node = Asked(NOT_BEGUN, NOT_BEGUN, FULL)
    assert await asked_through(node, get, 1000) == FULL
    assert node.messages == [get] * 3


async def test_at_the_deadline_the_ring_is_the_reason() -> None:
    assert await asked_through(Asked(GIVEN_UP), PUT_ONE, 10) == GIVEN_UP


async def test_an_item_of_a_batch_stays_open_too() -> None:
    node = Asked(BatchResponse(BATCH_RESPONSE, 0, (GIVEN_UP,)), FULL)  # type: ignore[arg-type]
    request = kv_pb2.BatchPutRequest(writes=[kv_pb2.BatchWrite(key=b"key", value=b"v")])
    table = builtin(1).tables[0]
    response, _ = await Batches(node).put(table, request, [("token", OPERATION)], 1000)
    (result,) = response.results
    assert result.failure.outcome == kv_pb2.OUTCOME_UNKNOWN
