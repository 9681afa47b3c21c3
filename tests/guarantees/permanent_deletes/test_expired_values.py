"""P6: expired values never return, and values touched in time survive.

See design/records.md#expiry.
"""

from dataclasses import replace

import pytest
from clusters.disk_cluster import CART, SESSION, DiskCluster, done, small

from dynamo.errors import Code
from dynamo.messages.batch import BATCH_GET, BATCH_PUT, BatchGet, BatchPut
from dynamo.messages.kv import REPLICA_PUT, Failed, ReplicaPut
from dynamo.messages.ttl import FOREVER_MS, TouchResponse
from dynamo.model.types import NodeId, TableId
from dynamo.ports import MEMORY_FULL
from dynamo.records.codec import encode_record
from dynamo.storage.engine import LogEngine

KEY = b"alice"
NODES = ("n1", "n2", "n3")
MINUTE_MS, HOUR_MS = 60_000, 3_600_000
TTL_MS = 30 * MINUTE_MS


def new_cluster(
    ttl: str | None = None, durability: str = "fsync", gossip_ms: int = HOUR_MS, count: int = 3
) -> DiskCluster:
    """Anti-entropy runs every minute and tombstones are collected after an hour."""
    config = small(count)
    timing = replace(
        config.timing,
        exchange_interval_ms=MINUTE_MS,
        tombstone_age_ms=HOUR_MS,
        probe_interval_ms=gossip_ms,
        ping_interval_ms=HOUR_MS,
        idle_timeout_ms=2 * HOUR_MS,
    )
    tables = (replace(config.tables[0], ttl=ttl), *config.tables[1:])
    nodes = tuple(replace(node, durability=durability) for node in config.nodes)
    return DiskCluster(count, replace(config, timing=timing, tables=tables, nodes=nodes))


def touched(answer: object) -> bool:
    assert isinstance(answer, TouchResponse), answer
    return answer.found


def is_gone(cluster: DiskCluster, key: bytes, table: TableId = CART) -> bool:
    """Return whether no owner stores a record or tombstone."""
    engines = [cluster.machines[NodeId(node)].engine for node in NODES]
    return all(e is not None and e.get(cluster.place(key, table)[1]) is None for e in engines)


@pytest.mark.slow
@pytest.mark.parametrize("table", [CART, SESSION])
def test_value_expires_and_is_eventually_collected(table: TableId) -> None:
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", table=table, ttl_ms=TTL_MS))
    done(cluster.put("n1", b"bob", b"pears", table=table))
    cluster.pass_ms(TTL_MS - MINUTE_MS)
    assert all(cluster.values(node, KEY, table=table) == [b"apples"] for node in NODES)
    cluster.pass_ms(MINUTE_MS)
    assert all(cluster.values(node, KEY, table=table) == [] for node in NODES)
    cluster.pass_ms(10 * MINUTE_MS)
    for node in NODES:
        assert all(v.payload is None for v in cluster.record(node, KEY, table).values)
    assert sum(machine.metrics.values_expired for machine in cluster.machines.values()) == 1
    cluster.pass_ms(2 * HOUR_MS)
    assert is_gone(cluster, KEY, table)
    assert cluster.values("n2", b"bob", table=table) == [b"pears"]


@pytest.mark.slow
def test_put_ttl_overrides_the_table_default() -> None:
    cluster = new_cluster(ttl="30m")
    done(cluster.put("n1", b"usual", b"v"))
    done(cluster.put("n1", b"short", b"v", ttl_ms=MINUTE_MS))
    done(cluster.put("n1", b"long", b"v", ttl_ms=FOREVER_MS))
    live_keys = []
    for ms in (MINUTE_MS, TTL_MS, HOUR_MS):
        cluster.pass_ms(ms)
        live_keys.append([k for k in (b"usual", b"short", b"long") if cluster.values("n2", k)])
    assert live_keys == [[b"usual", b"long"], [b"long"], [b"long"]]


