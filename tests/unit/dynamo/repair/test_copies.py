"""A node that has missed writes says so, until its own store has them."""

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster

from dynamo.messages.kv import REPLICA_PUT, ReplicaPut
from dynamo.messages.strong import PREPARE_REQUEST, STRONG_PUT, PrepareRequest, StrongPut
from dynamo.model.keys import register_key
from dynamo.model.types import TableId
from dynamo.ports import DISK_FULL, MEMORY_FULL
from dynamo.records.codec import decode_record, live_payloads
from dynamo.records.record import operation_id
from dynamo.repair import copies
from dynamo.replica.replica import Replica
from dynamo.strong.catch_up import RegisterCatchUp
from dynamo.strong.register import ANY_VERSION
from dynamo.strong.stored import read_register

pytestmark = pytest.mark.slow

ROUND_MS = 2000
TABLES = ("cart", "ledger")
LEDGER = TableId(8)
KEYS = [b"key-%d" % number for number in range(20)]


@pytest.fixture
def cluster():
    cluster = MembershipCluster(exchange_interval_ms=ROUND_MS)
    assert list_lacking(cluster, N1) == {*TABLES}
    cluster.pass_ms(ROUND_MS + 500)
    assert not any(list_lacking(cluster, node) for node in cluster.cores)
    return cluster


def item(cluster, key):
    return cluster.place(key, LEDGER)[1]


def describe(cluster, node, table):
    (entry,) = [at for at in cluster.cores[node].kernel.status()["copies"] if table in at["tables"]]
    return entry


def list_lacking(cluster, node):
    return {table for table in TABLES if describe(cluster, node, table)["unconfirmed"]}


def build_strong_put(cluster, key, value):
    id = cluster.next_id()
    change = (ANY_VERSION, value, operation_id(1 << 40 | id, 1, id), False)
    return StrongPut(STRONG_PUT, id, 0, 0, LEDGER, key, b"", *change)


def write_all(cluster, value):
    for key in KEYS:
        cluster.put_ok(N1, key, value)
        assert cluster.ask(N1, build_strong_put(cluster, key, value)).version


def has_all(cluster, node, table, value, keys=KEYS):
    store = cluster.stores[node]
    if table == "ledger":
        records = [store.get(register_key(item(cluster, key))) for key in keys]
        return all(each and read_register(each).payload == value for each in records)
    records = [store.get(cluster.place(key)[1]) for key in keys]
    return all(each and value in live_payloads(decode_record(each), "siblings") for each in records)


