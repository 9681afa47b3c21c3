"""P6 for documents: all that is in one ends together, so long after its last change or touch, and
nothing of it comes back with what is written later (decision 039).

Whole kernels with real logs, joined by hand.
"""

from dataclasses import replace
from typing import Any

import pytest
from kernel_cluster import BIRTH_MS, KernelCluster, done, small

from dynamo.crdt.documents import plain
from dynamo.crdt.entries import Entry, Kind, Removal, packed_as_one
from dynamo.messages.kv import Failed
from dynamo.messages.ttl import TouchResponse
from dynamo.model.types import NodeId
from dynamo.records.codec import decode_shown
from dynamo.repair import throttle as governor

KEY = b"cart of alice"
NODES = ("n1", "n2", "n3")
MINUTE_MS, HOUR_MS = 60_000, 3_600_000
TTL_MS = 4 * MINUTE_MS


@pytest.fixture(autouse=True)
def long_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody asks for hours: a look at the foreground every half a second would be all there is."""
    monkeypatch.setattr(governor, "SLICE_MS", float(HOUR_MS))


@pytest.fixture
def cluster() -> KernelCluster:
    """Nodes that compare every minute; tombstones go after five."""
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
    return KernelCluster(3, replace(config, timing=timing, tables=(cart, *config.tables[1:])))


def add(cluster: KernelCluster, at: str, line: str, pieces: int = 1) -> None:
    change = [Entry((line,), Kind.COUNTER, pieces)]
    done(cluster.put(at, KEY, packed_as_one(change)))


def cart(cluster: KernelCluster, at: str = "n1", r: int = 0) -> Any:
    return plain(map(decode_shown, cluster.get(at, KEY, r).payloads), (), bytes) or {}


def touch(cluster: KernelCluster, at: str, ttl_ms: int = 0) -> None:
    answer = cluster.touch(at, KEY, ttl_ms)
    assert isinstance(answer, TouchResponse)
    assert answer.found


def cut_off(cluster: KernelCluster, node: str) -> None:
    """Nothing reaches this node, nor leaves it."""
    for other in NODES:
        if other != node:
            cluster.hold(node, other)
            cluster.hold(other, node)


def test_each_change_lets_all_of_it_live_on_and_then_all_of_it_ends(cluster: KernelCluster) -> None:
    for number, line in enumerate(("apples", "pears", "plums")):
        add(cluster, NODES[number], line)
        cluster.pass_ms(TTL_MS - MINUTE_MS)
    assert cart(cluster) == {"apples": 1, "pears": 1, "plums": 1}
    cluster.pass_ms(2 * MINUTE_MS)
    assert all(cart(cluster, node) == {} for node in NODES)
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(not cluster.record(node, KEY).values for node in NODES)
    cluster.pass_ms(15 * MINUTE_MS)
    held = [cluster.machines[node].engine for node in cluster.machines]
    assert all(engine and engine.get(cluster.place(KEY)[1]) is None for engine in held)


def test_what_comes_after_the_end_begins_anew(cluster: KernelCluster) -> None:
    """An owner is away, so what has ended is still there, and its share of the counter too."""
    add(cluster, "n1", "apples", 5)
    add(cluster, "n1", "pears")
    cluster.crash("n3")
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    add(cluster, "n1", "apples")
    assert len(cluster.record("n1", KEY).values) == 3
    assert cart(cluster, "n2") == {"apples": 1}
    cluster.start("n3")
    for _ in range(3):
        cluster.pass_ms(3 * MINUTE_MS)
        add(cluster, "n1", "apples")
    assert len(cluster.record("n3", KEY).values) == 2  # the share and the last increment
    assert cart(cluster, "n3") == {"apples": 4}


def test_a_touch_lets_all_of_it_live_on(cluster: KernelCluster) -> None:
    for line in ("apples", "pears"):
        add(cluster, "n1", line)
        cluster.pass_ms(3 * MINUTE_MS)
    touch(cluster, "n2")
    cluster.pass_ms(TTL_MS - MINUTE_MS)
    assert cart(cluster) == {"apples": 1, "pears": 1}
    cluster.pass_ms(2 * MINUTE_MS)
    assert cart(cluster) == {}


def test_ended_on_one_side_and_touched_on_the_other(cluster: KernelCluster) -> None:
    """The side that calls it ended begins anew. Then all that either side has is there, together,
    until the last of it ends."""
    add(cluster, "n1", "apples", 5)
    cut_off(cluster, "n1")
    touch(cluster, "n2", 10 * MINUTE_MS)
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    assert cluster.put("n1", KEY, packed_as_one([Entry(("apples",), Kind.COUNTER, 1)])) is None
    assert cart(cluster, "n1", 1) == {"apples": 1}
    cluster.release()
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(cart(cluster, node) == {"apples": 6} for node in NODES)
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(cart(cluster, node) == {} for node in NODES)


def test_what_was_seen_is_removed_by_a_node_that_calls_it_ended(cluster: KernelCluster) -> None:
    add(cluster, "n1", "apples")
    cut_off(cluster, "n3")
    touch(cluster, "n1", 2 * HOUR_MS)
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    cluster.wires.clear()
    cluster.held.clear()
    assert cart(cluster, "n3", 1) == {}
    context = cluster.get("n1", KEY).context
    done(cluster.put("n3", KEY, packed_as_one([Removal(("apples",))]), context))
    cluster.pass_ms(3 * MINUTE_MS)
    assert all(cart(cluster, node) == {} for node in NODES)


def test_what_a_new_cart_has_followed_is_over_where_clocks_are_behind(
    cluster: KernelCluster,
) -> None:
    """In the last half second of a cart a node has called it ended. One whose clock is behind would
    show both, and let both live on."""
    add(cluster, "n1", "apples")
    cluster.machines[NodeId("n3")].clock_ahead_ms = -400
    (end_ms,) = cluster.record("n1", KEY).expiries.values()
    cluster.pass_ms(end_ms - 300 - BIRTH_MS - cluster.now_ms)
    assert cart(cluster) == {"apples": 1}
    add(cluster, "n1", "pears")
    assert all(cart(cluster, node) == {"pears": 1} for node in NODES)
    touch(cluster, "n3")
    add(cluster, "n3", "plums")
    assert all(cart(cluster, node) == {"pears": 1, "plums": 1} for node in NODES)


@pytest.mark.parametrize("touched", [False, True])
def test_a_new_cart_stays_alone_where_a_clock_is_behind_that_has_not_heard_of_it(
    cluster: KernelCluster, touched: bool
) -> None:
    """There the old one seems to live. A touch asks others first; a change waits for the end."""
    add(cluster, "n1", "apples")
    cluster.machines[NodeId("n3")].clock_ahead_ms = -400
    (end_ms,) = cluster.record("n1", KEY).expiries.values()
    cluster.pass_ms(end_ms - 300 - BIRTH_MS - cluster.now_ms)
    cut_off(cluster, "n3")
    add(cluster, "n1", "pears")
    cluster.wires.clear()
    cluster.held.clear()
    assert cart(cluster, "n3", 1) == {"apples": 1}
    if touched:
        touch(cluster, "n3")
    change = packed_as_one([Entry(("plums",), Kind.COUNTER, 1)])
    answer = cluster.put("n3", KEY, change)
    if isinstance(answer, Failed):
        assert not answer.unknown
        cluster.pass_ms(answer.retry_after_ms)
        answer = cluster.put("n3", KEY, change)
    done(answer)
    assert all(cart(cluster, node) == {"pears": 1, "plums": 1} for node in NODES)


def test_no_touch_is_taken_while_another_node_may_begin_a_new_cart(cluster: KernelCluster) -> None:
    """Its quorum may be read just before the new life is written, and the old one came back."""
    add(cluster, "n1", "apples")
    cluster.machines[NodeId("n3")].clock_ahead_ms = -400
    (end_ms,) = cluster.record("n1", KEY).expiries.values()
    cluster.pass_ms(end_ms - 300 - BIRTH_MS - cluster.now_ms)
    answer = cluster.touch("n3", KEY, 0)
    assert isinstance(answer, TouchResponse)
    assert not answer.found
    add(cluster, "n1", "pears")
    assert all(cart(cluster, node) == {"pears": 1} for node in NODES)