@pytest.mark.slow
@pytest.mark.parametrize("crashed", ["", "n3"])
def test_batch_items_keep_their_own_ttls(crashed: str) -> None:
    """This includes items that fall back to single puts because an owner fails."""
    cluster = new_cluster(ttl="30m", count=4)
    ttls = {b"usual": 0, b"short": MINUTE_MS, b"long": FOREVER_MS}
    writes = tuple((k, b"", None, b"v", cluster.operation(), False, ttls[k]) for k in ttls)
    cluster.feed_message("n1", BatchPut(BATCH_PUT, 900, 0, 0, CART, writes, 0))
    if crashed:
        cluster.crash(crashed)
    live_keys = []
    for number, ms in enumerate((MINUTE_MS // 2, MINUTE_MS, TTL_MS)):
        cluster.pass_ms(ms)
        items = tuple((key, b"") for key in ttls)
        cluster.feed_message("n2", BatchGet(BATCH_GET, number, 0, 0, CART, items, 0))
        cluster.settle()
        found = zip(ttls, cluster.answers[number].answers, strict=True)
        live_keys.append([key for key, answer in found if answer.payloads])
    assert live_keys == [[b"usual", b"short", b"long"], [b"usual", b"long"], [b"long"]]


@pytest.mark.slow
def test_touch_extends_live_values_only() -> None:
    cluster = new_cluster(ttl="30m")
    done(cluster.put("n1", KEY, b"apples"))
    for number in range(4):
        cluster.pass_ms(20 * MINUTE_MS)
        assert touched(cluster.touch(NODES[number % 3], KEY))
    cluster.pass_ms(29 * MINUTE_MS)
    assert cluster.values("n3", KEY) == [b"apples"]
    cluster.pass_ms(MINUTE_MS)
    assert not touched(cluster.touch("n1", KEY))
    assert not touched(cluster.touch("n1", b"nobody"))
    assert cluster.values("n3", KEY) == []


def test_touch_is_refused_within_the_skew_limit_of_expiry() -> None:
    """Another node may already have reported the value as expired."""
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=MINUTE_MS))
    cluster.pass_ms(MINUTE_MS - cluster.config.timing.skew_ms_max)
    assert not touched(cluster.touch("n2", KEY, MINUTE_MS))
    assert cluster.values("n2", KEY) == [b"apples"]


@pytest.mark.slow
def test_touch_extends_a_value_that_its_coordinator_missed() -> None:
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"old", ttl_ms=TTL_MS))
    cluster.hold("n1", "n3")
    done(cluster.put("n1", KEY, b"new", cluster.get("n1", KEY).context, ttl_ms=TTL_MS))
    cluster.held.clear()
    cluster.wires.clear()
    assert cluster.record("n3", KEY).values[0].payload == b"old"
    assert touched(cluster.touch("n3", KEY, HOUR_MS))
    cluster.pass_ms(TTL_MS + MINUTE_MS)
    assert all(cluster.values(node, KEY) == [b"new"] for node in NODES)


def isolate(cluster: DiskCluster, node: str) -> None:
    for other in NODES:
        if other != node:
            cluster.hold(node, other)
            cluster.hold(other, node)


@pytest.mark.slow
def test_expiry_and_touch_on_opposite_sides_of_a_partition() -> None:
    """The side that missed the touch hides the value but does not delete it."""
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=TTL_MS))
    isolate(cluster, "n1")
    assert touched(cluster.touch("n2", KEY, 2 * HOUR_MS))
    cluster.pass_ms(HOUR_MS)
    assert cluster.values("n1", KEY, 1) == []
    assert cluster.values("n3", KEY, 1) == [b"apples"]
    cluster.release()
    cluster.pass_ms(10 * MINUTE_MS)
    assert all(cluster.values(node, KEY, 1) == [b"apples"] for node in NODES)


