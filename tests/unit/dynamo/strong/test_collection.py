"""Collection of deleted and expired strong items, with late messages and stale disks."""

from typing import Any

import pytest
from clusters.membership_cluster import N1, N2, N3, N4
from clusters.recording_cluster import AGE_MS, BLOCKED, KEY, RecordingCluster
from clusters.strong_registers import KEYS
from mutations.collection import RARE
from mutations.mutation import apply_mutation

from dynamo.errors import Code, CorruptData
from dynamo.messages.passes import REGISTER_PASS
from dynamo.messages.snapshot import BEGIN_SNAPSHOT, READ_SNAPSHOT, BeginSnapshot, ReadSnapshot
from dynamo.messages.strong import (
    ACCEPT_REQUEST,
    REMOVE_TOMBSTONES,
    TOMBSTONES_HELD,
)
from dynamo.model.keys import REGISTERS
from dynamo.model.types import NodeId
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import RETRIED_MS
from dynamo.replica.replica import Replica
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.gc import removal
from dynamo.strong.gc.floors import decode_floors
from dynamo.strong.register import NO_VALUE


def deleted(**options: Any) -> RecordingCluster:
    cluster = RecordingCluster(**options)
    assert (cluster.write(KEY, b"old"), cluster.write(KEY, None)) == (1, 2)
    return cluster


@pytest.mark.compiled
@pytest.mark.slow
def test_deleted_item_is_removed_after_the_tombstone_age_and_versions_continue() -> None:
    cluster = deleted()
    cluster.pass_ms(AGE_MS)
    assert cluster.count_registers() == 3
    cluster.collect()
    for node in (N1, N2, N3):
        cluster.stop(node)
        cluster.start(node)
    cluster.settle()
    assert cluster.read_everywhere(KEY) == {None}
    assert cluster.ask(N2, cluster.build_put(KEY, b"new", NO_VALUE)).version == 3


@pytest.mark.compiled
@pytest.mark.slow
def test_expired_items_and_failed_conditions_leave_nothing() -> None:
    cluster = RecordingCluster()
    assert cluster.ask(N1, cluster.build_put(KEY, b"lock")._replace(ttl_ms=1000)).version == 1
    assert cluster.ask(N1, cluster.build_put(KEYS[1], b"never", 7)).version == NO_VALUE
    cluster.pass_ms(1000)
    cluster.collect()


@pytest.mark.compiled
@pytest.mark.slow
def test_a_late_failed_check_does_not_recreate_a_removed_tombstone() -> None:
    cluster = deleted()
    cluster.lost_kinds = {TOMBSTONES_HELD}
    cluster.pass_ms(2 * AGE_MS)
    late = [each for each in cluster.seen if each.message[0] == TOMBSTONES_HELD]
    assert late
    cluster.lost_kinds = set()
    cluster.collect()
    cluster.wires += [each._replace(message=(*each.message[:2], ())) for each in late]
    cluster.settle()
    cluster.pass_ms(200)
    assert cluster.count_registers() == 0


@pytest.mark.compiled
@pytest.mark.slow
def test_live_items_stay() -> None:
    cluster = deleted()
    cluster.write(KEYS[1], b"live")
    cluster.pass_ms(3 * AGE_MS)
    assert cluster.count_registers() == 3
    assert cluster.write(KEYS[1], b"still") == 2


@pytest.mark.compiled
@pytest.mark.slow
def test_nothing_is_collected_while_an_owner_is_unreachable() -> None:
    cluster = RecordingCluster()
    cluster.write(KEY, b"old")
    cluster.partition_network(N3)
    cluster.write(KEY, None)
    cluster.pass_ms(3 * AGE_MS)
    assert cluster.count_registers() == 3
    cluster.partition_network()
    cluster.collect()


def read_after_a_missed_delete(owner: NodeId) -> set[bytes | None]:
    cluster = RecordingCluster()
    cluster.write(KEY, b"old")
    cluster.behind = owner
    assert cluster.ask(N2 if owner == N1 else N1, cluster.build_put(KEY, None)).version == 2
    cluster.pass_ms(3 * AGE_MS)
    cluster.behind = None
    return cluster.read_everywhere(KEY)


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("owner", [N1, N2, N3])
def test_a_linked_owner_that_missed_the_delete_does_not_bring_it_back(owner: NodeId) -> None:
    assert read_after_a_missed_delete(owner) == {None}


@pytest.mark.compiled
@pytest.mark.slow
def test_mutation_that_asks_only_a_majority_is_detected() -> None:
    with apply_mutation(RARE["removal asks only a majority"]):
        assert any(BLOCKED in read_after_a_missed_delete(owner) for owner in (N1, N2, N3))


