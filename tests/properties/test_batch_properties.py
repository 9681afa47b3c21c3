"""A batch is its single operations: same responses and records, even with nodes down.

The oracle is a second cluster that is asked for each item alone, in the same order.
"""

from typing import Any

from clusters.disk_cluster import CART, SESSION, DiskCluster
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from dynamo.messages.batch import BATCH_GET, BATCH_PUT, BatchGet, BatchPut, BatchResponse
from dynamo.messages.kv import GET, PUT, Failed, Get, GetResponse, Put, PutResponse
from dynamo.messages.registry import Message
from dynamo.model.types import OperationId, TableId

KEYS = [b"", *(b"key-%d" % number for number in range(8))]
"""The first is refused."""
NODES = ["n1", "n2", "n3", "n4", "n5"]

Write = tuple[bytes, bytes | None, bool]
"""Key, value, whether it replaces what this writer has written there before."""

writes = st.lists(
    st.tuples(st.sampled_from(KEYS), st.sampled_from([b"a", b"bb", None]), st.booleans()),
    max_size=8,
    unique_by=lambda write: write[0],
)
steps = st.lists(st.tuples(st.sampled_from(NODES), writes), min_size=1, max_size=4)


def ttl_ms(key: bytes) -> int:
    """Return a finite, unlimited or invalid TTL, depending on the key."""
    return {b"key-1": 86_400_000, b"key-2": 86_400_000, b"key-3": 999}.get(key, 0)


def ask(cluster: DiskCluster, at: str, message: Message) -> Any:
    """Send a request and advance time until slow replicas have been handled."""
    cluster.feed_message(at, message)
    cluster.settle()
    cluster.pass_ms(400)
    return cluster.answers.pop(message.id)  # type: ignore[union-attr]


def plain(answer: Any) -> tuple[Any, ...]:
    """An answer without the request's id."""
    return type(answer).__name__, *answer[2:]


def singles(cluster: DiskCluster, at: str, requests: list[Any]) -> list[Any]:
    """Send the requests concurrently as single operations."""
    for request in requests:
        cluster.feed_message(at, request)
    cluster.settle()
    cluster.pass_ms(400)
    return [cluster.answers.pop(request.id) for request in requests]


@settings(max_examples=20, deadline=None, phases=(Phase.explicit, Phase.generate))
@given(
    steps,
    st.sampled_from([CART, SESSION]),
    st.sets(st.sampled_from(NODES), max_size=2),
    st.booleans(),
)
def test_a_batch_is_its_single_operations(
    script: list[tuple[str, list[Write]]], table: TableId, dead: set[str], strict: bool
) -> None:
    alone, batched = DiskCluster(5), DiskCluster(5)
    for node in sorted(dead):
        alone.crash(node)
        batched.crash(node)
    contexts: dict[bytes, bytes] = {}
    for number, (at, step) in enumerate(script):
        if at in dead:
            continue
        prepared: list[tuple[bytes, bytes | None, bytes | None, OperationId]] = []
        for key, value, replaces in step:
            operation = alone.operation()
            batched.now_ms = alone.now_ms
            prepared.append((key, contexts.get(key) if replaces else None, value, operation))
        puts = [
            Put(
                PUT,
                100 + place,
                300,
                0,
                table,
                key,
                b"",
                context,
                value,
                operation,
                0,
                strict,
                False,
                ttl_ms(key),
            )
            for place, (key, context, value, operation) in enumerate(prepared)
        ]
        together = tuple(
            (k, b"", context, value, o, False, ttl_ms(k)) for k, context, value, o in prepared
        )
        expected = singles(alone, at, puts)
        response = ask(
            batched, at, BatchPut(BATCH_PUT, 200 + number, 300, 0, table, together, 0, strict)
        )
        assert isinstance(response, BatchResponse)
        answers = [*response.answers]
        assert [*map(plain, answers)] == [*map(plain, expected)]
        assert all(isinstance(answer, PutResponse | Failed) for answer in answers)
        for (key, *_), answer in zip(prepared, answers, strict=True):
            if isinstance(answer, PutResponse):
                contexts[key] = answer.context
    at = next(node for node in NODES if node not in dead)
    gets = [Get(GET, 300 + place, 300, 0, table, key, b"", 0) for place, key in enumerate(KEYS)]
    items = tuple((key, b"") for key in KEYS)
    read = ask(batched, at, BatchGet(BATCH_GET, 400, 300, 0, table, items, 0))
    found = [*read.answers]
    assert [*map(plain, found)] == [*map(plain, singles(alone, at, gets))]
    assert all(isinstance(answer, GetResponse | Failed) for answer in found)
    for node in NODES:
        if node not in dead:
            for key in KEYS:
                assert batched.record(node, key, table) == alone.record(node, key, table)
