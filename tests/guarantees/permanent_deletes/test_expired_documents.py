"""P6 for CRDT documents: all entries expire together and never reappear.

The TTL counts from the last change or touch.

See design/records.md#expiry-of-documents.
"""

from dataclasses import replace
from typing import Any

import pytest
from clusters.disk_cluster import WALL_MS, DiskCluster, done, small

from dynamo.crdt.documents import read_as_python
from dynamo.crdt.entries import Entry, Kind, Removal, encode_changes
from dynamo.messages.kv import Failed
from dynamo.messages.ttl import TouchResponse
from dynamo.model.types import NodeId
from dynamo.records.codec import decode_document_value
from dynamo.records.record import siblings

KEY = b"cart of alice"
NODES = ("n1", "n2", "n3")
MINUTE_MS, HOUR_MS = 60_000, 3_600_000
TTL_MS = 4 * MINUTE_MS


@pytest.fixture
def cluster() -> DiskCluster:
    """Anti-entropy runs every minute and tombstones are collected after five."""
    config = small(3)
    timing = replace(
        config.timing,
        exchange_interval_ms=MINUTE_MS,
        tombstone_age_ms=5 * MINUTE_MS,
        probe_interval_ms=HOUR_MS,
        ping_interval_ms=HOUR_MS,
        idle_timeout_ms=2 * HOUR_MS,
    )
    cart = replace(config.tables[0], conflict_rule="crdt", ttl="4m")
    return DiskCluster(3, replace(config, timing=timing, tables=(cart, *config.tables[1:])))


def add(cluster: DiskCluster, at: str, line: str, pieces: int = 1) -> None:
    change = [Entry((line,), Kind.COUNTER, pieces)]
    done(cluster.put(at, KEY, encode_changes(change)))


def cart(cluster: DiskCluster, at: str = "n1", r: int = 0) -> Any:
    return (
        read_as_python(map(decode_document_value, cluster.get(at, KEY, r).payloads), (), bytes)
        or {}
    )


def touch(cluster: DiskCluster, at: str, ttl_ms: int = 0) -> None:
    answer = cluster.touch(at, KEY, ttl_ms)
    assert isinstance(answer, TouchResponse)
    assert answer.found


def isolate(cluster: DiskCluster, node: str) -> None:
    for other in NODES:
        if other != node:
            cluster.hold(node, other)
            cluster.hold(other, node)


@pytest.mark.slow
def test_each_change_extends_the_whole_document(cluster: DiskCluster) -> None:
    for number, line in enumerate(("apples", "pears", "plums")):
        add(cluster, NODES[number], line)
        cluster.pass_ms(TTL_MS - MINUTE_MS)
    assert cart(cluster) == {"apples": 1, "pears": 1, "plums": 1}
    cluster.pass_ms(2 * MINUTE_MS)
    assert all(cart(cluster, node) == {} for node in NODES)
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(not cluster.record(node, KEY).values for node in NODES)
    cluster.pass_ms(15 * MINUTE_MS)
    engines = [cluster.machines[node].engine for node in cluster.machines]
    assert all(engine and engine.get(cluster.place(KEY)[1]) is None for engine in engines)


def test_write_after_expiry_starts_a_new_document(cluster: DiskCluster) -> None:
    """An owner is down, so the expired entries and counter shares are still stored."""
    add(cluster, "n1", "apples", 5)
    add(cluster, "n1", "pears")
    cluster.crash("n3")
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    add(cluster, "n1", "apples")
    assert len(siblings(cluster.record("n1", KEY))) == 3
    assert cart(cluster, "n2") == {"apples": 1}
    cluster.start("n3")
    for _ in range(3):
        cluster.pass_ms(3 * MINUTE_MS)
        add(cluster, "n1", "apples")
    assert len(siblings(cluster.record("n3", KEY))) == 2  # the share and the last increment
    assert len(cluster.record("n3", KEY).values) == 4  # and two markers
    assert cart(cluster, "n3") == {"apples": 4}


def test_touch_extends_the_whole_document(cluster: DiskCluster) -> None:
    for line in ("apples", "pears"):
        add(cluster, "n1", line)
        cluster.pass_ms(3 * MINUTE_MS)
    touch(cluster, "n2")
    cluster.pass_ms(TTL_MS - MINUTE_MS)
    assert cart(cluster) == {"apples": 1, "pears": 1}
    cluster.pass_ms(2 * MINUTE_MS)
    assert cart(cluster) == {}


