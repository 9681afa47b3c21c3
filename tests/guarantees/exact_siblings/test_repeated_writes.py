"""Duplicated writes take effect once, whichever coordinators receive them and in any order."""

from dataclasses import replace
from typing import Any

import pytest
from clusters.disk_cluster import CART, DiskCluster, done, small

from dynamo.config import TableConfig
from dynamo.coordination.writes import counters
from dynamo.crdt.documents import read_as_python
from dynamo.crdt.entries import Content, Entry, Kind, encode_change
from dynamo.errors import Code
from dynamo.messages.kv import PUT_RESPONSE
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.model.types import OperationId, TableId
from dynamo.records.codec import decode_document_value
from dynamo.records.idempotency import KEY_IS_USED, bind_request, keyed_operation
from dynamo.records.record import RETRIED_MAX, RetryWindow, operation_id, operation_stamp
from dynamo.strong.register import ANY_VERSION, EMPTY, NEVER, RegisterChange, Verdict, decide

LWW, CRDT, STRONG = TableId(2), TableId(3), TableId(4)
TABLES = (
    TableConfig("cart", CART, 3, 2, 2, "siblings"),
    TableConfig("lww", LWW, 3, 2, 2, "lww"),
    TableConfig("crdt", CRDT, 3, 2, 2, "crdt"),
    TableConfig("strong", STRONG, 3, conflict_rule="strong"),
)
NODES = ("n1", "n2", "n3")


@pytest.fixture
def cluster() -> DiskCluster:
    return DiskCluster(config=replace(small(3), tables=TABLES))


def keyed(cluster: DiskCluster, key: bytes = b"order-1") -> OperationId:
    return keyed_operation(operation_stamp(cluster.operation()), key)


def increment(amount: int) -> bytes:
    return encode_change(Entry((), Kind.COUNTER, amount))


def read_document(cluster: DiskCluster, key: bytes = b"k") -> Any:
    return read_as_python(
        map(decode_document_value, cluster.get("n3", key, 3, table=CRDT).payloads), (), bytes
    )


@pytest.mark.parametrize("use_key", [False, True])
@pytest.mark.parametrize("burst", [1, 40])
def test_hedged_increments_count_once(cluster: DiskCluster, use_key: bool, burst: int) -> None:
    for node in NODES:
        done(cluster.put(node, b"k", increment(100), table=CRDT))
    for number in range(burst):
        packed_id = cluster.operation()
        for node in NODES[:2]:
            operation = keyed(cluster, b"%d" % number) if use_key else packed_id
            cluster.begin_put(node, b"k", increment(1), None, operation, table=CRDT)
    cluster.settle()
    assert read_document(cluster) == 300 + burst
    for _ in range(2):
        for node in NODES:
            cluster.begin_put(node, b"k", increment(1), table=CRDT)
        cluster.settle()
    for node in NODES * 2:
        done(cluster.put(node, b"k", increment(1), table=CRDT))
    assert read_document(cluster) == 312 + burst
    assert len(cluster.record("n1", b"k", CRDT).values) == 2 * len(NODES)


def test_an_increment_on_both_sides_of_a_partition_counts_once(cluster: DiskCluster) -> None:
    for other in NODES[1:]:
        cluster.hold("n1", other)
        cluster.hold(other, "n1")
    operation = cluster.operation()
    for node in NODES[:2]:
        done(cluster.put(node, b"k", increment(1000), None, operation, table=CRDT, w=1))
        for _ in range(20):
            done(cluster.put(node, b"k", increment(1), table=CRDT, w=1))
    cluster.release()
    assert read_document(cluster) == 1040