def heal(cluster, value, tables=TABLES, keys=KEYS):
    """At every step, n3 either has the writes or reports their table."""
    assert not any(has_all(cluster, N3, table, value, keys) for table in tables)
    for _ in range(3 * ROUND_MS // 20):
        lacking = list_lacking(cluster, N3)
        assert all(at in lacking or has_all(cluster, N3, at, value, keys) for at in tables)
        if not lacking:
            return
        cluster.pass_ms(20)
    raise AssertionError(f"n3 still reports {lacking}")


def test_a_node_that_was_stopped(cluster):
    cluster.stop(N3)
    write_all(cluster, b"new")
    assert set(describe(cluster, N1, "ledger")["unconfirmed"]) == {N3}
    cluster.start(N3)
    cluster.settle()
    assert describe(cluster, N3, "ledger")["compared_age_ms"] is None
    heal(cluster, b"new")


def test_a_running_node_that_was_cut_off(cluster):
    cluster.partition_network(N3)
    write_all(cluster, b"new")
    cluster.partition_network()
    heal(cluster, b"new")


@pytest.mark.parametrize("cause", [MEMORY_FULL, DISK_FULL])
def test_a_node_that_refused_writes(cluster, cause):
    cluster.stores[N3].refusal = lambda: cause
    write_all(cluster, b"new")
    cluster.pass_ms(2 * ROUND_MS)
    assert (list_lacking(cluster, N1), list_lacking(cluster, N3)) == (set(), {*TABLES})
    del cluster.stores[N3].refusal
    heal(cluster, b"new")


def test_a_write_that_was_refused_for_its_epoch(cluster):
    cluster.put_ok(N1, KEYS[0], b"new")
    key, core = cluster.place(KEYS[0])[1], cluster.cores[N3]
    core.reconfiguration.needs_epoch_check = core.reconfiguration.is_behind_barrier = lambda _: True
    cluster.feed_message(N3, ReplicaPut(REPLICA_PUT, 0, key, cluster.stores[N1].get(key), b""), N1)
    assert "cart" in list_lacking(cluster, N3)


def promise_rival(cluster, key, proposer="rival"):
    ballot = (cluster.cores[N3].topology.epoch, 500, proposer)
    cluster.feed_message(N3, PrepareRequest(PREPARE_REQUEST, 0, item(cluster, key), ballot), N2)
    cluster.settle()


def test_an_accept_below_the_fence_is_missed_at_once(cluster):
    promise_rival(cluster, KEYS[0], proposer="")
    assert cluster.ask(N1, build_strong_put(cluster, KEYS[0], b"new")).version
    heal(cluster, b"new", ["ledger"], KEYS[:1])


@pytest.mark.parametrize("is_replaced", [True, False])
def test_an_accept_that_lost_to_a_rival_is_missed_unless_another_follows(is_replaced):
    cluster = MembershipCluster()
    cluster.pass_ms(2000)
    assert cluster.ask(N1, build_strong_put(cluster, KEYS[0], b"old")).version
    promise_rival(cluster, KEYS[0])
    assert cluster.ask(N1, build_strong_put(cluster, KEYS[0], b"new")).version
    assert not list_lacking(cluster, N3)
    if is_replaced:
        assert cluster.ask(N3, build_strong_put(cluster, KEYS[0], b"new")).version
    cluster.pass_ms(1000)
    assert has_all(cluster, N3, "ledger", b"new", KEYS[:1]) == is_replaced
    assert list_lacking(cluster, N3) == (set() if is_replaced else {"ledger"})


def test_awaited_writes_are_bounded(cluster, monkeypatch):
    monkeypatch.setattr(copies, "AWAITED_MAX", 2)
    ledger = cluster.cores[N3].kernel.components.copies.records
    for key in KEYS[:3]:
        ledger.await_replacement(cluster.place(key)[1])
    assert len(ledger.awaited) == 2
    assert describe(cluster, N3, "cart")["unconfirmed"][N1] == [cluster.place(KEYS[0])[0]]


def test_a_record_that_the_disk_lost_is_reported_by_the_sweep(cluster):
    write_all(cluster, b"new")
    for key in cluster.place(KEYS[0])[1], register_key(item(cluster, KEYS[0])):
        cluster.stores[N3]._index.discard(key)
        del cluster.stores[N3]._records[key]
    reported = set()
    for _ in range(4 * ROUND_MS // 20):
        cluster.pass_ms(20)
        reported |= list_lacking(cluster, N3)
    assert (reported, list_lacking(cluster, N3)) == ({*TABLES}, set())
    assert all(has_all(cluster, N3, table, b"new") for table in TABLES)


def test_trees_that_are_never_equal_are_confirmed(cluster):
    """Each comparison finds a write of one hot item that has not reached n3 yet."""
    cluster.partition_network(N3)
    write_all(cluster, b"new")
    cluster.partition_network()
    deliver, context = cluster.receive, None

    def receive(envelope):
        is_write = envelope.to == N3 and envelope.message[0] == REPLICA_PUT
        return not is_write and deliver(envelope)

    cluster.receive = receive
    for _ in range(4 * ROUND_MS // 50):
        cluster.pass_ms(50)
        context = cluster.ask(N1, cluster.put_message(b"hot", b"v", context)).context
        cluster.ask(N1, build_strong_put(cluster, b"hot", b"v"))
    status = cluster.cores[N3].kernel.status()
    assert status["in_sync_age_ms"] < 2 * ROUND_MS
    assert not list_lacking(cluster, N3)
    assert all(describe(cluster, N3, table)["compared_age_ms"] < 2 * ROUND_MS for table in TABLES)
    assert all(has_all(cluster, N3, table, b"new") for table in TABLES)


def test_sweeps_are_dated():
    cluster = MembershipCluster(exchange_interval_ms=ROUND_MS)
    assert [describe(cluster, N1, table)["swept_age_ms"] for table in TABLES] == [None, None]
    cluster.pass_ms(ROUND_MS + 1000)
    assert all(500 < describe(cluster, N1, table)["swept_age_ms"] <= 1000 for table in TABLES)


def test_a_difference_that_repair_leaves_behind_is_reported(cluster, monkeypatch):
    def list_tables(field):
        return {at for at in TABLES for node in cluster.cores if describe(cluster, node, at)[field]}

    cluster.partition_network(N3)
    write_all(cluster, b"new")
    with monkeypatch.context() as broken:
        broken.setattr(RegisterCatchUp, "is_newer", lambda *_: False)
        broken.setattr(Replica, "absorb", lambda *_: False)
        broken.setattr(Replica, "joined", lambda *_, **__: (None, True))
        cluster.partition_network()
        cluster.pass_ms(3 * ROUND_MS)
        assert (list_tables("unequal"), list_tables("diverged")) == ({*TABLES}, set())
        cluster.pass_ms((copies.DIVERGED_INTERVALS + 2) * ROUND_MS)
        assert list_tables("diverged") == {*TABLES}
    cluster.pass_ms(4 * ROUND_MS)
    assert not list_tables("unequal") | list_tables("diverged") | list_tables("unconfirmed")
