"""The node retries gRPC writes that meet a transient overload or a silent owner."""

from fakes.scripted_node import FULL, OPERATION, PUT_ONE, ScriptedNode

from dynamo.coordination.failures import OWNER_SILENT
from dynamo.errors import Code, Failure
from dynamo.messages.batch import (
    BATCH_GET,
    BATCH_PUT,
    BATCH_RESPONSE,
    BatchGet,
    BatchPut,
    BatchResponse,
)
from dynamo.messages.kv import PUT_RESPONSE, PutResponse, failed
from dynamo.ports import MEMORY_FULL
from dynamo_node.api.retries import send_with_retries

BUSY = failed(0, Failure(Code.OVERLOADED, MEMORY_FULL))
REPLICA_BUSY = failed(
    0, Failure(Code.QUORUM_NOT_REACHED, causes=(("n2", MEMORY_FULL),), unknown=True)
)
NO_ANSWER = failed(0, Failure(Code.NOT_SERVING, OWNER_SILENT, unknown=True))
DONE = PutResponse(PUT_RESPONSE, 0, b"context", 1)


async def test_a_write_is_marked_as_a_retry_once_it_may_be_applied() -> None:
    node = ScriptedNode(BUSY, REPLICA_BUSY, DONE)
    assert await send_with_retries(node, PUT_ONE, 30_000) == DONE
    assert node.messages == [PUT_ONE, PUT_ONE, PUT_ONE._replace(retried=True)]


async def test_the_overload_is_reported_at_the_deadline() -> None:
    assert await send_with_retries(ScriptedNode(*[BUSY] * 10), PUT_ONE, 100) == BUSY


async def test_only_the_overloaded_items_of_a_batch_are_sent_again() -> None:
    writes = tuple((key, b"", None, b"v", OPERATION, False, 0) for key in (b"a", b"b", b"c"))
    node = ScriptedNode(
        BatchResponse(BATCH_RESPONSE, 0, (BUSY, DONE, REPLICA_BUSY)),
        BUSY,
        BatchResponse(BATCH_RESPONSE, 0, (DONE, FULL)),
    )
    answer = await send_with_retries(node, BatchPut(BATCH_PUT, 0, 0, 0, 1, writes, 0), 30_000)
    assert answer.answers == (DONE, DONE, FULL._replace(unknown=True))
    resent = [(write[0], write[5]) for write in node.messages[-1].writes]
    assert resent == [(b"a", False), (b"c", True)]


async def test_a_forwarded_write_is_retried_if_its_owner_is_silent() -> None:
    node = ScriptedNode(NO_ANSWER, DONE)
    assert await send_with_retries(node, PUT_ONE, 30_000) == DONE
    assert node.messages == [PUT_ONE, PUT_ONE._replace(retried=True)]


async def test_the_reads_of_a_batch_are_retried_if_their_owner_is_silent() -> None:
    node = ScriptedNode(
        BatchResponse(BATCH_RESPONSE, 0, (DONE, NO_ANSWER._replace(unknown=False))),
        BatchResponse(BATCH_RESPONSE, 0, (DONE,)),
    )
    batch = BatchGet(BATCH_GET, 0, 0, 0, 1, ((b"a", b""), (b"b", b"")), 0)
    assert (await send_with_retries(node, batch, 30_000)).answers == (DONE, DONE)
    assert node.messages[-1].items == ((b"b", b""),)