def test_pending_increments_are_bounded(
    cluster: DiskCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(counters, "PENDING_MAX", 5)
    cluster.crash("n3")
    for _ in range(12):
        done(cluster.put("n1", b"k", increment(1), table=CRDT))
    assert len(cluster.record("n1", b"k", CRDT).values) == 5 + 1
    cluster.start("n3")
    for _ in range(2):
        done(cluster.put("n1", b"k", increment(1), table=CRDT))
    assert len(cluster.record("n1", b"k", CRDT).values) == 2
    assert read_document(cluster) == 14


def test_an_evicted_item_stays_unconfirmed(
    cluster: DiskCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(counters, "TRACKED_MAX", 1)
    cluster.crash("n3")
    for key in (b"k", b"other") * 4:
        done(cluster.put("n1", key, increment(1), table=CRDT))
    assert len(cluster.record("n1", b"k", CRDT).values) == 4


@pytest.mark.parametrize("use_key", [False, True])
@pytest.mark.parametrize(
    ("kind", "content", "expected"),
    [
        (Kind.REGISTER, b"v", b"v"),
        (Kind.SET, b"v", {b"v"}),
        (Kind.FLAG, True, True),
        (Kind.MAX, 7, 7),
    ],
)
def test_duplicates_in_opposite_orders_do_not_erase_each_other(
    cluster: DiskCluster, kind: Kind, content: Content, expected: object, use_key: bool
) -> None:
    ids = {b"x": cluster.operation(), b"y": cluster.operation()}
    for node, name in (("n1", b"x"), ("n2", b"y"), ("n1", b"y"), ("n2", b"x")):
        operation = keyed(cluster, name) if use_key else ids[name]
        cluster.begin_put(
            node, b"k", encode_change(Entry((), kind, content)), None, operation, table=CRDT
        )
    cluster.settle()
    assert read_document(cluster) == expected


@pytest.mark.parametrize("table", [CART, LWW])
def test_a_stale_node_does_not_revive_a_keyed_put(cluster: DiskCluster, table: TableId) -> None:
    for node in NODES[:2]:
        cluster.hold(node, "n3")
    context = done(cluster.put("n1", b"k", b"old", None, keyed(cluster), table=table))
    done(cluster.put("n1", b"k", b"new", context, table=table))
    cluster.wires.clear()
    cluster.release()
    assert not cluster.record("n3", b"k", table).values
    done(cluster.put("n3", b"k", b"old", None, keyed(cluster), table=table))
    assert cluster.values("n3", b"k", 3, table=table) == [b"new"]


@pytest.mark.slow
def test_a_key_is_remembered_for_the_documented_window(cluster: DiskCluster) -> None:
    context = None
    for number in range(RETRIED_MAX):
        context = done(cluster.put("n1", b"k", b"v", context, keyed(cluster, b"%d" % number)))
    done(cluster.put("n2", b"k", b"repeat", None, keyed(cluster, b"0")))
    assert cluster.values("n1", b"k") == [b"v"]
    assert cluster.outcome("n3", b"k", keyed(cluster, b"0")) == "applied"
    for number in range(70):
        context = done(cluster.put("n1", b"k", b"v", context, keyed(cluster, b"x%d" % number)))
    assert cluster.outcome("n3", b"k", keyed(cluster, b"0")) == "unknown"


def test_a_register_remembers_keys_for_the_documented_window() -> None:
    window, register = RetryWindow(64, 10_000), EMPTY
    for number in range(1, RETRIED_MAX + 2):
        stamp = number * 1000 << 16
        for operation in (keyed_operation(stamp, b"%d" % number), operation_id(stamp, 1, number)):
            register, _ = decide(register, RegisterChange(operation, ANY_VERSION, b"v"), window)
    for key, verdict in ((b"1", Verdict.FORGOTTEN), (b"2", Verdict.APPLIED)):
        lookup = RegisterChange(keyed_operation(stamp + 1, key), NEVER, None, retried=True)
        assert decide(register, lookup, window)[1].verdict is verdict


def write(cluster: DiskCluster, node: str, table: TableId, operation: OperationId) -> Any:
    if table != STRONG:
        return cluster.put(node, b"k", increment(1), None, operation, table=table)
    id = cluster.next_id()
    cluster.feed_message(
        node, StrongPut(STRONG_PUT, id, 0, 0, table, b"k", b"", ANY_VERSION, b"v", operation)
    )
    cluster.settle()
    return cluster.answers[id]


@pytest.mark.parametrize("table", [CART, LWW, CRDT, STRONG])
def test_a_repeat_without_a_quorum_is_unknown(cluster: DiskCluster, table: TableId) -> None:
    operation = cluster.operation()
    write(cluster, "n1", table, operation)
    cluster.crash("n1")
    cluster.crash("n2")
    assert write(cluster, "n3", table, operation).unknown
    assert not write(cluster, "n3", table, cluster.operation()).unknown


def test_a_key_lookup_does_not_wait_forever(cluster: DiskCluster) -> None:
    for node in NODES[1:]:
        cluster.hold(node, "n1")
    id = cluster.begin_put("n1", b"k", b"v", None, keyed(cluster), strict=True, settle=True)
    cluster.pass_ms(cluster.config.timing.request_timeout_ms)
    assert cluster.answers[id].code == Code.QUORUM_NOT_REACHED
    assert cluster.kernel("n1").in_flight() == 0


def send_request(cluster: DiskCluster, node: str, table: TableId, amount: int) -> Any:
    payload = increment(amount) if table == CRDT else b"%d" % amount
    operation = bind_request(keyed(cluster), payload)
    return cluster.put(node, b"k", payload, None, operation, table=table)


@pytest.mark.parametrize("table", [CART, LWW, CRDT])
def test_an_owner_that_missed_a_write_refuses_another_under_its_key(
    cluster: DiskCluster, table: TableId
) -> None:
    cluster.crash("n3")
    done(send_request(cluster, "n1", table, 1))
    cluster.start("n3")
    refusal = send_request(cluster, "n3", table, 2)
    assert (refusal.code, refusal.message) == KEY_IS_USED[:2]
    done(send_request(cluster, "n3", table, 1))
    if table == CRDT:
        assert read_document(cluster) == 1
    else:
        assert cluster.values("n3", b"k", 3, table=table) == [b"1"]


def test_simultaneous_requests_under_one_key_are_applied_or_refused(cluster: DiskCluster) -> None:
    payloads = {"n1": b"paid", "n2": b"shipped"}
    for node, payload in payloads.items():
        cluster.begin_put(node, b"k", payload, None, bind_request(keyed(cluster), payload))
    cluster.settle()
    stored = cluster.values("n3", b"k", 3)
    assert stored
    for node, payload in payloads.items():
        retry = cluster.put(node, b"k", payload, None, bind_request(keyed(cluster), payload))
        assert (retry.kind == PUT_RESPONSE) == (payload in stored)
    assert cluster.values("n3", b"k", 3) == stored
