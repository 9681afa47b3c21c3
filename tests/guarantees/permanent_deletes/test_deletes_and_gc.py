"""P6: deletes are permanent; a tombstone is collected once no older value can reappear."""

from dataclasses import replace

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster, done
from clusters.gc_cluster import DAY_MS, HOUR_MS, KEYS, NODES, new_cluster, raw, removed

from dynamo.errors import Code
from dynamo.merkle.forest import Forest
from dynamo.merkle.tree import leaf_of
from dynamo.messages.events import PeerDown, PeerUp
from dynamo.messages.kv import REPLICA_PUT, Failed, ReplicaPut
from dynamo.model.keys import partition_bounds
from dynamo.model.types import NodeId, TableId
from dynamo.records.codec import encode_record
from dynamo.records.record import Record
from dynamo.repair.anti_entropy.sweep import Sweep
from dynamo.repair.passes.records import RecordPasses
from dynamo.repair.recovery.boot import ROLLED_BACK


@pytest.fixture
def without_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave a wiped owner without a seen vector, as after a copy from nodes of protocol 12."""
    monkeypatch.setattr("dynamo.repair.gc.stable_vectors.StableVectors.adopt", lambda *_: None)
    monkeypatch.setattr("dynamo.repair.gc.stable_vectors.RENEWAL_ROUNDS", 0)


def write_and_delete(
    cluster: DiskCluster, keys: list[bytes], table: TableId = CART
) -> list[Record]:
    """Write and delete the keys; return n3's records from before the delete."""
    contexts = [done(cluster.put("n1", key, b"old", table=table)) for key in keys]
    before = [cluster.record("n3", key, table) for key in keys]
    for key, context in zip(keys, contexts, strict=True):
        done(cluster.put("n2", key, None, context, table=table))
    return before


def neighbour(cluster: DiskCluster, key: bytes) -> bytes:
    """Return another key in the same partition."""
    partition, _ = cluster.place(key)
    numbered = (b"other-%d" % number for number in range(1000))
    return next(other for other in numbered if cluster.place(other)[0] == partition)


def deliver(cluster: DiskCluster, to: str, key: bytes, record: Record) -> None:
    """Deliver a long-delayed replication message."""
    message = ReplicaPut(REPLICA_PUT, 8, cluster.place(key)[1], encode_record(record), b"")
    cluster.feed_message(to, message, NodeId("n1" if to != "n1" else "n2"))
    cluster.settle()


@pytest.mark.slow
@pytest.mark.parametrize("table", [CART, SESSION])
def test_tombstone_is_collected_after_its_minimum_age(table: TableId) -> None:
    cluster = new_cluster()
    write_and_delete(cluster, KEYS, table)
    cluster.pass_ms(DAY_MS - HOUR_MS)
    assert not any(removed(cluster, key, table) for key in KEYS)
    cluster.pass_ms(2 * HOUR_MS)
    assert all(removed(cluster, key, table) for key in KEYS)
    assert all(cluster.values("n1", key, table=table) == [] for key in KEYS)
    assert cluster.machines[NodeId("n1")].metrics.tombstones_removed >= len(KEYS)
    assert cluster.kernel("n1").status()["tombstones_waiting"] == 0


@pytest.mark.slow
def test_long_outage_does_not_resurrect_values() -> None:
    cluster = new_cluster()
    contexts = [done(cluster.put("n1", key, b"old")) for key in KEYS]
    cluster.crash("n3")
    for key, context in zip(KEYS, contexts, strict=True):
        done(cluster.put("n2", key, None, context))
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    assert all(raw(cluster, "n1", key) is not None for key in KEYS), "n3 lacks the tombstones"
    assert cluster.kernel("n1").status()["tombstones_waiting"] == len(KEYS)
    cluster.start("n3")
    assert all(cluster.values("n3", key) == [] for key in KEYS)
    cluster.pass_ms(HOUR_MS)
    assert all(cluster.values(at, key, 1) == [] for key in KEYS for at in NODES)
    cluster.pass_ms(4 * HOUR_MS)
    assert all(removed(cluster, key) for key in KEYS)