@pytest.mark.compiled
@pytest.mark.slow
def test_late_accept_does_not_bring_the_value_back() -> None:
    cluster = deleted()
    cluster.seen = [each for each in cluster.seen if b"old" in repr(each.message).encode()]
    late = list(cluster.seen)
    cluster.collect()
    cluster.seen = late
    cluster.replay(ACCEPT_REQUEST)
    assert cluster.read_everywhere(KEY) == {None}


@pytest.mark.compiled
@pytest.mark.slow
def test_late_removal_spares_a_new_value() -> None:
    cluster = deleted()
    cluster.collect()
    cluster.write(KEY, b"new")
    cluster.replay(REMOVE_TOMBSTONES)
    assert cluster.count_registers() == 3
    assert cluster.read_everywhere(KEY) == {b"new"}


@pytest.mark.compiled
@pytest.mark.slow
def test_lost_removal_is_repeated() -> None:
    cluster = deleted()
    cluster.lost_kinds = {REMOVE_TOMBSTONES}
    while cluster.count_registers() == 3:
        cluster.pass_ms(50)
    assert cluster.count_registers() == 2
    cluster.lost_kinds = set()
    cluster.collect()


@pytest.mark.compiled
@pytest.mark.slow
def test_late_retry_is_not_applied_again() -> None:
    cluster = RecordingCluster()
    put = cluster.build_put(KEY, b"old")
    cluster.ask(N1, put)
    cluster.write(KEY, None)
    cluster.collect()
    response = cluster.ask(N2, put._replace(id=cluster.next_id(), retried=True))
    assert (response.code, response.unknown) == (Code.WRITE_TOO_OLD, True)
    assert cluster.read_everywhere(KEY) == {None}


@pytest.mark.compiled
@pytest.mark.slow
def test_idempotency_key_is_kept_for_its_window() -> None:
    cluster = RecordingCluster()
    put = cluster.build_put(KEY, None)
    cluster.ask(N1, put._replace(operation=keyed_operation(cluster.now(N1).wall_ms << 16, b"key")))
    cluster.pass_ms(3 * AGE_MS)
    assert cluster.count_registers() == 3
    cluster.wall_origin_ms += RETRIED_MS
    cluster.exchange_clocks()
    cluster.collect()


@pytest.mark.compiled
@pytest.mark.slow
def test_versions_continue_after_every_disk_is_replaced() -> None:
    cluster = deleted()
    cluster.collect()
    for node in (N1, N2, N3):
        cluster.lose_disk(node)
        cluster.pass_ms(3000)
    assert cluster.write(KEY, b"new") == 3


def copy_registers(cluster: RecordingCluster) -> list[tuple[Any, bytes]]:
    for key in KEYS:
        cluster.write(key, b"old")
    rows = {row for store in cluster.stores.values() for row in store.scan(*REGISTERS, 1000)}
    return sorted(rows)


def delete_all_but_one(cluster: RecordingCluster) -> None:
    for key in KEYS[1:]:
        cluster.write(key, None)
    cluster.pass_ms(3 * AGE_MS)
    assert cluster.count_registers() == 3


def plant(cluster: RecordingCluster, node: NodeId, rows: list[tuple[Any, bytes]]) -> None:
    for key, data in rows:
        cluster.stores[node].put(key, data, None)


def rebuild_rolled_back_disk() -> RecordingCluster:
    cluster = RecordingCluster()
    image = copy_registers(cluster)
    delete_all_but_one(cluster)
    cluster.lost_kinds = {REGISTER_PASS}
    cluster.lose_disk(N3)
    plant(cluster, N3, image)
    cluster.pass_ms(3000)
    return cluster


@pytest.mark.compiled
@pytest.mark.slow
def test_mutation_that_keeps_collected_registers_is_detected() -> None:
    with apply_mutation(RARE["rebuild keeps collected registers"]):
        assert BLOCKED in rebuild_rolled_back_disk().read_everywhere(KEYS[1])


@pytest.mark.compiled
@pytest.mark.slow
def test_rolled_back_disk_drops_what_was_collected() -> None:
    cluster = rebuild_rolled_back_disk()
    assert cluster.count_registers() == 3
    assert [cluster.read_everywhere(key) for key in KEYS[:2]] == [{b"old"}, {None}]


@pytest.mark.compiled
@pytest.mark.slow
def test_returning_owner_neither_offers_nor_keeps_what_was_collected() -> None:
    cluster = RecordingCluster(4)
    image = copy_registers(cluster)
    delete_all_but_one(cluster)
    ring = cluster.first.ring
    unowned = [row for row in image if N2 not in ring.owners[row[0][7]][:3]]
    assert len(unowned) > 1
    plant(cluster, N2, unowned)  # as if it had not finished cleaning up after an earlier change
    response = cluster.admin(N1, "leave", N4)
    assert response is not None
    assert response.verdict == "won"
    for key in KEYS[1::2]:
        assert cluster.ask(N2, cluster.build_put(key, b"never", 1)).payload is None
    assert cluster.cores[N1].topology.is_joint
    cluster.pass_ms(2000)
    assert not cluster.cores[N1].topology.is_joint
    assert {value for key in KEYS[1:] for value in cluster.read_everywhere(key)} == {None}