def test_touch_that_syncs_too_late_is_not_acknowledged() -> None:
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=1_000))
    for machine in cluster.machines.values():
        machine.disk_stopped = True
    id = cluster.touch("n1", KEY, HOUR_MS, settle=False)
    cluster.pass_ms(700)
    for machine in cluster.machines.values():
        machine.disk_stopped = False
    cluster.settle()
    answer = cluster.answers[id]
    assert isinstance(answer, Failed)
    assert (answer.code, answer.unknown) == (Code.DEADLINE_EXCEEDED, True)


@pytest.mark.slow
def test_reaper_waits_for_an_unreachable_owner() -> None:
    """That owner might hold a touch that the others missed."""
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=TTL_MS))
    cluster.crash("n3")
    cluster.pass_ms(3 * HOUR_MS)
    assert cluster.record("n1", KEY).expiries
    cluster.start("n3")
    cluster.pass_ms(3 * HOUR_MS)
    assert is_gone(cluster, KEY)


@pytest.mark.slow
def test_reaper_pauses_while_the_memtable_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    """Deletes need memtable space too, and only a checkpoint frees it."""
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=TTL_MS))
    cluster.pass_ms(TTL_MS - MINUTE_MS)
    with monkeypatch.context() as full:
        full.setattr(LogEngine, "refusal", lambda _: MEMORY_FULL)
        cluster.pass_ms(11 * MINUTE_MS)
        assert cluster.record("n1", KEY).expiries
    cluster.pass_ms(10 * MINUTE_MS)
    assert not cluster.record("n1", KEY).expiries


@pytest.mark.slow
def test_late_copy_does_not_revive_an_expired_value() -> None:
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=TTL_MS))
    old = encode_record(cluster.record("n1", KEY))
    for wait_ms in (TTL_MS + 10 * MINUTE_MS, 3 * HOUR_MS):
        cluster.pass_ms(wait_ms)
        for node, other in (("n1", "n2"), ("n2", "n3"), ("n3", "n1")):
            late = ReplicaPut(REPLICA_PUT, 8, cluster.place(KEY)[1], old, b"")
            cluster.feed_message(node, late, NodeId(other))
            cluster.settle()
            assert cluster.values(node, KEY, 1) == []
    assert is_gone(cluster, KEY)


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize("durability", ["memory", "interval"])
def test_values_and_tombstones_are_removed_without_fsync(durability: str) -> None:
    cluster = new_cluster(durability=durability)
    done(cluster.put("n1", KEY, bytes(1000), ttl_ms=TTL_MS))
    cluster.pass_ms(TTL_MS + 10 * MINUTE_MS)
    assert all(not cluster.record(node, KEY).values for node in NODES)
    cluster.pass_ms(HOUR_MS + 10 * MINUTE_MS)
    assert is_gone(cluster, KEY)


@pytest.mark.slow
def test_fast_clock_deletes_nothing_early() -> None:
    cluster = new_cluster(gossip_ms=10_000)
    done(cluster.put("n2", KEY, b"apples", ttl_ms=TTL_MS))
    cluster.machines[NodeId("n1")].clock_ahead_ms = 24 * HOUR_MS
    cluster.pass_ms(TTL_MS - MINUTE_MS)
    assert cluster.values("n2", KEY) == [b"apples"]
    assert cluster.values("n1", KEY) == [b"apples"]


@pytest.mark.slow
def test_only_expired_siblings_are_deleted() -> None:
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"apples", ttl_ms=TTL_MS))
    done(cluster.put("n2", KEY, b"pears"))
    cluster.pass_ms(TTL_MS + 10 * MINUTE_MS)
    assert [v.payload for v in cluster.record("n3", KEY).values] == [b"pears"]


@pytest.mark.parametrize("ttl_ms", [999, -2, 1 << 50])
def test_out_of_range_ttl_is_rejected(ttl_ms: int) -> None:
    cluster = new_cluster()
    for answer in (cluster.put("n1", KEY, b"v", ttl_ms=ttl_ms), cluster.touch("n1", KEY, ttl_ms)):
        assert isinstance(answer, Failed)
        assert answer.code == Code.INVALID_REQUEST
    assert isinstance(cluster.touch("n1", KEY), Failed), "neither the table nor the touch has a TTL"