@pytest.mark.slow
def test_late_write_is_dropped_after_gc() -> None:
    cluster = new_cluster()
    before = write_and_delete(cluster, KEYS[:3])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    for key, record in zip(KEYS[:3], before, strict=True):
        for to in NODES:
            deliver(cluster, to, key, record)
    assert all(removed(cluster, key) for key in KEYS[:3])


@pytest.mark.slow
def test_late_write_is_dropped_after_the_key_is_recreated() -> None:
    """The new record's history does not cover the late write."""
    cluster = new_cluster()
    (before,) = write_and_delete(cluster, KEYS[:1])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    done(cluster.put("n3", KEYS[0], b"new"))
    for to in NODES:
        deliver(cluster, to, KEYS[0], before)
    assert cluster.values("n2", KEYS[0]) == [b"new"]
    assert [len(cluster.record(at, KEYS[0]).values) for at in NODES] == [1, 1, 1]


@pytest.mark.slow
def test_stale_sibling_is_stripped_from_a_new_record() -> None:
    cluster = new_cluster()
    (before,) = write_and_delete(cluster, KEYS[:1])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    done(cluster.put("n1", KEYS[0], b"new"))
    new = cluster.record("n1", KEYS[0])
    both = Record(
        new.history.union(before.history),
        0,
        {},
        tuple(sorted((*new.values, *before.values))),
    )
    cluster.lose_disk("n2")
    cluster.start("n2")
    cluster.pass_ms(HOUR_MS)
    deliver(cluster, "n3", KEYS[0], both)
    cluster.pass_ms(HOUR_MS)
    assert [cluster.values(at, KEYS[0], 1) for at in NODES] == [[b"new"]] * 3


@pytest.mark.slow
def test_outcome_is_unknown_and_retries_fail_after_gc() -> None:
    cluster = new_cluster()
    operation = cluster.operation()
    context = done(cluster.put("n1", KEYS[0], b"old", None, operation))
    done(cluster.put("n1", KEYS[0], None, context))
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    assert removed(cluster, KEYS[0])
    for at in NODES:
        assert cluster.outcome(at, KEYS[0], operation) == "unknown"
        answer = cluster.put(at, KEYS[0], b"old", None, operation)
        assert isinstance(answer, Failed)
        assert answer.code == Code.WRITE_TOO_OLD
    done(cluster.put("n1", KEYS[0], b"new"))
    assert cluster.outcome("n2", KEYS[0], operation) == "unknown"
    assert cluster.values("n3", KEYS[0]) == [b"new"]


@pytest.mark.slow
def test_rebuilt_node_takes_part_in_gc() -> None:
    """Tombstones copied during the rebuild are collected too."""
    cluster = new_cluster()
    write_and_delete(cluster, KEYS)
    cluster.lose_disk("n2")
    cluster.pass_ms(DAY_MS)
    cluster.start("n2")
    cluster.pass_ms(4 * HOUR_MS)
    assert cluster.kernel("n2").status()["partitions_missing"] == 0
    assert all(removed(cluster, key) for key in KEYS)


