"""A revert that looks like a crash loses no strong write while its other holder responds."""

from copy import deepcopy
from typing import Any

import pytest
from clusters.disk_cluster import DiskCluster
from clusters.strong_registers import LEDGER

from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.strong.acceptor_store import AcceptorStore
from dynamo.strong.register import ANY_VERSION, Verdict


def build_put(
    cluster: DiskCluster, value: bytes | None, version: int = ANY_VERSION, key: bytes = b"k"
) -> StrongPut:
    change = version, value, cluster.operation(), False
    return StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, key, b"", *change)


def read(cluster: DiskCluster, node: str) -> Any:
    get = StrongGet(STRONG_GET, cluster.next_id(), 0, 0, LEDGER, b"k", b"")
    cluster.ask(node, get)
    cluster.pass_ms(200)
    return cluster.answers[get.id].payload


def crash(*nodes: str) -> DiskCluster:
    cluster = DiskCluster()
    for action in cluster.crash, cluster.start:
        for node in nodes:
            action(node)
    return cluster


@pytest.mark.parametrize("lost", [b"new", None], ids=["put", "delete"])
@pytest.mark.parametrize(("first", "last"), [("n1", "n1"), ("n2", "n1"), ("n2", "n3")])
def test_a_write_that_only_the_slowest_owner_has_is_not_overwritten(first, last, lost):
    cluster = DiskCluster()
    version = cluster.ask(first, build_put(cluster, b"old")).version
    reverted = cluster.machines["n3"]
    image = deepcopy((reverted.files, reverted.table))
    cluster.hold("n2", "n1")
    assert cluster.ask("n2", build_put(cluster, lost)).verdict == Verdict.APPLIED
    cluster.wires.clear()
    cluster.release()
    reverted.files, reverted.table = image
    cluster.crash("n3")
    cluster.start("n3")
    cluster.hold("n2", last)
    cluster.ask(last, stale := build_put(cluster, b"stale", version))
    cluster.pass_ms(50)
    cluster.release()
    cluster.pass_ms(200)
    assert cluster.answers[stale.id].verdict == Verdict.CONFLICT
    assert read(cluster, "n1") == lost


def test_a_node_that_the_quorum_needs_promises_at_once():
    cluster = crash("n3")
    cluster.stop("n2")
    assert cluster.ask("n3", build_put(cluster, b"v")).verdict == Verdict.APPLIED


@pytest.mark.slow
def test_after_a_power_loss_writes_are_delayed_only_until_the_first_pass():
    cluster = crash("n1", "n2", "n3")
    assert cluster.ask("n1", put := build_put(cluster, b"v")) is None
    cluster.pass_ms(300)
    assert cluster.answers[put.id].verdict == Verdict.APPLIED
    cluster.pass_ms(1500)
    assert cluster.ask("n1", build_put(cluster, b"v", key=b"other")).verdict == Verdict.APPLIED


def test_prepares_beyond_the_bound_are_answered_at_once(monkeypatch):
    monkeypatch.setattr("dynamo.strong.promise_delay.DELAYED_MAX", 1)
    cluster = crash("n1", "n2", "n3")
    assert cluster.ask("n1", build_put(cluster, b"v")) is None
    assert cluster.ask("n1", build_put(cluster, b"v", key=b"other")).verdict == Verdict.APPLIED


def test_single_prepares_get_no_batch(monkeypatch):
    sizes, answer = [], AcceptorStore.answer_prepares

    def record_size(store, source, requests):
        sizes.append(len(requests))
        return answer(store, source, requests)

    monkeypatch.setattr(AcceptorStore, "answer_prepares", record_size)
    cluster = crash("n1", "n2", "n3")
    for key in b"a", b"b":
        cluster.ask("n1", build_put(cluster, b"v", key=key))
    cluster.pass_ms(300)
    assert set(sizes) == {1}