@pytest.mark.compiled
@pytest.mark.slow
def test_pending_checks_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removal, "CHECKS_MAX", 2)
    cluster = deleted()
    cluster.lost_kinds = {TOMBSTONES_HELD}
    cluster.pass_ms(3 * AGE_MS)
    responses = [each for each in cluster.seen if each.message[0] == TOMBSTONES_HELD]
    cluster.lost_kinds, cluster.seen = set(), responses[:2]
    cluster.replay(TOMBSTONES_HELD)
    assert cluster.count_registers() == 3, "the first check was abandoned"
    cluster.collect()


@pytest.mark.parametrize("data", [b"\x01", b"\x91\x01", b"\x91\x94\x01\x02\x03\x04", b"\xc1"])
def test_malformed_floors_are_corrupt_data(data: bytes) -> None:
    with pytest.raises(CorruptData):
        decode_floors(data)


def test_snapshot_of_a_rolled_back_disk_has_no_values() -> None:
    cluster = RecordingCluster()
    image = copy_registers(cluster)
    cluster.lose_disk(N3)
    plant(cluster, N3, image)
    for node, has_values in ((N3, False), (N1, True)):
        cluster.feed_message(node, BeginSnapshot(BEGIN_SNAPSHOT, cluster.next_id()))
        cluster.feed_message(
            node, read := ReadSnapshot(READ_SNAPSHOT, cluster.next_id(), *REGISTERS)
        )
        values = [Acceptor.decoded(data).value for _, data in cluster.answers[read.id].items]
        assert [bool(value) for value in values] == [has_values] * len(KEYS)


@pytest.mark.compiled
@pytest.mark.slow
def test_rebuild_keeps_a_register_that_its_sources_omit_as_corrupt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster = RecordingCluster()
    copy_registers(cluster)
    delete_all_but_one(cluster)
    image = cluster.stores[N3].scan(*REGISTERS, 10)
    cluster.lost_kinds = {REGISTER_PASS}
    monkeypatch.setattr(Replica, "_has_corrupt_records", lambda *_: True)
    monkeypatch.setattr(Replica, "_rows", lambda *_: [])
    cluster.lose_disk(N3)
    plant(cluster, N3, image)
    cluster.pass_ms(3000)
    assert not cluster.cores[N3].kernel.missing()
    assert cluster.stores[N3].scan(*REGISTERS, 10) == image


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("has_missed", [False, True])
def test_the_last_intact_owner_refutes_only_what_it_cannot_have_missed(has_missed: bool) -> None:
    cluster = RecordingCluster()
    cluster.lost_kinds = {REGISTER_PASS} if has_missed else set()
    cluster.partition_network(*([N1] if has_missed else []))
    assert cluster.ask(N2, cluster.build_put(KEY, b"live")).version
    cluster.partition_network()
    cluster.write(KEYS[1], b"deleted")
    image = cluster.stores[N2].scan(*REGISTERS, 10)
    cluster.write(KEYS[1], None)
    cluster.pass_ms(4 * AGE_MS)
    assert cluster.count_registers() == (2 if has_missed else 3)
    for node in N2, N3:
        cluster.lose_disk(node)
        plant(cluster, node, image)
    cluster.settle()
    cluster.admin(N1, "force", N2, N3)
    cluster.pass_ms(3000)
    cluster.lost_kinds = set()
    cluster.pass_ms(11_000, 200)  # a pass that lost its request times out
    assert cluster.read_everywhere(KEY) == {b"live"}
    assert has_missed or cluster.read_everywhere(KEYS[1]) == {None}


@pytest.mark.compiled
@pytest.mark.slow
def test_a_prepare_phase_ends_at_once_if_the_deciding_owner_is_corrupt() -> None:
    cluster = RecordingCluster()
    cluster.write(KEY, b"live")
    ((key, _),) = cluster.stores[N2].scan(*REGISTERS, 10)
    cluster.write(KEYS[1], b"deleted")
    cluster.write(KEYS[1], None)
    cluster.pass_ms(3 * AGE_MS)
    cluster.lost_kinds = {REGISTER_PASS}
    cluster.stores[N2].delete(key, None)
    cluster.stores[N3]._records[key] = b"damaged"
    cluster.settle()
    cluster.hold(N3)
    assert cluster.ask(N2, put := cluster.build_put(KEY, b"new", 1)) is None
    cluster.release(N3)
    assert cluster.answers[put.id].version == 2