@pytest.mark.slow
def test_last_copy_of_a_tombstone_is_collected() -> None:
    """The replica copied it just before the others collected it."""
    cluster = new_cluster()
    write_and_delete(cluster, KEYS[:1])
    tombstone = cluster.record("n1", KEYS[0])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    assert removed(cluster, KEYS[0])
    cluster.lose_disk("n2")
    cluster.start("n2")
    deliver(cluster, "n2", KEYS[0], tombstone)
    assert raw(cluster, "n2", KEYS[0]) is not None
    cluster.pass_ms(2 * HOUR_MS)
    assert removed(cluster, KEYS[0])


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("alone", [True, False])
@pytest.mark.usefixtures("without_renewals")
def test_two_owners_do_not_exchange_a_tombstone_forever(alone: bool) -> None:
    """Only one of them reaches the owner that collected it; the other keeps sending it back."""
    cluster = new_cluster()
    if not alone:
        done(cluster.put("n1", neighbour(cluster, KEYS[0]), b"value"))
    tombstone = collect_then_wipe_two_disks(cluster, HOUR_MS)
    cluster.feed(NodeId("n1"), PeerDown(NodeId("n3"), "cut"))
    cluster.feed(NodeId("n3"), PeerDown(NodeId("n1"), "cut"))
    reinsert_tombstone(cluster, tombstone)
    cluster.pass_ms(2 * HOUR_MS)
    assert removed(cluster, KEYS[0])


@pytest.mark.slow
@pytest.mark.usefixtures("without_renewals")
def test_anti_entropy_does_not_recirculate_a_collected_tombstone() -> None:
    """One owner's link to n1 is silent, so it can resend the tombstone before each GC round."""
    cluster = new_cluster()
    tombstone = collect_then_wipe_two_disks(cluster, HOUR_MS / 12)
    cluster.hold("n1", "n3")
    cluster.hold("n3", "n1")
    reinsert_tombstone(cluster, tombstone)
    cluster.pass_ms(HOUR_MS / 2)
    assert removed(cluster, KEYS[0])


def collect_then_wipe_two_disks(cluster: DiskCluster, apart_ms: float) -> Record:
    """Collect a tombstone everywhere, wipe n2 and n3 in turn, and return the tombstone."""
    write_and_delete(cluster, KEYS[:1])
    tombstone = cluster.record("n1", KEYS[0])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    assert removed(cluster, KEYS[0])
    for at in ("n2", "n3"):
        cluster.lose_disk(at)
        cluster.start(at)
        cluster.pass_ms(apart_ms)
    return tombstone


def reinsert_tombstone(cluster: DiskCluster, tombstone: Record) -> None:
    for at in ("n2", "n3"):
        deliver(cluster, at, KEYS[0], tombstone)
        assert raw(cluster, at, KEYS[0]) is not None


@pytest.mark.slow
def test_crashed_node_must_sync_before_its_dots_become_stable() -> None:
    """A peer may hold a write that the node lost, and that write is not stale."""
    cluster = new_cluster()
    other = neighbour(cluster, KEYS[0])
    write_and_delete(cluster, KEYS[:1])
    cluster.machines[NodeId("n1")].disk_stopped = True
    cluster.hold("n1", "n3")
    done(cluster.put("n1", other, b"kept by n2 alone", w=1))
    cluster.crash("n1")
    cluster.held.clear()
    cluster.start("n1")
    cut(cluster, "n2")
    cluster.pass_ms(2 * DAY_MS)
    for peer in ("n1", "n3"):
        cluster.feed(NodeId("n2"), PeerUp(NodeId(peer)))
        cluster.feed(NodeId(peer), PeerUp(NodeId("n2")))
    cluster.pass_ms(2 * HOUR_MS)
    assert [cluster.values(at, other, 1) for at in NODES] == [[b"kept by n2 alone"]] * 3
    assert removed(cluster, KEYS[0])


def cut(cluster: DiskCluster, node: str) -> None:
    for peer in NODES:
        if peer != node:
            cluster.feed(NodeId(node), PeerDown(NodeId(peer), "cut"))
            cluster.feed(NodeId(peer), PeerDown(NodeId(node), "cut"))
    cluster.wires = [wire for wire in cluster.wires if node not in wire[:2]]


@pytest.mark.slow
def test_stable_version_vector_survives_a_restart() -> None:
    cluster = new_cluster()
    (before,) = write_and_delete(cluster, KEYS[:1])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    for at in NODES:
        cluster.crash(at)
        cluster.start(at)
        deliver(cluster, at, KEYS[0], before)
    assert removed(cluster, KEYS[0])


