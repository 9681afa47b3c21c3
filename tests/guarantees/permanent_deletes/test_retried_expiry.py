"""A write has one value and one expiry, however often it was sent (design/records.md#expiry)."""

import pytest
from clusters.membership_cluster import N1, N2, N3, MembershipCluster

from dynamo.config import builtin
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.errors import Code
from dynamo.messages.batch import ReplicaPuts
from dynamo.messages.kv import PutResponse, failure_of
from dynamo.messages.ttl import FOREVER_MS, TOUCH, Touch
from dynamo.model.hlc import stamp_ms
from dynamo.ports import DISK_FULL
from dynamo.records.codec import decode_record
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import operation_stamp
from dynamo.repair.gc.due_times import find_record_due
from dynamo.replica.replica import Replica
from dynamo_client.transfer.expiries import list_live_values

pytestmark = pytest.mark.slow

TABLES = {table.conflict_rule: table.id for table in builtin(3).tables}
KEY, TTL_MS = b"key", 1000


class Cluster(MembershipCluster):
    """Sends one put with a TTL, any number of times."""

    def __init__(self, rule, nodes=3, *, has_key=False):
        self.table, self.has_key = TABLES[rule], has_key
        self.batches, self.loses_batches = 0, False
        super().__init__(nodes, 16 if nodes < 5 else 32, exchange_interval_ms=200, skew_ms_max=10)
        value = encode_change(Entry(("f",), Kind.SET, b"v")) if rule == "crdt" else b"v"
        self.first = self.put_message(KEY, value)._replace(table=self.table, ttl_ms=TTL_MS, w=1)

    def receive(self, envelope):
        is_batch = isinstance(envelope[2], ReplicaPuts)
        self.batches += is_batch
        return not (is_batch and self.loses_batches) and super().receive(envelope)

    def send_put(self, at):
        put = self.first._replace(id=self.next_id(), retried=True)
        if self.has_key:
            put = put._replace(operation=keyed_operation(self.now(at).wall_ms << 16, b"once"))
        return self.ask(at, put)

    def touch(self, at, ttl_ms):
        return self.ask(
            at, Touch(TOUCH, self.next_id(), 0, 0, self.table, KEY, b"", ttl_ms, 0)
        ).found

    def list_copies(self):
        _, key = self.place(KEY, self.table)
        return [self.stores[node].get(key) for node in (N1, N2, N3)]


@pytest.mark.parametrize("ttl_ms", [FOREVER_MS, 3_600_000], ids=["never", "hour"])
@pytest.mark.parametrize("has_key", [False, True], ids=["packed", "keyed"])
@pytest.mark.parametrize("order", [(N1, N2), (N2, N1)], ids=["retry touched", "first touched"])
@pytest.mark.parametrize("rule", ["siblings", "lww", "crdt"])
def test_a_touch_outlasts_the_other_attempt(rule, order, has_key, ttl_ms):
    cluster = Cluster(rule, has_key=has_key)
    cluster.partition_network(N1)
    for node in order:
        assert isinstance(cluster.send_put(node), PutResponse)
        cluster.pass_ms(50)
    assert cluster.touch(N2, ttl_ms)
    cluster.pass_ms(2 * TTL_MS, 200)
    cluster.partition_network()
    cluster.pass_ms(3000, 100)
    now_ms = cluster.now(N1).wall_ms
    for data in cluster.list_copies():
        exported = list_live_values(decode_record(data), rule, now_ms)
        assert len(exported.payloads) == 1
        assert exported.expiries_ms[0] > now_ms + 3_000_000
        if rule != "crdt":  # otherwise the reaper would keep visiting it
            assert (find_record_due(data) or (0, NEVER))[1] > now_ms


@pytest.mark.parametrize("has_key", [False, True], ids=["packed", "keyed"])
@pytest.mark.parametrize("rule", ["siblings", "lww"])
def test_a_write_is_reaped_only_once_every_owner_has_seen_it(rule, has_key, monkeypatch):
    monkeypatch.setattr(Replica, "repair", lambda *_: False)  # no anti-entropy
    cluster = Cluster(rule, has_key=has_key)
    cluster.partition_network(N1)
    cluster.send_put(N1)
    cluster.pass_ms(2 * TTL_MS, 200)
    cluster.loses_batches = True
    cluster.partition_network()
    cluster.pass_ms(2000, 100)
    assert cluster.list_copies()[1:] == [None, None]
    assert decode_record(cluster.list_copies()[0]).expiries
    cluster.loses_batches = False
    cluster.pass_ms(2000, 100)
    assert [decode_record(data).expiries for data in cluster.list_copies()] == [{}] * 3
    assert isinstance(cluster.send_put(N2), PutResponse)
    assert not cluster.touch(N2, FOREVER_MS)


def send_late_to_a_non_owner(rule, late_ms):
    cluster = Cluster(rule, nodes=5)
    owners = cluster.ring.preference_list(cluster.place(KEY, cluster.table)[0], 3)
    others = [node for node in cluster.cores if node not in owners]
    cluster.partition_network(*others)
    cluster.pass_ms(100)
    cluster.first = cluster.first._replace(operation=cluster.put_message(KEY, b"").operation)
    cluster.pass_ms(late_ms)
    return cluster.send_put(others[0]), stamp_ms(operation_stamp(cluster.first.operation))


def test_a_non_owner_counts_a_ttl_from_the_first_attempt():
    response, sent_ms = send_late_to_a_non_owner("siblings", 500)
    assert response.expires_ms == sent_ms + TTL_MS


@pytest.mark.parametrize("rule", ["lww", "crdt"])
def test_a_non_owner_refuses_a_write_that_is_older_than_its_ttl(rule):
    assert isinstance(send_late_to_a_non_owner(rule, 500)[0], PutResponse)
    response, _ = send_late_to_a_non_owner(rule, TTL_MS + 50)
    assert failure_of(response).code == Code.WRITE_TOO_OLD


def test_an_owner_refuses_the_retry_of_a_change_that_is_older_than_its_ttl():
    cluster = Cluster("crdt")
    cluster.pass_ms(TTL_MS + 50)
    failure = failure_of(cluster.send_put(N1))
    assert (failure.code, failure.unknown) == (Code.WRITE_TOO_OLD, True)


@pytest.mark.parametrize("rule", ["siblings", "crdt"])
def test_no_payload_is_pushed_to_a_full_owner(rule, monkeypatch):
    cluster = Cluster(rule)
    monkeypatch.setattr(cluster.stores[N3], "refusal", lambda: DISK_FULL)
    cluster.send_put(N1)
    cluster.ask(N1, cluster.put_message(KEY, b"sibling"))
    cluster.pass_ms(3000, 100)
    assert cluster.batches <= 2  # the document's delete
    payloads = [value.payload for value in decode_record(cluster.list_copies()[0]).values]
    assert payloads == ([] if rule == "crdt" else [None, b"sibling"])
    monkeypatch.undo()
    cluster.pass_ms(5000, 100)
    assert [decode_record(data).expiries for data in cluster.list_copies()] == [{}] * 3
