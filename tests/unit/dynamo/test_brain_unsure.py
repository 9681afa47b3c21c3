"""What a node that lost its disk answers and acknowledges, and to whom, while it is unsure."""

from typing import Any

import pytest

from dynamo.coordination.decisions import (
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
from dynamo.kernel.recovery_guard import declined, unsure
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
GET_SLOPPILY = Get(GET, 5, 0, 0, SLOPPY, b"key", b"", 0)
BATCH = BatchGet(BATCH_GET, 5, 0, 0, SLOPPY, ((b"key", b""),), 0)


def stored(*tags: int) -> Send:
    return Send(N1, ReplicaStored(REPLICA_STORED, tuple(_id(tag) for tag in tags), False))


def _id(tag: int) -> int:
    return 1 << TAG_BITS | tag


def test_who_counts_copies_is_told_and_all_others_are_acknowledged() -> None:
    effects = unsure([stored(PUTS, REPAIRS, OUTCOMES, DURABLE_GETS, HANDOFF, EXPIRY)])
    refused = [
        Send(N1, ReplicaRefused(REPLICA_REFUSED, _id(tag), UNSURE))
        for tag in (PUTS, OUTCOMES, DURABLE_GETS, EXPIRY)
    ]
    assert effects == [*refused, stored(REPAIRS, HANDOFF)]


def test_a_group_of_copies_is_not_acknowledged_either() -> None:
    group = ReplicaPutsStored(REPLICA_PUTS_STORED, _id(BATCHES), True, (), ())
    refused = ReplicaRefused(REPLICA_REFUSED, _id(BATCHES), UNSURE)
    assert unsure([Send(N1, group)]) == [Send(N1, refused)]


def test_what_nobody_counts_stays_as_it_is() -> None:
    effects = [stored(REPAIRS), stored(HANDOFF)]
    assert unsure(effects) == effects


@pytest.mark.parametrize(
    "asked",
    [
        GET_SLOPPILY._replace(table=STRICT),
        GET_SLOPPILY._replace(strict=True),
        GET_SLOPPILY._replace(blocking_repair=True),
        BATCH._replace(table=STRICT),
        BATCH._replace(blocking_repair=True),
        BatchPut(BATCH_PUT, 5, 0, 0, SLOPPY, (), 0, strict=True),
        Touch(TOUCH, 5, 0, 0, SLOPPY, b"key", b"", 0, 0),
        Query(QUERY, 5, 0, 0, *table_bounds(PartitionId(3), SLOPPY), False, 10, 0),
    ],
)
def test_another_owner_coordinates_what_owners_alone_can_answer(asked: Any) -> None:
    answer = declined(tuple(asked), frozenset((SLOPPY,)))
    assert isinstance(answer, Failed)
    assert (answer.id, answer.code) == (5, Code.NOT_SERVING)


def test_its_records_stand_in_no_page_of_a_query() -> None:
    span = table_bounds(PartitionId(3), SLOPPY)
    asked = ReplicaQuery(REPLICA_QUERY, 5, *span, False, 10, b"")
    refused = ReplicaRefused(REPLICA_REFUSED, 5, UNSURE)
    assert declined(tuple(asked), frozenset((SLOPPY,))) == refused


def test_clients_count_its_records_neither_alone_nor_in_batches() -> None:
    key = item_key(PartitionId(3), SLOPPY, b"key", b"")
    refused = ReplicaRefused(REPLICA_REFUSED, 5, UNSURE)
    assert declined((REPLICA_GET, 5, key, None), frozenset((SLOPPY,))) == refused
    asked = ReplicaGets(REPLICA_GETS, 5, 0, (key,))
    assert declined(tuple(asked), frozenset((SLOPPY,))) == refused


def test_sloppy_reads_go_on() -> None:
    for asked in (GET_SLOPPILY, BATCH):
        assert declined(tuple(asked), frozenset((SLOPPY,))) is None
