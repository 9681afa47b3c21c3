"""P5 with blocking repair: reads that are atomic, not only regular (decision 024).

A write that reached one owner of three may be shown by one read and not by the next: `regular`. A
read with blocking repair is answered once W owners hold durably what it found.
"""

import pytest
from brain_cluster import KEYS, N1, joining_cluster
from kernel_cluster import CART, SESSION, KernelCluster

from dynamo.errors import Code
from dynamo.messages.kv import FAILED, GET, GET_RESPONSE, Get
from dynamo.model.types import NodeId, TableId

KEY = b"alice"


@pytest.fixture
def cluster() -> KernelCluster:
    """`old` is everywhere; `new`, in its place, reached n1 alone, and its author heard nothing."""
    cluster = KernelCluster()
    _reaches_one(cluster, b"new", cluster.put("n1", KEY, b"old").context)
    return cluster


def _reaches_one(
    cluster: KernelCluster,
    value: bytes | None,
    context: bytes | None = None,
    *,
    at: str = "n1",
    table: TableId = CART,
) -> None:
    """A write of which the two other owners never hear."""
    for other in sorted({"n1", "n2", "n3"} - {at}):
        cluster.hold(at, other)
    cluster.begin_put(at, KEY, value, context, table=table, settle=True)
    cluster.wires.clear()
    cluster.held.clear()


def blocking(cluster: KernelCluster, at: str, r: int = 0) -> list[bytes] | None:
    """What such a read shows; None while it is not answered."""
    answer = cluster.answers.get(cluster.begin_get(at, KEY, r, blocking_repair=True))
    if answer is None:
        return None
    assert answer.kind == GET_RESPONSE, answer
    return sorted(answer.payloads)


def without(cluster: KernelCluster, node: str) -> list[bytes]:
    """What the two other owners show."""
    cluster.crash(node)
    shown = cluster.values(min({"n1", "n2", "n3"} - {node}), KEY)
    cluster.start(node)
    return shown


def test_a_plain_read_may_show_what_the_next_does_not(cluster: KernelCluster) -> None:
    assert cluster.values("n1", KEY) == [b"new"]
    assert without(cluster, "n1") == [b"old"]


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_what_a_blocking_read_has_shown_any_two_owners_show(
    cluster: KernelCluster, node: str
) -> None:
    assert blocking(cluster, "n1") == [b"new"]
    assert without(cluster, node) == [b"new"]


def test_it_waits_until_w_disks_have_it(cluster: KernelCluster) -> None:
    for node in ("n2", "n3"):
        cluster.machines[NodeId(node)].disk_stopped = True
    id = cluster.begin_get("n1", KEY, blocking_repair=True)
    assert id not in cluster.answers
    cluster.machines[NodeId("n3")].disk_stopped = False
    cluster.settle()
    assert cluster.answers[id].payloads == (b"new",)
    cluster.crash("n2")
    cluster.start("n2")
    assert without(cluster, "n1") == [b"new"]


def test_owners_that_agree_are_not_written_to() -> None:
    cluster = KernelCluster()
    cluster.put("n1", KEY, b"old")
    cluster.sent.clear()
    for node in cluster.machines:
        assert blocking(cluster, node) == [b"old"]
    assert cluster.sent["ReplicaPut"] == 0
    assert cluster.sent["ReplicaGet"] == 3


def test_what_all_show_and_no_disk_has_is_not_told() -> None:
    """A power loss would take it from all of them."""
    cluster = KernelCluster()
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
    assert blocking(cluster, "n2") == [b"old"]


def test_it_is_told_as_soon_as_the_disks_have_it() -> None:
    cluster = KernelCluster()
    for machine in cluster.machines.values():
        machine.disk_stopped = True
    cluster.begin_put("n1", KEY, b"new", settle=True)
    id = cluster.begin_get("n2", KEY, blocking_repair=True)
    assert id not in cluster.answers
    for machine in cluster.machines.values():
        machine.disk_stopped = False
    cluster.settle()
    assert cluster.answers[id].payloads == (b"new",)


def test_siblings_are_joined_where_no_owner_holds_them_all() -> None:
    cluster = KernelCluster()
    for node in ("n1", "n2"):
        _reaches_one(cluster, node.encode(), at=node)
    cluster.crash("n3")
    assert blocking(cluster, "n2") == [b"n1", b"n2"]
    for node in ("n1", "n2"):
        assert {value.payload for value in cluster.record(node, KEY).values} == {b"n1", b"n2"}