@pytest.mark.slow
def test_gc_messages_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("repair.gc.tombstones", "messages.anti_entropy"):  # the sender and the check
        monkeypatch.setattr(f"dynamo.{module}.CLAIMS_AT_ONCE_MAX", 2)
    cluster = new_cluster()
    write_and_delete(cluster, KEYS)
    cluster.pass_ms(DAY_MS + HOUR_MS)
    assert all(removed(cluster, key) for key in KEYS)


@pytest.mark.slow
def test_corruption_resets_the_stable_version_vector() -> None:
    """Otherwise the repair from another owner would be dropped as stale."""
    cluster = new_cluster()
    other = neighbour(cluster, KEYS[0])
    context = done(cluster.put("n1", other, b"value"))
    write_and_delete(cluster, KEYS[:1])
    cluster.pass_ms(DAY_MS + 2 * HOUR_MS)
    assert removed(cluster, KEYS[0])
    machine = cluster.machines[NodeId("n2")]
    assert machine.engine is not None
    checkpoint = machine.engine.begin_checkpoint()
    assert checkpoint is not None
    for step in checkpoint.slices():
        step()
    machine.engine.checkpointed(checkpoint)
    key = cluster.place(other)[1]
    data = bytearray(machine.table.values[key])
    data[-1] ^= 1
    machine.table.values[key] = bytes(data)
    cluster.crash("n2")
    cluster.start("n2")
    cluster.pass_ms(HOUR_MS)
    assert [cluster.values(at, other, 1) for at in NODES] == [[b"value"]] * 3
    done(cluster.put("n3", other, b"next", context))
    assert [cluster.values(at, other, 1) for at in NODES] == [[b"next"]] * 3


def new_unreplicated_cluster(nodes: int) -> DiskCluster:
    config = new_cluster(nodes).config
    tables = tuple(replace(table, n=1, r=1, w=1) for table in config.tables[:2])
    return DiskCluster(nodes, replace(config, tables=tables))


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("table", [CART, SESSION])
def test_a_sole_owner_collects_tombstones(nodes: int, table: TableId) -> None:
    cluster = new_unreplicated_cluster(nodes)
    (owner,) = cluster.ring.preference_list(cluster.place(KEYS[0], table)[0], 1)
    context = done(cluster.put(owner, KEYS[0], b"old", table=table))
    done(cluster.put(owner, KEYS[0], None, context, table=table))
    cluster.pass_ms(DAY_MS - HOUR_MS)
    assert raw(cluster, owner, KEYS[0], table) is not None
    cluster.pass_ms(2 * HOUR_MS)
    assert raw(cluster, owner, KEYS[0], table) is None
    done(cluster.put(owner, KEYS[0], b"new", table=table))
    assert cluster.values(owner, KEYS[0], table=table) == [b"new"]


@pytest.mark.slow
def test_a_sole_owner_keeps_a_tombstone_while_a_hint_may_hold_the_value() -> None:
    cluster, key = new_unreplicated_cluster(3), KEYS[0]
    (owner,) = cluster.ring.preference_list(cluster.place(key, SESSION)[0], 1)
    holder = min({*NODES} - {owner})
    cluster.stop(owner)
    cluster.pass_ms(5000)
    done(cluster.put(holder, key, b"hinted", table=SESSION))
    cluster.stop(holder)
    cluster.start(owner)
    done(cluster.put(owner, key, b"old", table=SESSION))
    done(cluster.put(owner, key, None, table=SESSION))
    cluster.pass_ms(DAY_MS + HOUR_MS)
    assert raw(cluster, owner, key, SESSION) is not None
    cluster.start(holder)
    cluster.pass_ms(HOUR_MS)
    assert raw(cluster, owner, key, SESSION) is None
    assert cluster.values(owner, key, table=SESSION) == []


