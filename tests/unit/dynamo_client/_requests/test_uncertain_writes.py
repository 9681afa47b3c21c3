"""P8 in the client: a write that may have been applied is never reported as not applied."""

from typing import Any

import pytest
from fakes.cluster import FakeNode, Raw, fake_cluster, linked, lost_answer, refuse, reply
from mutations.request_rules import expect_detection
from plugins.compiled_build import patches_core

from dynamo.errors import Code, DynamoError, Failure
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.kv import OUTCOME_REQUEST, PUT, PUT_RESPONSE
from dynamo.messages.registry import parse
from dynamo.records.restamping import refuse_old_write
from dynamo.wire import Link
from dynamo_client import OutcomeUnknown, connect

REFUSALS = Failure(Code.TOO_MANY_SIBLINGS), refuse_old_write("too old", 1 << 62)


async def put(table: Any) -> Any:
    with pytest.raises(DynamoError) as raised:
        await table.put("k", 1)
    return raised.value


async def put_in_batch(table: Any) -> Any:
    return (await table.batch_put([("k", 1)]))[0]


@pytest.mark.parametrize("write", [put, put_in_batch])
@pytest.mark.parametrize("refusal", REFUSALS, ids=lambda each: each.code.name)
async def test_a_refused_retry_leaves_the_outcome_unknown(write: Any, refusal: Failure) -> None:
    attempts: list[tuple[bytes, bool]] = []

    def apply_first_and_refuse_others(node: FakeNode, link: Link, message: Raw) -> None:
        (refuse(refusal) if attempts else lost_answer)(node, link, message)
        request = parse(message)
        if request.kind == PUT:
            attempts.append((request.operation, request.retried))
        else:
            *_, operation, retried, _ = request.writes[0]
            attempts.append((operation, retried))

    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        for node in cluster.nodes.values():
            node.rule(PUT, apply_first_and_refuse_others)
            node.rule(BATCH_PUT, apply_first_and_refuse_others)
        error = await write(db.table("cart"))
        assert isinstance(error, OutcomeUnknown)
        assert await db.outcome(error.operation_id) == "applied"
    (operation, is_marked), *retries = attempts
    assert not is_marked
    assert set(retries) == {(operation, True)}, "each retry is marked, and keeps the id"


@pytest.mark.parametrize("code", [Code.PERMISSION_DENIED, Code.CORRUPT_DATA])
async def test_an_increment_stays_unknown_if_its_outcome_cannot_be_read(code: Code) -> None:
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        for node in cluster.nodes.values():
            node.rule(PUT, lost_answer, times=1)
            node.rule(PUT, refuse(Failure(code)))
            node.rule(OUTCOME_REQUEST, refuse(Failure(code)))
        counter = db.table("document").map("page").counter("visits")
        with pytest.raises(OutcomeUnknown) as raised:
            await counter.add()
        for node in cluster.nodes.values():
            node.clear()
        assert await db.outcome(raised.value.operation_id) == "applied"
        assert await counter.get() == 1


async def test_an_acknowledged_write_is_unknown_if_its_rewrite_is_refused() -> None:
    future_stamp = 1 << 62
    async with fake_cluster(1) as cluster, connect(cluster.seeds) as db:
        cluster["n1"].rule(PUT, reply(PUT_RESPONSE, b"", future_stamp, 0), times=1)
        cluster["n1"].rule(PUT, refuse(Failure(Code.PERMISSION_DENIED)))
        assert isinstance(await put(db.table("session")), OutcomeUnknown)
        assert len(cluster.requests(PUT)) == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutation",
    ["a failover forgets an attempt", "a single retry forgets its batch", "retries are not marked"],
)
@patches_core
async def test_mutation_is_detected(mutation: str) -> None:
    with expect_detection(mutation):
        await test_a_refused_retry_leaves_the_outcome_unknown(put_in_batch, REFUSALS[0])
