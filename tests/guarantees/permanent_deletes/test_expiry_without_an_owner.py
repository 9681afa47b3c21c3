"""Expired values free their space while an owner is away, and no touch is lost.

See design/records.md#deleting-expired-values.
"""

from random import Random

import pytest
from clusters.disk_cluster import OPTIONS
from clusters.membership_cluster import N1, N2, N3, N4, MembershipCluster

from dynamo.config import builtin
from dynamo.crdt.entries import Entry, Kind, Removal, encode_changes
from dynamo.messages.batch import CopyGets
from dynamo.messages.events import Tick
from dynamo.messages.kv import (
    FAILED,
    REPLICA_PUT,
    ReplicaPut,
)
from dynamo.messages.strong import STRONG_PUT, StrongPut
from dynamo.messages.ttl import TOUCH, Touch
from dynamo.records.codec import decode_record
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.handoff.hints import HintStore
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.storage.engine import LogEngine
from dynamo.storage.table.port import MemoryTable
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.cluster.disk import SimulatedFiles
from dynamo.testing.cluster.in_memory import Envelope, address_of
from dynamo_node.api.console.data.items import ItemCopies, ReplicaCopy
from dynamo_node.api.console.views.replicas import compare_replicas

pytestmark = pytest.mark.slow

TABLES = {table.conflict_rule: table.id for table in builtin(3).tables}
RULES = ("siblings", "lww", "crdt")
PLAIN = RULES[:2]
VALUE, KEY, HOUR_MS = b"expiring payload", b"key", 3_600_000