def lose_silently(loser: str) -> DiskCluster:
    """Return a cluster in which a stopped node lacks KEYS[0], although its vector covers it."""
    cluster = new_cluster(tombstone_age_ms=1000)
    _, place = cluster.place(KEYS[0])
    done(cluster.put("n1", KEYS[0], b"live"))
    write_and_delete(cluster, [other := neighbour(cluster, KEYS[0])])
    cluster.pass_ms(2 * HOUR_MS)
    assert removed(cluster, other)
    cluster.stop(loser)
    cluster.machines[loser].table.write([(place, None)], {})
    return cluster


def list_stored(cluster: DiskCluster) -> list[list[bytes]]:
    return [sorted(value.payload for value in cluster.record(at, KEYS[0]).values) for at in NODES]


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("loser", ["n1", pytest.param("n3", marks=pytest.mark.long)])
@pytest.mark.parametrize("trees", ["saved", "scanned at the start", "scanned later"])
@pytest.mark.parametrize("is_sibling", [False, True], ids=["another key", "a sibling"])
def test_a_record_that_one_disk_lost_silently_is_not_taken_for_collected(
    loser, trees, is_sibling, monkeypatch
):
    cluster = lose_silently(loser)
    partition, place = cluster.place(KEYS[0])
    places = ((key, cluster.place(key)) for key in (b"%d" % number for number in range(1 << 20)))
    same_leaf = (k for k, (p, at) in places if p == partition and leaf_of(at) == leaf_of(place))
    with monkeypatch.context() as patch:
        patch.setattr(Sweep, "step", lambda *_: HOUR_MS)  # as in a large store
        if trees == "scanned at the start":
            patch.setattr(Forest, "restore", lambda *_: None)
        cluster.start(loser)
        cluster.pass_ms(HOUR_MS)
        cluster.hold(writer := "n2" if loser == "n1" else "n1", loser)
        done(cluster.put(writer, KEYS[0] if is_sibling else next(same_leaf), b"new"))
        cluster.wires.clear()
        cluster.release()
        if trees == "scanned later":
            cluster.stores[loser].forest.clear(partition)
        cluster.pass_ms(HOUR_MS)
    cluster.pass_ms(2 * HOUR_MS)
    assert list_stored(cluster) == [[b"live", b"new"] if is_sibling else [b"live"]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("loser", ["n1", "n2"])
@pytest.mark.parametrize("has_sibling", [False, True])
def test_a_rebuild_keeps_what_one_source_lost_silently(loser, has_sibling, monkeypatch):
    cluster = lose_silently(loser)
    monkeypatch.setattr(Sweep, "step", lambda *_: HOUR_MS)
    monkeypatch.setattr(RecordPasses, "_find_delay_ms", lambda *_: 1000)
    if has_sibling:
        done(cluster.put("n3", KEYS[0], b"new"))
    cluster.stores["n3"].put_meta(ROLLED_BACK, b"1")
    cluster.stop("n3")
    cluster.start(loser)
    cluster.start("n3")
    cluster.pass_ms(5000)
    assert not cluster.kernel("n3").missing()
    assert list_stored(cluster)[2] == ([b"live", b"new"] if has_sibling else [b"live"])


@pytest.mark.slow
def test_a_node_that_has_noticed_a_loss_does_not_replace_the_lost_value():
    cluster = lose_silently("n1")
    cluster.start("n1")
    trees, (partition, _) = cluster.kernel("n1").components.repair.trees, cluster.place(KEYS[0])
    first, until = partition_bounds(partition)
    trees.audit(partition, first, trees.scan(first, until, 100), True)
    assert list_stored(cluster) == [[], [b"live"], [b"live"]]
    done(cluster.put("n1", KEYS[0], b"new"))
    cluster.pass_ms(HOUR_MS)
    assert list_stored(cluster) == [[b"live", b"new"]] * 3
