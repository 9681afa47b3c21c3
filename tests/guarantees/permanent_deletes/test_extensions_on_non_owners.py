"""The reaper finds a later expiry that only a former owner or a hint has.

See design/records.md#deleting-expired-values.
"""

from itertools import pairwise

import pytest
from clusters.membership_cluster import N1, MembershipCluster

from dynamo.config import builtin
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.messages.batch import CopyGets, ReplicaPuts
from dynamo.messages.kv import PutResponse, ReplicaPut
from dynamo.messages.ttl import FOREVER_MS, TOUCH, Touch
from dynamo.records.codec import decode_record
from dynamo.records.idempotency import keyed_operation
from dynamo.repair.handoff.former_owner import FormerOwnerHandoff
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.replica.replica import Replica

pytestmark = pytest.mark.slow

TABLES = {table.conflict_rule: table.id for table in builtin(3).tables}
KEY, TTL_MS = b"key", 20_000


class Cluster(MembershipCluster):
    """Four nodes, and one put with a TTL that can be sent any number of times."""

    def __init__(self, rule, *, has_key=False):
        self.table, self.has_key = TABLES[rule], has_key
        self.delays, self.delayed = (), []
        super().__init__(4, exchange_interval_ms=500, skew_ms_max=10)
        self.pass_ms(100)
        self.request = self.put_message(KEY, b"v")._replace(table=self.table, ttl_ms=TTL_MS, w=1)
        self.partition, self.item = self.place(KEY, self.table)
        (self.fallback,) = {*self.cores} - {*self.list_owners()}

    def receive(self, envelope):
        if isinstance(envelope.message, self.delays) and envelope.source != envelope.to:
            self.delayed.append(envelope)
            return False
        return super().receive(envelope)

    def list_owners(self):
        return self.cores[N1].topology.ring.preference_list(self.partition, 3)

    def send_put(self, at, **fields):
        """Return the attempt's expiry."""
        put = self.request._replace(id=self.next_id(), retried=True, **fields)
        if self.has_key:
            put = put._replace(operation=keyed_operation(self.now(at).wall_ms << 16, b"once"))
        response = self.ask(at, put)
        assert isinstance(response, PutResponse), response
        return response.expires_ms

    def touch(self, at, w=0):
        touch = Touch(TOUCH, self.next_id(), 0, 0, self.table, KEY, b"", FOREVER_MS, w)
        return self.ask(at, touch).found

    def retire(self, owner):
        """Move an owner's partitions while it is cut off, so that none is copied from it."""
        self.partition_network(owner)
        assert self.admin(self.fallback, "weight", owner, 0).verdict == "won"
        self.pass_ms(12_000, 500)
        self.partition_network()
        self.pass_ms(1000, 250)
        assert {*self.epochs().values()} == {3}
        assert owner not in self.list_owners()

    def pass_expiry(self, expiry_ms):
        """Give every owner's reaper its turn, and delay the deletes."""
        self.delays, self.delayed = ReplicaPuts, []
        self.pass_ms(expiry_ms - self.now(N1).wall_ms, 2000)
        self.pass_ms(2000, 250)

    def touch_before_the_deletes_arrive(self):
        first, second, _ = self.list_owners()
        self.pass_ms(2000, 250)
        self.partition_network(first)
        assert self.touch(second)
        self.partition_network()
        self.delays, self.wires = (), self.delayed
        self.settle()

    def read_everywhere(self):
        get = self.get_message(KEY)._replace(table=self.table, r=3)
        return self.ask(self.list_owners()[0], get).payloads

    def list_records(self):
        return [decode_record(self.stores[node].get(self.item)) for node in self.list_owners()]


@pytest.fixture(params=["siblings", "lww"])
def rule(request):
    return request.param


@pytest.fixture(autouse=True)
def no_anti_entropy(monkeypatch):
    monkeypatch.setattr(Replica, "repair", lambda *_: False)


@pytest.mark.parametrize("has_key", [False, True], ids=["packed", "keyed"])
def test_a_touch_of_a_former_owner_s_retry_is_kept(rule, has_key, monkeypatch):
    cluster = Cluster(rule, has_key=has_key)
    first, _, former = cluster.list_owners()
    cluster.partition_network(former)
    expiry_ms = cluster.send_put(first)
    cluster.pass_ms(6000, 2000)
    assert cluster.send_put(former) == expiry_ms + 6000
    with monkeypatch.context() as patch:
        patch.setattr(FormerOwnerHandoff, "_send", lambda *_: ())
        cluster.retire(former)
        cluster.pass_expiry(expiry_ms)
    cluster.touch_before_the_deletes_arrive()
    assert cluster.read_everywhere() == (b"v",)


@pytest.mark.parametrize("has_key", [False, True], ids=["packed", "keyed"])
def test_a_touch_of_a_hinted_retry_is_kept(rule, has_key, monkeypatch):
    cluster = Cluster(rule, has_key=has_key)
    first, _, last = cluster.list_owners()
    cluster.partition_network(last, cluster.fallback)
    expiry_ms = cluster.send_put(first)
    cluster.pass_ms(6000, 2000)
    assert cluster.send_put(last, w=2) == expiry_ms + 6000
    with monkeypatch.context() as patch:
        patch.setattr(HintStore, "page", lambda *_: [])
        cluster.lose_disk(last)
        cluster.partition_network()
        cluster.pass_ms(2000, 250)
        cluster.pass_expiry(expiry_ms)
    cluster.touch_before_the_deletes_arrive()
    assert cluster.read_everywhere() == (b"v",)


