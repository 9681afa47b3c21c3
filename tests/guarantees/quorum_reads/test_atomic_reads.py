"""P5: blocking read repair makes reads atomic rather than regular.

A plain read may return a partial write that the next read misses. With blocking repair, a read
responds only once its result is durable on W owners.

See design/requests.md#blocking-read-repair.
"""

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster
from clusters.membership_cluster import KEYS, N1, joining_cluster

from dynamo.errors import Code
from dynamo.messages.kv import FAILED, GET, GET_RESPONSE, Get
from dynamo.model.types import NodeId, TableId

KEY = b"alice"


@pytest.fixture
def cluster() -> DiskCluster:
    """All owners had `old`; an unacknowledged overwrite, `new`, reached only n1."""
    cluster = DiskCluster()
    _write_partially(cluster, b"new", cluster.put("n1", KEY, b"old").context)
    return cluster


def _write_partially(
    cluster: DiskCluster,
    value: bytes | None,
    context: bytes | None = None,
    *,
    at: str = "n1",
    table: TableId = CART,
) -> None:
    """Write to the coordinator only, dropping its replication messages."""
    for other in sorted({"n1", "n2", "n3"} - {at}):
        cluster.hold(at, other)
    cluster.begin_put(at, KEY, value, context, table=table, settle=True)
    cluster.wires.clear()
    cluster.held.clear()


def read_blocking(cluster: DiskCluster, at: str, r: int = 0) -> list[bytes] | None:
    """Read with blocking repair; return None if the response is pending."""
    answer = cluster.answers.get(cluster.begin_get(at, KEY, r, blocking_repair=True))
    if answer is None:
        return None
    assert answer.kind == GET_RESPONSE, answer
    return sorted(answer.payloads)


def read_without(cluster: DiskCluster, node: str) -> list[bytes]:
    """Read while `node` is down."""
    cluster.crash(node)
    shown = cluster.values(min({"n1", "n2", "n3"} - {node}), KEY)
    cluster.start(node)
    return shown


def test_plain_reads_can_go_back_in_time(cluster: DiskCluster) -> None:
    assert cluster.values("n1", KEY) == [b"new"]
    assert read_without(cluster, "n1") == [b"old"]


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_blocking_read_result_is_visible_to_every_quorum(cluster: DiskCluster, node: str) -> None:
    assert read_blocking(cluster, "n1") == [b"new"]
    assert read_without(cluster, node) == [b"new"]


def test_blocking_read_waits_for_w_syncs(cluster: DiskCluster) -> None:
    for node in ("n2", "n3"):
        cluster.machines[NodeId(node)].disk_stopped = True
    id = cluster.begin_get("n1", KEY, blocking_repair=True)
    assert id not in cluster.answers
    cluster.machines[NodeId("n3")].disk_stopped = False
    cluster.settle()
    assert cluster.answers[id].payloads == (b"new",)
    cluster.crash("n2")
    cluster.start("n2")
    assert read_without(cluster, "n1") == [b"new"]


def test_owners_that_agree_are_not_written_to() -> None:
    cluster = DiskCluster()
    cluster.put("n1", KEY, b"old")
    cluster.sent.clear()
    for node in cluster.machines:
        assert read_blocking(cluster, node) == [b"old"]
    assert cluster.sent["ReplicaPut"] == 0
    assert cluster.sent["ReplicaGet"] == 3


def test_unsynced_value_is_not_returned() -> None:
    """All replicas agree on it, but a power loss would erase it."""
    cluster = DiskCluster()
    context = cluster.put("n1", KEY, b"old").context
    for machine in cluster.machines.values():
        machine.disk_stopped = True
    cluster.begin_put("n1", KEY, b"new", context, settle=True)
    assert cluster.values("n2", KEY) == [b"new"]
    ids = [cluster.begin_get(node, KEY, blocking_repair=True) for node in cluster.machines]
    assert not cluster.answers.keys() & set(ids)
    for node in list(cluster.machines):
        cluster.crash(node)
    for node in list(cluster.machines):
        cluster.start(node)
    assert read_blocking(cluster, "n2") == [b"old"]


def test_value_is_returned_once_synced() -> None:
    cluster = DiskCluster()
    for machine in cluster.machines.values():
        machine.disk_stopped = True
    cluster.begin_put("n1", KEY, b"new", settle=True)
    id = cluster.begin_get("n2", KEY, blocking_repair=True)
    assert id not in cluster.answers
    for machine in cluster.machines.values():
        machine.disk_stopped = False
    cluster.settle()
    assert cluster.answers[id].payloads == (b"new",)


