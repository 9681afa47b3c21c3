"""One wrong clock neither expires a value early nor keeps it, and fails no request."""

from dataclasses import replace
from typing import Any

import pytest
from clusters.disk_cluster import SESSION, DiskCluster, done, small

from dynamo.crdt.documents import read_as_python
from dynamo.crdt.entries import Entry, Kind, encode_changes
from dynamo.errors import Code
from dynamo.messages.register_reads import REGISTER_GETS, VALUES, RegisterGets
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.model.cluster_time import STEP_HOLD_MS, ClockReading
from dynamo.model.types import Instant, NodeId
from dynamo.records.codec import decode_document_value
from dynamo.strong.register import ANY_VERSION

KEY, TTL_MS = b"alice", 20_000
MINUTE_MS, YEAR_MS = 60_000, 365 * 86_400_000
ERRORS_MS = [10 * MINUTE_MS, -10 * MINUTE_MS, 3 * YEAR_MS, -3 * YEAR_MS]


def new_cluster(nodes: int = 3) -> DiskCluster:
    config = small(nodes)
    timing = replace(config.timing, probe_interval_ms=2000, exchange_interval_ms=2000)
    return DiskCluster(config=replace(config, timing=timing))


def set_clock(cluster: DiskCluster, node: str, ahead_ms: int) -> None:
    cluster.machines[NodeId(node)].clock_ahead_ms = ahead_ms


def read_clock(cluster: DiskCluster, node: str) -> tuple[str, int]:
    status = cluster.kernel(node).status()["clock"]
    return status["source"], status["ahead_ms"]


def check_lifetime(cluster: DiskCluster, left_ms: int = TTL_MS) -> None:
    cluster.pass_ms(left_ms - 1000)
    assert all(cluster.values(node, KEY, table=SESSION) == [b"v"] for node in cluster.cores)
    cluster.pass_ms(1100)
    assert all(cluster.values(node, KEY, table=SESSION) == [] for node in cluster.cores)


@pytest.mark.parametrize("error_ms", ERRORS_MS)
@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize("restarts", [False, True])
def test_ttl_is_exact_through_a_node_with_a_wrong_clock(
    error_ms: int, nodes: int, restarts: bool
) -> None:
    cluster = new_cluster(nodes)
    set_clock(cluster, "n1", error_ms)
    if restarts:
        cluster.stop("n1")
        cluster.start("n1")
    done(cluster.put("n1", KEY, b"v", table=SESSION, ttl_ms=TTL_MS))
    check_lifetime(cluster)
    assert [read_clock(cluster, node)[1] for node in ("n1", "n2")] == [error_ms, 0]


@pytest.mark.parametrize("error_ms", ERRORS_MS)
def test_a_node_that_is_cut_off_keeps_the_cluster_time(error_ms: int) -> None:
    cluster = new_cluster()
    cluster.stop("n2")
    cluster.stop("n3")
    set_clock(cluster, "n1", error_ms)
    done(cluster.put("n1", KEY, b"v", table=SESSION, ttl_ms=TTL_MS, w=1))
    assert read_clock(cluster, "n1") == ("holdover", error_ms)
    cluster.start("n2")
    check_lifetime(cluster)


@pytest.mark.parametrize("error_ms", ERRORS_MS)
def test_two_clocks_that_disagree_from_the_start_expire_nothing_early(error_ms: int) -> None:
    cluster = new_cluster(2)
    done(cluster.put("n2", b"older", b"v", table=SESSION, ttl_ms=TTL_MS))
    cluster.stop("n1")
    cluster.stop("n2")
    set_clock(cluster, "n1", error_ms)
    cluster.start("n1")
    assert read_clock(cluster, "n1") == ("unchecked", 0)
    cluster.start("n2")
    operation = cluster.operation(min(error_ms, 0))  # clients follow the nodes' time
    done(cluster.put("n1", KEY, b"v", None, operation, table=SESSION, ttl_ms=TTL_MS))
    cluster.pass_ms(5000)
    assert read_clock(cluster, "n2")[0] == "disputed"
    set_clock(cluster, "n1", 0)
    cluster.pass_ms(TTL_MS - 6000)
    assert read_clock(cluster, "n2") == ("majority", 0)
    assert [cluster.values("n1", key, table=SESSION) for key in (KEY, b"older")] == [[b"v"]] * 2