class Cluster(MembershipCluster):
    def __init__(self, nodes=3, **options):
        self.copied, self.loses_puts = 0, False
        timing = {"exchange_interval_ms": 200, "tombstone_age_ms": 100, "skew_ms_max": 10}
        super().__init__(nodes, 16 if nodes < 5 else 32, **timing | options)

    def receive(self, envelope):
        source, to, message = envelope
        self.copied += VALUE.decode() in repr(message)
        if self.loses_puts and isinstance(message, ReplicaPut) and source != to:
            return False
        return super().receive(envelope)

    def write(self, rule, key=KEY, value=VALUE, *, at=N1, ttl_ms=1000, w=0):
        if rule == "crdt":
            value = encode_changes([Entry((value.decode(),), Kind.COUNTER, 1)])
        put = self.put_message(key, value)._replace(table=TABLES[rule], ttl_ms=ttl_ms, w=w)
        if rule == "strong":
            put = StrongPut(STRONG_PUT, *put[1:7], ANY_VERSION, value, put.operation, ttl_ms=ttl_ms)
        response = self.ask(at, put)
        assert response[0] != FAILED, response

    def fill(self, rules=(*RULES, "strong")):
        for rule in rules:
            for number in range(12):
                self.write(rule, b"%d" % number)
        assert self.count(VALUE)

    def run(self, ms, step_ms=50):
        for _ in range(ms // step_ms):
            self.now_ms += step_ms
            for node in list(self.cores):  # in lockstep, two nodes always find each other busy
                self.feed(node, Tick())
                self.settle()

    def count(self, part=b"", nodes=()):
        """Count the records, registers and hints of the running nodes that contain `part`."""
        stores = [self.stores[node] for node in nodes or self.cores]
        return sum(part in data for each in stores for _, data in each.scan(b"", b"\xff" * 7, 9999))

    def fetch(self, rule, at=N1, r=0):
        return self.ask(at, self.get_message(KEY)._replace(table=TABLES[rule], r=r))

    def touch_only_n3(self, rule):
        self.loses_puts = True
        touch = Touch(TOUCH, self.next_id(), 0, 0, TABLES[rule], KEY, b"", HOUR_MS, 1)
        assert self.ask(N3, touch).found
        self.loses_puts = False


@pytest.mark.rotating
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("is_replaced", [False, True], ids=["returns", "replaced"])
def test_a_dead_owner_keeps_no_value_on_the_others(nodes, is_replaced):
    cluster = Cluster(nodes)
    cluster.stop(N3)
    cluster.fill((*PLAIN, "strong"))
    cluster.write("crdt", value=b"document")
    hints = sum(core.kernel.components.hints.count() for core in cluster.cores.values())
    assert bool(hints) == (nodes == 5)
    cluster.run(2000)
    assert cluster.count(VALUE) == 0
    cluster.copied = 0
    if is_replaced:
        cluster.add("n6")
        cluster.admin(N1, "replace", N3, "n6", "", "", 1.0, *address_of("n6"))
    else:
        cluster.start(N3)
    cluster.run(8000)
    assert (cluster.count(), cluster.copied) == (0, 0)


@pytest.mark.rotating
@pytest.mark.parametrize("stalled", ["join", "rebuild", "replacement", "silent owner"])
def test_values_are_freed_during_a_stalled(stalled, monkeypatch):
    cluster = Cluster()
    cluster.fill((*(RULES if stalled in ("join", "rebuild") else PLAIN), "strong"))
    monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
    if stalled == "rebuild":
        cluster.lose_disk(N3)
    elif stalled == "join":
        cluster.add(N4)
        assert cluster.join(N1, N4).verdict == "won"
    elif stalled == "replacement":
        cluster.stop(N3)
        assert cluster.admin(N1, "replace", N3, N4, "", "", 1.0, *address_of(N4)).verdict == "won"
    else:
        cluster.hold(N3)
    cluster.run(8000 if stalled == "silent owner" else 3000)
    assert cluster.count(VALUE, (N1, N2)) == 0


@pytest.mark.parametrize("is_dead", [False, True])
def test_only_the_replacement_of_a_dead_owner_uses_its_headroom(is_dead, monkeypatch):
    cluster = Cluster()
    cluster.fill()
    cluster.add(N4)
    monkeypatch.setattr(cluster.stores[N4], "copy_room_bytes", lambda: 0)
    if is_dead:
        cluster.stop(N3)
    cluster.admin(N1, "replace", N3, N4, "", "", 1.0, *address_of(N4))
    cluster.run(8000)
    assert (cluster.cores[N1].kernel.state.rings.target is None) == is_dead


def test_a_former_owner_frees_values_that_it_cannot_hand_off():
    cluster = Cluster()
    for number in range(30):
        cluster.write("lww", b"%d" % number, ttl_ms=12_000)
    cluster.stop(N3)
    cluster.add(N4)
    cluster.join(N1, N4)
    cluster.run(11_000, 100)
    assert cluster.cores[N1].kernel.state.rings.target is None
    assert cluster.count(VALUE, (N1, N2)) > 2 * 30 - cluster.count(VALUE, (N4,))
    cluster.run(2000)
    assert cluster.count(VALUE) == 0


def test_a_rebuild_copies_no_value_that_awaits_the_reaper():
    cluster = Cluster(exchange_interval_ms=HOUR_MS)
    cluster.fill(("siblings", "lww"))
    cluster.run(1200)
    cluster.copied = 0
    cluster.lose_disk(N3)
    cluster.run(2000)
    assert (cluster.count(nodes=(N3,)), cluster.count(VALUE), cluster.copied) == (24, 48, 0)


@pytest.mark.parametrize("rule", PLAIN)
def test_a_value_is_stripped_only_once_it_has_expired_on_every_clock(rule):
    cluster = Cluster(skew_ms_max=1000)
    cluster.stop(N3)
    cluster.write(rule)
    _, key = cluster.place(KEY, TABLES[rule])
    rows = [(key, cluster.stores[N1].get(key))]
    (expiry_ms,) = decode_record(rows[0][1]).expiries.values()
    strip_page = cluster.cores[N1].kernel.components.collection.stripper.strip_page
    cluster.run(expiry_ms + 950 - cluster.now(N1).wall_ms)
    assert (cluster.count(VALUE), strip_page(rows)) == (2, rows)
    cluster.run(500)
    assert (cluster.count(VALUE), VALUE in strip_page(rows)[0][1]) == (0, False)


def test_a_live_sibling_of_a_stripped_value_keeps_its_payload():
    cluster = Cluster()
    cluster.stop(N3)
    cluster.write("siblings")
    cluster.write("siblings", value=b"live", ttl_ms=HOUR_MS)
    cluster.run(1500)
    assert (cluster.count(VALUE), cluster.fetch("siblings").payloads) == (0, (b"live",))


def test_a_long_exchange_interval_does_not_stop_expiry():
    cluster = Cluster(exchange_interval_ms=24 * HOUR_MS)
    cluster.fill()
    cluster.run(100_000, 1000)
    assert cluster.count(VALUE) == 0


def test_hints_are_found_again_after_the_index_is_lost():
    cluster = Cluster(5)
    cluster.stop(N3)
    cluster.fill(PLAIN)
    for store in cluster.stores.values():
        store.due_index.rebuild()
    for node in list(cluster.cores):
        cluster.stop(node)
        cluster.start(node)
    cluster.run(2000)
    assert cluster.count(VALUE) == 0


@pytest.mark.parametrize("rule", PLAIN)
def test_a_touch_on_the_absent_owner_alone_restores_the_value(rule):
    cluster = Cluster()
    cluster.write(rule, ttl_ms=3000)
    partition, _ = cluster.place(KEY, TABLES[rule])
    for node in cluster.cores:  # as after a GC round, which makes unknown copies look stale
        vectors = cluster.cores[node].kernel.components.repair.stable_vectors
        writer = cluster.cores[N1].kernel.state.identity
        vectors.take((partition, 3), {writer.actor: writer.issued(partition)})
    cluster.touch_only_n3(rule)
    cluster.stop(N3)
    cluster.run(4000)
    assert (cluster.count(VALUE), cluster.fetch(rule).payloads) == (0, ())
    cluster.start(N3)
    cluster.run(3000)
    assert (cluster.count(VALUE), len(cluster.fetch(rule).payloads)) == (3, 1)


@pytest.mark.parametrize("rule", RULES)
def test_only_an_lww_delete_removes_a_touched_value_that_its_read_hid(rule):
    cluster = Cluster()
    cluster.write(rule)
    cluster.touch_only_n3(rule)
    cluster.stop(N3)
    cluster.run(1500)
    delete = cluster.put_message(KEY, None, cluster.fetch(rule).context)
    assert cluster.ask(N1, delete._replace(table=TABLES[rule])).kind != FAILED
    cluster.start(N3)
    cluster.run(3000)
    assert cluster.count(VALUE) == (0 if rule == "lww" else 3)


@pytest.mark.parametrize("event", ["outage", "join"])
def test_a_removal_succeeds_after_the_document_has_expired(event, monkeypatch):
    cluster = Cluster()
    cluster.write("crdt")
    context, removal = cluster.fetch("crdt").context, encode_changes([Removal((VALUE.decode(),))])
    if event == "outage":
        cluster.touch_only_n3("crdt")
        cluster.stop(N3)
    else:
        monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
        cluster.add(N4)
        cluster.join(N1, N4)
    cluster.run(2000)
    put = cluster.put_message(KEY, removal, context)._replace(table=TABLES["crdt"])
    assert cluster.ask(N1, put).kind != FAILED
    if event == "outage":
        cluster.start(N3)
    cluster.run(3000)
    assert cluster.count(VALUE) == 0


@pytest.mark.rotating
@pytest.mark.parametrize("writer", ["owner", "fallback", "fallback with a slow handoff"])
def test_a_change_extends_entries_that_its_coordinator_never_had(writer, monkeypatch):
    cluster = Cluster(5)
    partition, _ = cluster.place(KEY, TABLES["crdt"])
    owners = cluster.ring.preference_list(partition, 3)
    side = owners[2:] if writer == "owner" else [n for n in cluster.cores if n not in owners]
    cluster.partition_network(*side)
    cluster.run(200)
    cluster.write("crdt", at=owners[0])
    cluster.write("crdt", value=b"second", at=side[0], ttl_ms=HOUR_MS, w=len(side))
    with monkeypatch.context() as patch:
        if "slow" in writer:
            patch.setattr(HintStore, "page", lambda *_: [])
            cluster.partition_network()
        cluster.run(3000)
        assert cluster.count(b"second", owners[:2]) == 0
    cluster.partition_network()
    cluster.run(4000)
    assert cluster.count(VALUE, owners) == cluster.count(b"second", owners) == 3
    assert len(cluster.fetch("crdt").payloads) == 2


def test_a_change_that_moves_from_a_hint_to_an_owner_during_the_check_is_found(monkeypatch):
    cluster, receive, delayed = Cluster(5), Cluster.receive, []
    partition, key = cluster.place(KEY, TABLES["crdt"])
    owners = cluster.ring.preference_list(partition, 3)
    fallback = next(node for node in cluster.cores if node not in owners)
    cluster.partition_network(fallback)
    cluster.run(200)
    cluster.write("crdt", at=owners[0])
    cluster.write("crdt", value=b"second", at=fallback, ttl_ms=HOUR_MS, w=1)

    def delay(self, envelope):
        if isinstance(envelope.message, CopyGets) and envelope.to == fallback:
            delayed.append(envelope)
            return False
        return receive(self, envelope)

    with monkeypatch.context() as patch:
        patch.setattr(HintStore, "page", lambda *_: [])
        patch.setattr(Cluster, "receive", delay)
        cluster.partition_network()
        cluster.run(1500)
    hints = cluster.cores[fallback].kernel.components.hints
    (hint,) = hints.page(owners[0], b"")
    put = ReplicaPut(REPLICA_PUT, cluster.next_id(), key, hint.record, b"")
    cluster.receive(Envelope(fallback, owners[1], put))
    hints._remove(hint)
    cluster.receive(delayed[0])
    cluster.settle()
    assert cluster.count(VALUE) == 3


def test_the_console_shows_a_stripped_replica_as_current():
    cluster = Cluster()
    cluster.write("lww")
    partition, key = cluster.place(KEY, TABLES["lww"])
    whole, state = cluster.stores[N3].get(key), cluster.cores[N1].kernel.state
    cluster.stop(N3)
    cluster.run(1500)
    copies = ReplicaCopy(N1, True, cluster.stores[N1].get(key)), ReplicaCopy(N3, True, whole)
    item = ItemCopies(partition, (N1, N3), state.window, copies)
    (expiry_ms,) = decode_record(whole).expiries.values()
    view = compare_replicas(item, state.tables[TABLES["lww"]], expiry_ms)
    assert [replica.state for replica in view.replicas] == ["current"] * 2


def test_a_sloppy_change_on_one_owner_extends_the_whole_document():
    cluster = Cluster(5)
    partition, _ = cluster.place(KEY, TABLES["crdt"])
    owner, *others = cluster.ring.preference_list(partition, 3)
    cluster.write("crdt")
    cluster.partition_network(*others)
    cluster.write("crdt", value=b"second", at=owner, ttl_ms=HOUR_MS)
    cluster.stop(owner)
    cluster.run(1500)
    cluster.partition_network()
    cluster.run(2000)
    assert cluster.count(VALUE, others) == cluster.count(b"second", others) == 2


def test_an_isolated_owner_keeps_an_entry_that_a_quorum_has_extended():
    cluster = Cluster()
    cluster.partition_network(N3)
    cluster.write("crdt")
    cluster.partition_network(N1)
    cluster.write("crdt", value=b"second", at=N3, ttl_ms=HOUR_MS)
    cluster.stop(N2)
    cluster.run(1500)
    cluster.partition_network()
    cluster.run(1000)
    assert len(cluster.fetch("crdt").payloads) == 2


def test_stripped_values_do_not_count_towards_an_item_s_limits():
    cluster, rule = Cluster(), "siblings"
    cluster.stop(N3)
    limit = cluster.config.limits.siblings_max
    for number in range(limit):
        cluster.write(rule, value=VALUE + b"%d" % number)
    cluster.run(1500)
    cluster.write(rule, value=b"new", ttl_ms=HOUR_MS)
    assert len(cluster.fetch(rule).payloads) == 1
    cluster.start(N3)
    cluster.run(3000)
    _, key = cluster.place(KEY, TABLES[rule])
    assert [len(decode_record(each.get(key)).values) for each in cluster.stores.values()] == [1] * 3


@pytest.mark.parametrize("seed", range(8))
def test_a_seen_vector_and_its_records_survive_a_power_loss_with_interval_durability(seed):
    disk = SimulatedFiles(), MemoryTable(), OPTIONS._replace(durability="interval")
    engine, name = LogEngine(*disk), (0, 3)
    engine.open()
    engine.put(b"tombstone", b"record", None)
    StableVectors(engine, "n1/a", {1: 3}, [name], [name]).take(name, {"n1/a": 7})
    engine.take_group().run()
    disk[0].power_loss(Random(seed))
    engine = LogEngine(*disk)
    engine.open()
    assert engine.get(b"tombstone") == b"record"
    assert StableVectors(engine, "n1/a", {1: 3}, [name], [name]).durable(name) == {"n1/a": 7}