@pytest.mark.slow
def test_expiry_and_touch_on_opposite_sides_of_a_partition(cluster: DiskCluster) -> None:
    """One side starts a new document. After healing, both merge and share the later expiry."""
    add(cluster, "n1", "apples", 5)
    isolate(cluster, "n1")
    touch(cluster, "n2", 10 * MINUTE_MS)
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    assert cluster.put("n1", KEY, encode_changes([Entry(("apples",), Kind.COUNTER, 1)])) is None
    assert cart(cluster, "n1", 1) == {"apples": 1}
    cluster.release()
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(cart(cluster, node) == {"apples": 6} for node in NODES)
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(cart(cluster, node) == {} for node in NODES)


@pytest.mark.slow
def test_removal_applies_on_a_node_that_considers_the_document_expired(
    cluster: DiskCluster,
) -> None:
    add(cluster, "n1", "apples")
    isolate(cluster, "n3")
    touch(cluster, "n1", 2 * HOUR_MS)
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    cluster.wires.clear()
    cluster.held.clear()
    assert cart(cluster, "n3", 1) == {}
    context = cluster.get("n1", KEY).context
    done(cluster.put("n3", KEY, encode_changes([Removal(("apples",))]), context))
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(cart(cluster, node) == {} for node in NODES)


def test_replaced_document_is_expired_even_on_a_slow_clock(
    cluster: DiskCluster,
) -> None:
    """A new document starts within the skew limit of the expiry. n3 must not merge the two."""
    add(cluster, "n1", "apples")
    cluster.machines[NodeId("n3")].clock_ahead_ms = -400
    (expiry_ms,) = set(cluster.record("n1", KEY).expiries.values())
    cluster.pass_ms(expiry_ms - 300 - WALL_MS - cluster.now_ms)
    assert cart(cluster) == {"apples": 1}
    add(cluster, "n1", "pears")
    assert all(cart(cluster, node) == {"pears": 1} for node in NODES)
    touch(cluster, "n3")
    add(cluster, "n3", "plums")
    assert all(cart(cluster, node) == {"pears": 1, "plums": 1} for node in NODES)


@pytest.mark.parametrize("touched", [False, True])
def test_stale_node_with_a_slow_clock_does_not_revive_the_old_document(
    cluster: DiskCluster, touched: bool
) -> None:
    """n3 still sees the old document. A touch reads a quorum first; a change waits for expiry."""
    add(cluster, "n1", "apples")
    cluster.machines[NodeId("n3")].clock_ahead_ms = -400
    (expiry_ms,) = set(cluster.record("n1", KEY).expiries.values())
    cluster.pass_ms(expiry_ms - 300 - WALL_MS - cluster.now_ms)
    isolate(cluster, "n3")
    add(cluster, "n1", "pears")
    cluster.wires.clear()
    cluster.held.clear()
    assert cart(cluster, "n3", 1) == {"apples": 1}
    if touched:
        touch(cluster, "n3")
    change = encode_changes([Entry(("plums",), Kind.COUNTER, 1)])
    answer = cluster.put("n3", KEY, change)
    if isinstance(answer, Failed):
        assert not answer.unknown
        cluster.pass_ms(answer.retry_after_ms)
        answer = cluster.put("n3", KEY, change)
    done(answer)
    assert all(cart(cluster, node) == {"pears": 1, "plums": 1} for node in NODES)


def test_touch_is_refused_while_a_new_document_may_start(cluster: DiskCluster) -> None:
    """Its quorum read could precede the new document's first write and revive the old one."""
    add(cluster, "n1", "apples")
    cluster.machines[NodeId("n3")].clock_ahead_ms = -400
    (expiry_ms,) = set(cluster.record("n1", KEY).expiries.values())
    cluster.pass_ms(expiry_ms - 300 - WALL_MS - cluster.now_ms)
    answer = cluster.touch("n3", KEY, 0)
    assert isinstance(answer, TouchResponse)
    assert not answer.found
    add(cluster, "n1", "pears")
    assert all(cart(cluster, node) == {"pears": 1} for node in NODES)