def test_w_owners_that_cannot_be_reached_are_a_failure_with_its_counts(
    cluster: KernelCluster,
) -> None:
    """Also where R of them would do, and at once."""
    cluster.crash("n2")
    cluster.crash("n3")
    failed = cluster.answers[cluster.begin_get("n1", KEY, 1, blocking_repair=True)]
    assert (failed.kind, failed.code) == (FAILED, Code.QUORUM_NOT_REACHED)
    assert (failed.needed, failed.got, failed.unknown) == (2, 1, False)


def test_owners_lost_while_they_are_written_to_are_a_failure(cluster: KernelCluster) -> None:
    for node in ("n2", "n3"):
        cluster.machines[NodeId(node)].disk_stopped = True
    id = cluster.begin_get("n1", KEY, blocking_repair=True)
    cluster.crash("n2")
    cluster.settle()
    assert id not in cluster.answers, "n3 may still take it"
    cluster.crash("n3")
    cluster.settle()
    assert cluster.answers[id].code == Code.QUORUM_NOT_REACHED
    assert cluster.kernel("n1").in_flight() == 0


def test_disks_that_take_too_long_are_a_failure(cluster: KernelCluster) -> None:
    for node in ("n2", "n3"):
        cluster.machines[NodeId(node)].disk_stopped = True
    id = cluster.begin_get("n1", KEY, blocking_repair=True)
    cluster.pass_ms(cluster.config.timing.request_timeout_ms + 10)
    assert cluster.answers[id].code == Code.DEADLINE_EXCEEDED
    assert cluster.kernel("n1").in_flight() == 0


def test_it_asks_as_many_owners_as_a_write_waits_for() -> None:
    """Whatever R is: of these it must know that they have it."""
    cluster = KernelCluster()
    cluster.put("n1", KEY, b"old")
    cluster.sent.clear()
    assert blocking(cluster, "n1", r=1) == [b"old"]
    assert cluster.sent["ReplicaGet"] == 1


def test_an_owner_that_is_rebuilding_counts_for_what_it_is_given(cluster: KernelCluster) -> None:
    """As with writes; what it says itself counts only when it is whole again."""
    cluster.lose_disk("n3")
    cluster.start("n3")
    cluster.hold("n3", "n2")  # Stalls the rebuild.
    assert cluster.kernel("n3").missing_partitions()
    cluster.machines[NodeId("n2")].disk_stopped = True
    assert blocking(cluster, "n1") == [b"new"]
    cluster.release()
    cluster.pass_ms(1000)
    assert not cluster.kernel("n3").missing_partitions()
    assert without(cluster, "n1") == [b"new"]


def test_a_deletion_that_was_shown_stays() -> None:
    cluster = KernelCluster()
    context = cluster.put("n1", KEY, b"old").context
    _reaches_one(cluster, None, context)
    assert blocking(cluster, "n1") == []
    assert without(cluster, "n1") == []


def test_the_last_write_wins_once_it_was_shown() -> None:
    cluster = KernelCluster()
    cluster.put("n2", KEY, b"old", table=SESSION)
    _reaches_one(cluster, b"new", table=SESSION)
    id = cluster.begin_get("n1", KEY, table=SESSION, blocking_repair=True)
    assert cluster.answers[id].payloads == (b"new",)
    cluster.crash("n1")
    assert cluster.values("n2", KEY, table=SESSION) == [b"new"]


def test_while_owners_change_w_of_either_side_hold_it() -> None:
    cluster = joining_cluster()
    rings = cluster.cores[N1].kernel.scope.rings
    key = next(key for key in KEYS if rings.extra(cluster.key_of(key)[0], 3))
    others = [node for node in cluster.cores if node != N1]
    for node in others:
        cluster.hold(node)
    assert cluster.put(N1, key, b"new") is None
    for node in others:
        cluster.held.pop(node)
    get = Get(GET, cluster.next_id(), 0, 0, CART, key, b"", 0, blocking_repair=True)
    assert b"new" in cluster.ask(N1, get).payloads
    partition, place = cluster.key_of(key)
    holders = {
        node for node, store in cluster.stores.items() if b"new" in (store.get(place) or b"")
    }
    for ring in rings.both:
        assert len(holders & set(ring.preference_list(partition, 3))) >= 2
