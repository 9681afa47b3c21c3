"""Retries after a ring change keep a possibly applied write's outcome unknown."""

from typing import Any

import pytest
from fakes.scripted_node import FULL, PUT_ONE, ScriptedNode

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_RESPONSE, BatchResponse
from dynamo.messages.kv import GET, Get, failed
from dynamo.model.types import TableId
from dynamo_node.api.batches import BatchService
from dynamo_node.api.grpc.errors import render_failure
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.retries import send_with_retries
from dynamo_node.api.service import ApiService, ItemWrite, WriteOptions
from dynamo_protos import kv_pb2

NOT_BEGUN = failed(0, Failure(Code.WRONG_RING))
INTERRUPTED = failed(0, Failure(Code.WRONG_RING, unknown=True))


@pytest.mark.parametrize(("first", "is_unknown"), [(NOT_BEGUN, False), (INTERRUPTED, True)])
async def test_outcome_is_unknown_if_any_attempt_is(first: Any, is_unknown: bool) -> None:
    node = ScriptedNode(first, FULL)
    answer = await send_with_retries(node, PUT_ONE, 1000)
    assert answer == FULL._replace(unknown=is_unknown)
    assert [message.retried for message in node.messages] == [False, is_unknown]


async def test_read_is_retried_unchanged() -> None:
    get = Get(GET, 0, 1000, 0, TableId(1), b"key", b"", 0)
    node = ScriptedNode(NOT_BEGUN, NOT_BEGUN, FULL)
    assert await send_with_retries(node, get, 1000) == FULL
    assert node.messages == [get] * 3


async def test_ring_change_is_reported_at_the_deadline() -> None:
    assert await send_with_retries(ScriptedNode(INTERRUPTED), PUT_ONE, 10) == INTERRUPTED


def as_item(answer: Any) -> BatchResponse:
    return BatchResponse(BATCH_RESPONSE, 0, (answer,))


@pytest.mark.parametrize("second", [FULL, as_item(FULL)])
@pytest.mark.parametrize("first", [INTERRUPTED, as_item(INTERRUPTED)])
async def test_interrupted_batch_item_stays_unknown(first: Any, second: Any) -> None:
    node = ScriptedNode(first, second)
    batches = BatchService(ApiService(node, OperationIds(1, 500, lambda: 0), 1))
    (result,) = await batches.put("cart", [ItemWrite(b"key", b"", b"v")], WriteOptions(), 10_000)
    failure = render_failure(result)
    assert (failure.code, failure.outcome) == (Code.OVERLOADED, kv_pb2.OUTCOME_UNKNOWN)
    assert [message.writes[0][5] for message in node.messages] == [False, True]
