"""Deduplication and write outcomes hold for items whose stamps lie in the future."""

from dataclasses import replace

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster, done, small

from dynamo.errors import Code
from dynamo.messages.kv import failure_of
from dynamo.model.types import OperationId, TableId
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import RetryWindow, operation_stamp
from dynamo.records.restamping import restamp
from dynamo.strong.register import ANY_VERSION, EMPTY, RegisterChange, decide

KEY = b"alice"
DAY_MS = 86_400_000


def write_a_day_ahead(cluster: DiskCluster, count: int, table: TableId) -> list[OperationId]:
    cluster.set_clocks(DAY_MS)
    operations, context = [cluster.operation(DAY_MS) for _ in range(count)], None
    for operation in operations:
        context = done(cluster.put("n1", KEY, b"future", context, operation, table=table))
    cluster.set_clocks(0)
    return operations


def restamp_after_refusal(cluster: DiskCluster, table: TableId) -> OperationId:
    refusal = cluster.put("n2", KEY, b"refused", table=table)
    assert (refusal.code, refusal.unknown) == (Code.WRITE_TOO_OLD, False)
    return restamp(cluster.operation(), failure_of(refusal).required_stamp)


@pytest.mark.parametrize(("table", "count"), [(CART, 270), (SESSION, 80), (SESSION, 1)])
def test_a_restamped_write_is_applied_once(table: TableId, count: int) -> None:
    cluster = DiskCluster()
    old = write_a_day_ahead(cluster, count, table)
    first = restamp_after_refusal(cluster, table)
    context = cluster.get("n1", KEY, table=table).context if table == CART else None
    done(cluster.put("n1", KEY, b"first", context, first, table=table))
    assert cluster.values("n3", KEY, table=table) == [b"first"]
    second, context = (
        restamp_after_refusal(cluster, table),
        cluster.get("n1", KEY, table=table).context,
    )
    done(cluster.put("n2", KEY, b"second", context, second, table=table))
    for repeated in (first, *old):
        cluster.put("n3", KEY, b"repeated", None, repeated, table=table)
    assert cluster.values("n1", KEY, 3, table=table) == [b"second"]


def test_a_future_stamp_is_accepted_only_just_above_its_item() -> None:
    cluster = DiskCluster()
    write_a_day_ahead(cluster, 270, CART)
    operation = restamp_after_refusal(cluster, CART)
    higher = restamp(operation, operation_stamp(operation) + 1)
    assert cluster.put("n1", KEY, b"v", None, higher).code == Code.NOT_SERVING
    assert cluster.put("n1", b"other", b"v", None, operation).code == Code.NOT_SERVING


def test_a_future_id_is_never_reported_as_not_applied() -> None:
    cluster = DiskCluster()
    write_a_day_ahead(cluster, 270, CART)
    operation = restamp_after_refusal(cluster, CART)
    assert cluster.outcome("n1", KEY, operation) == "unknown"
    done(cluster.put("n2", KEY, b"v", None, operation))
    assert cluster.outcome("n1", KEY, operation) == "applied"


def test_an_item_is_writable_after_its_future_tombstone_was_collected() -> None:
    timing = replace(small(3).timing, exchange_interval_ms=200, tombstone_age_ms=300)
    cluster = DiskCluster(config=replace(small(3), timing=timing))
    cluster.set_clocks(DAY_MS)
    old = cluster.operation(DAY_MS)
    context = done(cluster.put("n1", KEY, b"future", None, old))
    done(cluster.put("n1", KEY, None, context, cluster.operation(DAY_MS)))
    for _ in range(100):
        if any(cluster.record(node, KEY).history.vector for node in cluster.machines):
            cluster.pass_ms(1000)
    cluster.set_clocks(0)
    done(cluster.put("n3", KEY, b"new", None, restamp_after_refusal(cluster, CART)))
    assert cluster.put("n1", KEY, b"future", None, old).code == Code.WRITE_TOO_OLD
    assert cluster.values("n1", KEY, 3) == [b"new"]


def test_a_stale_coordinator_reports_the_future_stamp_of_a_replica() -> None:
    cluster = DiskCluster()
    cluster.hold("n1", "n3")
    (old,) = write_a_day_ahead(cluster, 1, SESSION)
    assert cluster.put("n3", KEY, b"lost", table=SESSION).stamp == operation_stamp(old)


@pytest.mark.parametrize("count", [1, 80])
def test_idempotency_keys_win_and_are_remembered(count: int) -> None:
    cluster = DiskCluster()
    write_a_day_ahead(cluster, count, SESSION)
    for number in (*range(20), 0):
        operation = keyed_operation(operation_stamp(cluster.operation()), b"%d" % number)
        done(cluster.put("n2", KEY, b"%d" % number, None, operation, table=SESSION))
    assert cluster.values("n1", KEY, table=SESSION) == [b"19"]


def test_a_strong_item_remembers_keys_beside_future_ones() -> None:
    register = EMPTY
    attempts = [(DAY_MS, b"%d" % number) for number in range(8)] + [(1, b"new"), (2, b"new")]
    for wall_ms, key in attempts:
        change = RegisterChange(keyed_operation(wall_ms << 16, key), ANY_VERSION, key)
        register, _ = decide(register, change, RetryWindow(64, 10_000))
    assert register.version == 9