def test_a_touch_that_only_a_former_owner_has_is_kept(rule, monkeypatch):
    cluster = Cluster(rule)
    first, _, former = cluster.list_owners()
    expiry_ms = cluster.send_put(first)
    cluster.delays = ReplicaPut
    assert cluster.touch(former, w=1)
    cluster.delays = ()
    with monkeypatch.context() as patch:
        patch.setattr(FormerOwnerHandoff, "_send", lambda *_: ())
        cluster.retire(former)
        cluster.pass_expiry(expiry_ms)
    cluster.pass_ms(2000, 250)
    assert cluster.read_everywhere() == (b"v",)


@pytest.mark.parametrize("absence", ["down", "silent", "refusing"])
def test_a_value_is_stripped_until_a_non_owner_responds(rule, absence, monkeypatch):
    cluster = Cluster(rule)
    cluster.send_put(cluster.list_owners()[0], ttl_ms=1000)
    with monkeypatch.context() as patch:
        if absence == "down":
            cluster.partition_network(cluster.fallback)
        elif absence == "silent":
            cluster.hold(cluster.fallback)
        else:
            hints = cluster.cores[cluster.fallback].kernel.components.hints
            patch.setattr(hints, "everything", lambda _: (None, "corrupt"))
        cluster.pass_ms(5000, 250)
        assert [[v.payload for v in each.values] for each in cluster.list_records()] == [[None]] * 3
        assert all(each.expiries for each in cluster.list_records())
    cluster.held.clear()
    cluster.partition_network()
    cluster.pass_ms(4000, 250)
    assert not any(each.expiries for each in cluster.list_records())


def test_a_holder_that_refuses_is_asked_again_only_after_a_pause(monkeypatch):
    cluster = Cluster("siblings")
    cluster.send_put(cluster.list_owners()[0], ttl_ms=1000)
    reapers, asked_ms, receive = cluster.list_owners(), [], cluster.receive
    hints = cluster.cores[cluster.fallback].kernel.components.hints
    monkeypatch.setattr(hints, "everything", lambda _: (None, "corrupt"))

    def note_read(envelope):
        if isinstance(envelope.message, CopyGets) and envelope[:2] == (
            reapers[0],
            cluster.fallback,
        ):
            asked_ms.append(cluster.now_ms)
        return receive(envelope)

    cluster.pass_ms(3000, 50)  # Until the value is stripped, two jobs may ask.
    monkeypatch.setattr(cluster, "receive", note_read)
    cluster.pass_ms(3000, 50)
    assert len(asked_ms) > 1
    assert min(later - earlier for earlier, later in pairwise(asked_ms)) >= 500


def test_a_change_that_moves_between_owners_during_the_check_is_found(monkeypatch):
    """During the ring change every member is an owner, and one of them still has a hint."""
    cluster = Cluster("crdt")
    (first, _, last), holder = cluster.list_owners(), cluster.fallback
    old, new = (encode_change(Entry((name,), Kind.SET, b"v")) for name in ("old", "new"))
    cluster.partition_network(holder)
    cluster.send_put(first, payload=old, ttl_ms=3000)
    cluster.send_put(holder, payload=new, operation=cluster.put_message(KEY, new).operation)
    monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
    receive = cluster.receive

    def delay_holder_s_read(envelope):
        if isinstance(envelope.message, CopyGets) and envelope.to == holder:
            cluster.delayed.append(envelope)
            return False
        return receive(envelope)

    with monkeypatch.context() as reads:
        reads.setattr(cluster, "receive", delay_holder_s_read)
        with monkeypatch.context() as handoff:
            handoff.setattr(HintStore, "page", lambda *_: [])
            cluster.partition_network()
            assert cluster.admin(first, "weight", last, 0).verdict == "won"
            cluster.pass_ms(4500, 250)
        assert {first, last} < {envelope.source for envelope in cluster.delayed}
        hints = cluster.cores[holder].kernel.components.hints
        assert hints.count() == 1
        cluster.pass_ms(500, 250)
        assert hints.count() == 0
    cluster.wires = cluster.delayed
    cluster.settle()
    assert len(cluster.read_everywhere()) == 2


@pytest.mark.parametrize("has_key", [False, True], ids=["packed", "keyed"])
@pytest.mark.parametrize("owner", ["new", "rebuilding"])
def test_a_retry_after_the_check_gets_no_later_expiry(rule, owner, has_key, monkeypatch):
    """An owner without the record forwards the retry. Its own attempt could be touched."""
    cluster = Cluster(rule, has_key=has_key)
    first, second, last = cluster.list_owners()
    expiry_ms = cluster.send_put(first, ttl_ms=1000)
    cluster.delays = ReplicaPuts
    cluster.pass_ms(1250, 250)
    assert [bool(each.expiries) for each in cluster.list_records()] == [False, True, True]
    monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
    if owner == "new":
        assert cluster.admin(first, "weight", last, 0).verdict == "won"
        coordinator = cluster.fallback
    else:
        cluster.lose_disk(last)
        coordinator = last
    cluster.partition_network(first)
    cluster.pass_ms(100)
    assert cluster.stores[coordinator].get(cluster.item) is None
    assert cluster.send_put(coordinator) == expiry_ms
    assert {*decode_record(cluster.stores[second].get(cluster.item)).expiries.values()} == {
        expiry_ms
    }