def test_a_node_that_starts_alone_restarts_no_document_by_its_own_clock() -> None:
    cluster = new_cluster()

    def add_one() -> Any:
        change = encode_changes([Entry(("visits",), Kind.COUNTER, 1)])
        return cluster.put("n1", KEY, change, table=document, w=1, ttl_ms=10 * MINUTE_MS)

    (document,) = [table.id for table in cluster.config.tables if table.conflict_rule == "crdt"]
    done(add_one())
    for node in cluster.machines:
        cluster.stop(node)
    set_clock(cluster, "n1", YEAR_MS)
    cluster.start("n1")
    refusal = add_one()
    for node in "n2", "n3":
        cluster.start(node)
    done(add_one())
    entries = map(decode_document_value, cluster.values("n1", KEY, table=document))
    assert read_as_python(entries, (), bytes) == {"visits": 2}
    assert refusal.code == Code.NOT_SERVING


@pytest.mark.slow
def test_a_node_that_starts_alone_deletes_nothing_by_its_own_clock() -> None:
    config = small(3)
    single = tuple(replace(table, n=1, r=1, w=1) for table in config.tables if table.id == SESSION)
    timing = replace(config.timing, probe_interval_ms=2000, exchange_interval_ms=2000)
    cluster = DiskCluster(config=replace(config, tables=single, timing=timing))
    (owner,) = cluster.ring.preference_list(cluster.place(KEY, SESSION)[0], 1)
    done(cluster.put(owner, KEY, b"v", table=SESSION, ttl_ms=10 * MINUTE_MS))
    for node in cluster.machines:
        cluster.stop(node)
    set_clock(cluster, owner, YEAR_MS)
    cluster.start(owner)
    cluster.pass_ms(3 * MINUTE_MS)
    for node in sorted(cluster.machines.keys() - {owner}):
        cluster.start(node)
    assert cluster.values(owner, KEY, table=SESSION) == [b"v"]


@pytest.mark.parametrize("error_ms", ERRORS_MS)
def test_a_single_node_ignores_a_step_of_its_clock(error_ms: int) -> None:
    cluster = new_cluster(1)
    done(cluster.put("n1", KEY, b"v", table=SESSION, ttl_ms=TTL_MS))
    set_clock(cluster, "n1", error_ms)
    done(cluster.put("n1", b"during", b"v", table=SESSION, ttl_ms=2 * TTL_MS))
    check_lifetime(cluster)
    set_clock(cluster, "n1", 0)
    assert cluster.values("n1", b"during", table=SESSION) == [b"v"]
    assert read_clock(cluster, "n1") == ("local", 0)


def test_a_single_node_follows_a_step_that_lasts() -> None:
    cluster = new_cluster(1)
    done(cluster.put("n1", KEY, b"v", table=SESSION, ttl_ms=2 * STEP_HOLD_MS))
    set_clock(cluster, "n1", YEAR_MS)
    done(cluster.put("n1", b"during", b"v", table=SESSION, ttl_ms=2 * STEP_HOLD_MS))
    cluster.now_ms += STEP_HOLD_MS
    assert [cluster.values("n1", key, table=SESSION) for key in (KEY, b"during")] == [[], [b"v"]]


def test_a_clock_that_is_years_ahead_makes_no_later_write_lose() -> None:
    cluster = new_cluster()
    set_clock(cluster, "n1", 3 * YEAR_MS)
    cluster.pass_ms(5000)
    assert cluster.put("n1", KEY, b"future", None, cluster.operation(YEAR_MS), table=SESSION).code
    done(cluster.put("n1", KEY, b"first", table=SESSION))
    done(cluster.put("n2", KEY, b"second", table=SESSION))
    assert cluster.values("n1", KEY, 3, table=SESSION) == [b"second"]


