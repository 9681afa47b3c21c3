"""What a node refuses after disk loss, until it has confirmed the epoch."""

from typing import Any

import pytest

from dynamo.coordination.request_ids import (
    BATCHES,
    DURABLE_GETS,
    EXPIRY,
    HANDOFF,
    OUTCOMES,
    PUTS,
    REPAIRS,
    TAG_BITS,
)
from dynamo.errors import Code
from dynamo.kernel.recovery_guard import check_request, downgrade_acks
from dynamo.messages.batch import (
    BATCH_GET,
    BATCH_PUT,
    REPLICA_GETS,
    REPLICA_PUTS_STORED,
    BatchGet,
    BatchPut,
    ReplicaGets,
    ReplicaPutsStored,
)
from dynamo.messages.events import Send
from dynamo.messages.kv import (
    GET,
    REPLICA_GET,
    REPLICA_REFUSED,
    REPLICA_STORED,
    Failed,
    Get,
    ReplicaRefused,
    ReplicaStored,
)
from dynamo.messages.query import QUERY, REPLICA_QUERY, Query, ReplicaQuery
from dynamo.messages.ttl import TOUCH, Touch
from dynamo.model.keys import item_key, table_bounds
from dynamo.model.types import NodeId, PartitionId, TableId
from dynamo.ports import UNSURE

N1 = NodeId("n1")
SLOPPY, STRICT = TableId(1), TableId(2)
SLOPPY_GET = Get(GET, 5, 0, 0, SLOPPY, b"key", b"", 0)
BATCH = BatchGet(BATCH_GET, 5, 0, 0, SLOPPY, ((b"key", b""),), 0)


def stored(*tags: int) -> Send:
    return Send(N1, ReplicaStored(REPLICA_STORED, tuple(_id(tag) for tag in tags), False))


def _id(tag: int) -> int:
    return 1 << TAG_BITS | tag


def test_only_quorum_acknowledgements_are_downgraded() -> None:
    effects = downgrade_acks([stored(PUTS, REPAIRS, OUTCOMES, DURABLE_GETS, HANDOFF, EXPIRY)])
    refused = [
        Send(N1, ReplicaRefused(REPLICA_REFUSED, _id(tag), UNSURE))
        for tag in (PUTS, OUTCOMES, DURABLE_GETS, EXPIRY)
    ]
    assert effects == [*refused, stored(REPAIRS, HANDOFF)]


def test_batch_acknowledgements_are_downgraded() -> None:
    group = ReplicaPutsStored(REPLICA_PUTS_STORED, _id(BATCHES), True, (), ())
    refused = ReplicaRefused(REPLICA_REFUSED, _id(BATCHES), UNSURE)
    assert downgrade_acks([Send(N1, group)]) == [Send(N1, refused)]


def test_repair_acknowledgements_are_unchanged() -> None:
    effects = [stored(REPAIRS), stored(HANDOFF)]
    assert downgrade_acks(effects) == effects


@pytest.mark.parametrize(
    "message",
    [
        SLOPPY_GET._replace(table=STRICT),
        SLOPPY_GET._replace(strict=True),
        SLOPPY_GET._replace(blocking_repair=True),
        BATCH._replace(table=STRICT),
        BATCH._replace(blocking_repair=True),
        BatchPut(BATCH_PUT, 5, 0, 0, SLOPPY, (), 0, strict=True),
        Touch(TOUCH, 5, 0, 0, SLOPPY, b"key", b"", 0, 0),
        Query(QUERY, 5, 0, 0, *table_bounds(PartitionId(3), SLOPPY), False, 10, 0),
    ],
)
def test_requests_that_need_owners_are_refused(message: Any) -> None:
    answer = check_request(tuple(message), frozenset((SLOPPY,)))
    assert isinstance(answer, Failed)
    assert (answer.id, answer.code) == (5, Code.NOT_SERVING)


def test_replica_queries_are_refused() -> None:
    span = table_bounds(PartitionId(3), SLOPPY)
    message = ReplicaQuery(REPLICA_QUERY, 5, *span, False, 10, b"")
    refused = ReplicaRefused(REPLICA_REFUSED, 5, UNSURE)
    assert check_request(tuple(message), frozenset((SLOPPY,))) == refused


def test_single_and_batch_replica_reads_are_refused() -> None:
    key = item_key(PartitionId(3), SLOPPY, b"key", b"")
    refused = ReplicaRefused(REPLICA_REFUSED, 5, UNSURE)
    assert check_request((REPLICA_GET, 5, key, None), frozenset((SLOPPY,))) == refused
    message = ReplicaGets(REPLICA_GETS, 5, 0, (key,))
    assert check_request(tuple(message), frozenset((SLOPPY,))) == refused


def test_sloppy_reads_are_served() -> None:
    for message in (SLOPPY_GET, BATCH):
        assert check_request(tuple(message), frozenset((SLOPPY,))) is None
