"""Which requests make another client's bulk work yield."""

import pytest

from dynamo.coordination.contention import NOTICE_INTERVAL_MS, RECENT_MS, Contention
from dynamo.messages.batch import BATCH_PUT, REPLICA_GETS
from dynamo.messages.kv import GET, PUT, STATUS_REQUEST
from dynamo.messages.query import QUERY
from dynamo.model.keys import table_bounds

LOADER, OTHER = 1, 2
BATCH = (BATCH_PUT, 1, 0, 0, 1, [()] * 100)


def gets(count: int) -> tuple:
    return REPLICA_GETS, 1, 0, [b"key"] * count


@pytest.mark.parametrize(
    ("requests", "counts"),
    [
        ([(GET, 1)], True),
        ([(PUT, *[0] * 7, None)], True),
        ([gets(32)], True),
        ([(QUERY, 1, 0, 0, b"prefix-a", b"prefix-z", False, 10)], True),
        ([(QUERY, 1, 0, 0, *table_bounds(0, 1), False, 10)], False),
        ([(PUT, *[0] * 7, bytes(1 << 16))], False),
        ([gets(128), gets(5)], False),
        ([BATCH, (STATUS_REQUEST, 1)], False),
        ([(), (PUT,), ({},), (REPLICA_GETS, 1, 0, 7)], False),
    ],
)
def test_only_small_requests_of_other_clients_count(requests: list, counts: bool) -> None:
    contention = Contention()
    for request in requests:
        contention.record(OTHER, request, 0.0)
    contention.record(LOADER, (GET, 1), 0.0)
    assert contention.record(LOADER, BATCH, 1.0) == counts


@pytest.mark.parametrize(("limit", "is_told"), [(10, False), (1000, True)])
def test_a_query_that_may_be_long_is_told_of_others(limit: int, is_told: bool) -> None:
    contention, query = Contention(), (QUERY, 1, 0, 0, b"prefix-a", b"prefix-z", False, limit)
    contention.record(OTHER, (GET, 1), 0.0)
    assert contention.record(LOADER, query, 1.0) == is_told


def test_notices_are_spaced_and_end_with_the_other_requests() -> None:
    contention = Contention()
    contention.record(OTHER, (GET, 1), 0.0)
    notified = [ms for ms in range(1000) if contention.record(LOADER, BATCH, float(ms))]
    assert notified == [*range(0, int(RECENT_MS), int(NOTICE_INTERVAL_MS))]