@pytest.mark.parametrize("jump_ms", [10 * MINUTE_MS, 3 * YEAR_MS])
@pytest.mark.parametrize("nodes", [2, 3])
def test_a_jump_of_the_monotonic_clock_deletes_no_strong_item(
    monkeypatch: pytest.MonkeyPatch, jump_ms: int, nodes: int
) -> None:
    def read_clocks(name: NodeId) -> Instant:
        error_ms = jump_ms if name == "n1" else 0
        monotonic_ms, wall_ms = DiskCluster.now(cluster, name)
        return Instant(monotonic_ms + error_ms, wall_ms + error_ms)

    def get(at: str) -> bytes | None:
        return cluster.ask(at, StrongGet(STRONG_GET, cluster.next_id(), 0, 0, *item)).payload

    cluster = new_cluster(nodes)
    item = next(table.id for table in cluster.config.tables if table.is_strong), KEY, b""
    fields = *item, ANY_VERSION, b"v", cluster.operation(), False
    put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, *fields, ttl_ms=TTL_MS)
    assert cluster.ask("n2", put).version
    cluster.cores["n1"].clock.expect_timers()
    monkeypatch.setattr(cluster, "now", read_clocks)
    assert [get("n1"), get("n2")] == [b"v"] * 2
    cluster.fire_timers()
    cluster.settle()
    assert read_clock(cluster, "n1") == ("majority" if nodes == 3 else "holdover", jump_ms)
    assert get("n1") == b"v"
    cluster.now_ms += TTL_MS + 1000
    assert get("n1") is None


def test_a_jump_of_a_few_seconds_is_noticed_before_and_at_the_next_event() -> None:
    cluster = new_cluster()
    item = next(table.id for table in cluster.config.tables if table.is_strong), KEY, b""
    fields = *item, ANY_VERSION, b"v", cluster.operation(), False
    assert cluster.ask("n1", StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, *fields, ttl_ms=3000))
    clock, (monotonic_ms, wall_ms) = cluster.cores["n1"].clock, cluster.now("n1")
    clock.expect_timers()
    assert clock.is_checked_at(monotonic_ms + 2000)
    assert not clock.is_checked_at(monotonic_ms + 5000)
    jumped = Instant(monotonic_ms + 5000.5, wall_ms + 5000)
    cluster.now = lambda name: jumped if name == "n1" else Instant(monotonic_ms, wall_ms)
    assert cluster.ask("n1", StrongGet(STRONG_GET, cluster.next_id(), 0, 0, *item)).payload == b"v"


def test_an_unchecked_node_neither_returns_nor_deletes_an_item_that_seems_expired() -> None:
    def put(expected: int) -> Any:
        fields = *item, expected, b"v", cluster.operation(), False, TTL_MS
        return cluster.ask("n1", StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, *fields))

    def get() -> Any:
        return cluster.ask("n1", StrongGet(STRONG_GET, cluster.next_id(), 0, 0, *item))

    cluster = new_cluster()
    item = next(table.id for table in cluster.config.tables if table.is_strong), KEY, b""
    assert put(ANY_VERSION).version
    cluster.now_ms += MINUTE_MS
    assert [get().code, put(0).code] == [Code.NOT_SERVING] * 2
    keys = (cluster.place(KEY, item[0])[1],)
    direct = RegisterGets(REGISTER_GETS, cluster.next_id(), VALUES, keys, 1)
    assert cluster.ask("n1", direct).payloads == (None,)
    cluster.pass_ms(3000)
    assert get().payload is None


def test_a_paused_node_does_not_return_to_its_wrong_clock() -> None:
    cluster = new_cluster()
    done(cluster.put("n1", KEY, b"v", table=SESSION, ttl_ms=10 * MINUTE_MS))
    set_clock(cluster, "n1", YEAR_MS)
    cluster.pass_ms(5000)
    cluster.now_ms += MINUTE_MS
    assert cluster.values("n1", KEY, table=SESSION) == [b"v"]
    assert read_clock(cluster, "n1") == ("unchecked", YEAR_MS)


def test_a_handshake_that_waited_through_a_pause_does_not_set_the_time_back() -> None:
    cluster = new_cluster()
    clock, (monotonic_ms, wall_ms) = cluster.cores["n1"].clock, cluster.now("n1")
    clock.expect_timers()
    resumed = Instant(monotonic_ms + 30_000, wall_ms + 30_000)
    clock.convert(resumed)
    stale = ClockReading(wall_ms + 2000, wall_ms + 2000, is_confirmed=True)
    clock.learn_from_handshake(NodeId("n2"), stale, resumed.monotonic_ms)
    assert (clock.convert(resumed), clock.is_checked()) == (resumed, False)
    fresh = ClockReading(resumed.wall_ms, resumed.wall_ms, is_confirmed=True)
    clock.learn(NodeId("n2"), fresh, 1.0, resumed.monotonic_ms + 1)
    assert clock.status() == {"source": "majority", "ahead_ms": 0}
