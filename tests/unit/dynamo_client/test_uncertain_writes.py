"""P8 in the client: a write that may have been applied is never reported as not applied."""

from typing import Any

import pytest
from fake_cluster import FakeNode, Raw, fake_cluster, linked, lost_answer, refuse
from mutations.request_rules import expect_detection

from dynamo.errors import Code, DynamoError, Failure
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.kv import PUT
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


@pytest.mark.slow
@pytest.mark.parametrize(
    "mutation",
    ["a failover forgets an attempt", "a single retry forgets its batch", "retries are not marked"],
)
async def test_mutation_is_detected(mutation: str) -> None:
    with expect_detection(mutation):
        await test_a_refused_retry_leaves_the_outcome_unknown(put_in_batch, REFUSALS[0])