def test_siblings_from_different_owners_are_merged_and_repaired() -> None:
    cluster = DiskCluster()
    for node in ("n1", "n2"):
        _write_partially(cluster, node.encode(), at=node)
    cluster.crash("n3")
    assert read_blocking(cluster, "n2") == [b"n1", b"n2"]
    for node in ("n1", "n2"):
        assert {value.payload for value in cluster.record(node, KEY).values} == {b"n1", b"n2"}


def test_read_fails_immediately_without_w_owners(
    cluster: DiskCluster,
) -> None:
    """R reachable owners are not enough."""
    cluster.crash("n2")
    cluster.crash("n3")
    failed = cluster.answers[cluster.begin_get("n1", KEY, 1, blocking_repair=True)]
    assert (failed.kind, failed.code) == (FAILED, Code.QUORUM_NOT_REACHED)
    assert (failed.needed, failed.got, failed.unknown) == (2, 1, False)


def test_read_fails_if_owners_crash_during_the_repair(cluster: DiskCluster) -> None:
    for node in ("n2", "n3"):
        cluster.machines[NodeId(node)].disk_stopped = True
    id = cluster.begin_get("n1", KEY, blocking_repair=True)
    cluster.crash("n2")
    cluster.settle()
    assert id not in cluster.answers, "n3 may still acknowledge"
    cluster.crash("n3")
    cluster.settle()
    assert cluster.answers[id].code == Code.QUORUM_NOT_REACHED
    assert cluster.kernel("n1").in_flight() == 0


def test_read_times_out_on_stalled_disks(cluster: DiskCluster) -> None:
    for node in ("n2", "n3"):
        cluster.machines[NodeId(node)].disk_stopped = True
    id = cluster.begin_get("n1", KEY, blocking_repair=True)
    cluster.pass_ms(cluster.config.timing.request_timeout_ms + 10)
    assert cluster.answers[id].code == Code.DEADLINE_EXCEEDED
    assert cluster.kernel("n1").in_flight() == 0


def test_read_contacts_w_owners_even_if_r_is_lower() -> None:
    cluster = DiskCluster()
    cluster.put("n1", KEY, b"old")
    cluster.sent.clear()
    assert read_blocking(cluster, "n1", r=1) == [b"old"]
    assert cluster.sent["ReplicaGet"] == 1


def test_rebuilding_owner_counts_toward_the_repair(cluster: DiskCluster) -> None:
    """Its acknowledgements count, as for writes; its read responses do not."""
    cluster.lose_disk("n3")
    cluster.start("n3")
    cluster.hold("n3", "n2")  # Stalls the rebuild.
    assert cluster.kernel("n3").missing_partitions()
    cluster.machines[NodeId("n2")].disk_stopped = True
    assert read_blocking(cluster, "n1") == [b"new"]
    cluster.release()
    cluster.pass_ms(1000)
    assert not cluster.kernel("n3").missing_partitions()
    assert read_without(cluster, "n1") == [b"new"]


def test_observed_delete_is_permanent() -> None:
    cluster = DiskCluster()
    context = cluster.put("n1", KEY, b"old").context
    _write_partially(cluster, None, context)
    assert read_blocking(cluster, "n1") == []
    assert read_without(cluster, "n1") == []


def test_observed_lww_value_is_permanent() -> None:
    cluster = DiskCluster()
    cluster.put("n2", KEY, b"old", table=SESSION)
    _write_partially(cluster, b"new", table=SESSION)
    id = cluster.begin_get("n1", KEY, table=SESSION, blocking_repair=True)
    assert cluster.answers[id].payloads == (b"new",)
    cluster.crash("n1")
    assert cluster.values("n2", KEY, table=SESSION) == [b"new"]


def test_joint_epoch_repairs_w_owners_of_both_rings() -> None:
    cluster = joining_cluster()
    rings = cluster.cores[N1].kernel.state.rings
    key = next(key for key in KEYS if rings.is_moving(cluster.place(key)[0], 3))
    others = [node for node in cluster.cores if node != N1]
    for node in others:
        cluster.hold(node)
    assert cluster.put(N1, key, b"new") is None
    for node in others:
        cluster.held.pop(node)
    get = Get(GET, cluster.next_id(), 0, 0, CART, key, b"", 0, blocking_repair=True)
    assert b"new" in cluster.ask(N1, get).payloads
    partition, place = cluster.place(key)
    holders = {
        node for node, store in cluster.stores.items() if b"new" in (store.get(place) or b"")
    }
    for ring in rings.both:
        assert len(holders & set(ring.preference_list(partition, 3))) >= 2
