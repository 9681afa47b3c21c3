"""The load meter against a plain count, and the slow log, in virtual time."""

import tracemalloc
from collections import Counter
from dataclasses import replace
from itertools import accumulate
from random import Random
from typing import Any

import pytest

from dynamo.config import builtin
from dynamo.coordination import load_meter
from dynamo.coordination.load_meter import SLOW_REQUESTS_MAX, LoadMeter, SlowEntry
from dynamo.messages.batch import BATCH_GET, BATCH_PUT, BatchGet, BatchPut
from dynamo.messages.kv import (
    DIGEST_ONLY,
    GET,
    PUT,
    REPEATED,
    REPLICA_GET,
    Get,
    Put,
)
from dynamo.messages.query import QUERY, Query
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut
from dynamo.model.keys import item_key
from dynamo.model.load import WRITE, Caller, KeyCount, MemberLoad, TableContents, TableTraffic, Wait
from dynamo.model.ranges import build_query_range
from dynamo.model.types import NodeId, PartitionId, TableId
from dynamo.operations.load.summary import LoadReport, summarize_load
from dynamo.records.record import operation_id
from dynamo.testing.cluster.in_memory import WALL_MS, InMemoryCluster

CONFIG = builtin(3)
TABLES = {table.id: table for table in CONFIG.tables}
CART, SESSION = (next(t.id for t in CONFIG.tables if t.name == n) for n in ("cart", "session"))
LEDGER = next(table.id for table in CONFIG.tables if table.is_strong)
APP = Caller("192.0.2.1", "python 7", "app")


def get(table: int, key: bytes) -> tuple[Any, ...]:
    return GET, 1, 0, 0, table, key, b"", 0, False, False


def put(table: int, key: bytes, value: bytes) -> tuple[Any, ...]:
    return PUT, 1, 0, 0, table, key, b"", None, value, b"", 0, False, False, 0


def build_meter() -> LoadMeter:
    meter = LoadMeter("n1")
    meter.find_caller = lambda *_: Caller()
    meter.on_slow = meter.on_read = lambda _: None
    return meter


def test_a_missing_callback_is_not_taken_for_a_malformed_message() -> None:
    with pytest.raises(AssertionError, match="never assigned"):
        LoadMeter("n1").count(Caller(), [get(CART, b"k")] * 100, TABLES, 0.0, 0.0)


def report(meter: LoadMeter, now_ms: float, seconds: int = 10) -> LoadReport:
    covered_s, rates, callers = meter.measure_rates(seconds, 0.0, now_ms)
    traffic = {TABLES[TableId(id)].name: each for id, each in rates.items()}
    contents = dict.fromkeys(traffic, TableContents())
    member = MemberLoad(covered_s, traffic, contents, callers=list(callers.items()))
    return summarize_load({"n1": member}, list(traffic), 1)


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("per_s", [50, 20_000])
def test_estimates_are_within_ten_percent(per_s: int) -> None:
    """A table with Zipf keys, beside one that gets a request a second."""
    meter, random, count = build_meter(), Random(per_s), 10 * per_s
    weights = list(accumulate(1 / rank for rank in range(1, 1001)))
    keys = random.choices([b"%d" % rank for rank in range(1000)], cum_weights=weights, k=count)
    for first in range(0, count, 10):
        frame = [get(CART, key) for key in keys[first : first + 7]]
        frame += [put(CART, key, bytes(1000)) for key in keys[first + 7 : first + 9]]
        frame += [put(CART, keys[first + 9], bytes(20))]
        meter.count(APP, frame, TABLES, 0.0, first * 1000 / per_s)
        if first % per_s == 0:
            meter.count(Caller("quiet"), [get(SESSION, b"s")], TABLES, 0.0, first * 1000 / per_s)
    load, exact = report(meter, 10_000.0), Counter(keys)
    cart = load.tables["cart"]
    assert (cart.reads_per_s, cart.writes_per_s) == (0.7 * per_s, 0.3 * per_s)
    assert [item.key for item in cart.hottest[:2]] == [b"0", b"1"]
    for item in cart.hottest:
        assert item.per_s == pytest.approx(exact[item.key] / 10, rel=0.1)
    sizes, shares = zip(*cart.value_sizes, strict=True)
    assert (*sizes, *shares) == pytest.approx((20, 1000, 1 / 3, 2 / 3), rel=0.1)
    assert [(item.key, item.per_s) for item in load.tables["session"].hottest] == [(b"s", 1.0)]
    assert [(each.host, each.per_s) for each in load.clients] == [(APP.host, per_s), ("quiet", 1)]
    assert [(each.user, each.per_s) for each in load.users] == [("app", per_s)]


def test_only_the_window_counts() -> None:
    meter = build_meter()
    for second in range(200):
        meter.count(APP, [get(CART, b"k")] * (100 if second < 170 else 10), TABLES, 0, second * 1e3)
    assert report(meter, 200_000.0).tables["cart"].reads_per_s == 10
    assert report(meter, 200_000.0, 60).tables["cart"].reads_per_s == 55
    assert report(meter, 270_000.0, 60).tables == {}


def test_a_direct_read_counts_once_and_any_part_of_it_can_be_slow() -> None:
    meter, key = build_meter(), item_key(PartitionId(0), CART, b"k\x00", b"s")
    for known in None, DIGEST_ONLY, REPEATED:
        meter.count(APP, [(REPLICA_GET, 1, key, known)], TABLES, 0.0 if known is None else 150.0, 1)
    assert report(meter, 1000.0).tables["cart"].reads_per_s == 1
    expected = "replica_read", b"k\x00", b"s", Wait("queue", ("n1",)), APP
    assert [(e.operation, e.key, e.sort_key, e.wait, e.caller) for e in meter.slow] == [
        expected
    ] * 2


def test_a_partial_count_is_extrapolated() -> None:
    for partitions, items in (0, None), (16, 400):
        contents = {"cart": TableContents(partitions, 100, 1000)}
        member = MemberLoad(10.0, {"cart": TableTraffic()}, contents)
        cart = summarize_load({"n1": member}, ["cart"], 64).tables["cart"]
        assert (cart.items, cart.counted_share) == (items, partitions / 64)


def test_latency_quantiles() -> None:
    meter, key = build_meter(), item_key(PartitionId(0), CART, b"k", b"")
    for took_ms in range(1, 1001):
        meter.time(WRITE, key, 0.0, took_ms / 10)
    took = report(meter, 1000.0).tables["cart"].latency[WRITE]
    assert (took.p50_ms, took.p99_ms) == pytest.approx((50, 99), rel=0.05)


@pytest.mark.parametrize(
    "message",
    [
        (),
        ([],),
        (GET,),
        get([], b"k"),
        get(CART, "k"),
        get(CART, 5),
        get(99, b"k"),
        (REPLICA_GET, 1, 5, None),
    ],
)
def test_malformed_messages_name_no_key(message: Any) -> None:
    meter = build_meter()
    for took_ms in (0.0, 500.0) * 10:
        meter.count(APP, [message], TABLES, took_ms, 1.0)
    assert not any(table.hottest for table in report(meter, 2.0).tables.values())
    assert not meter.slow


def test_a_malformed_batch_leaves_later_samples_alone() -> None:
    meter = build_meter()
    for rows in [(1, 2)] * 3, [(b"k", b"")]:
        meter.count(APP, [(BATCH_GET, 1, 0, 0, CART, rows, 0)], TABLES, 0.0, 1.0)
    assert meter.measure_rates(10, 0.0, 1000.0)[1][CART].keys == [KeyCount(b"k", b"", 1.0, 0.0)]


@pytest.mark.slow
def test_memory_is_bounded() -> None:
    """Every request has a new caller and a new key of the largest size, in 200 tables."""
    tables = {TableId(id): replace(TABLES[CART], id=TableId(id)) for id in range(1, 201)}
    tracemalloc.start()
    meter = build_meter()
    for number in range(14_500):
        now_ms = min(number * 5.0, 64_000.0)
        message = put(number % 200 + 1, b"%02000d" % number, bytes(number % 1000))
        meter.count(Caller("host", f"{number:0256}"), [message], tables, 200.0, now_ms)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak_bytes < 6 << 20
    assert len(meter.slow) == SLOW_REQUESTS_MAX
    callers = meter.measure_rates(60, 0.0, 64_000.0)[2]
    assert len(callers) <= load_meter.CALLERS_MAX + 31 * (load_meter.KEPT_CALLERS_MAX + 1)
    assert sum(callers.values()) == pytest.approx((14_500 - 800) / 60)


def build_request(cluster: InMemoryCluster, kind: str) -> Any:
    operations = [operation_id(WALL_MS << 16, 1, number) for number in range(4)]
    head, keys = (cluster.next_id(), 1000, 0), [b"k", b"l", b"m", b"n"]
    writes = tuple(
        (k, b"", None, b"v", op, False, 0) for k, op in zip(keys, operations, strict=True)
    )
    span = build_query_range(cluster.place(b"k")[0], CART, b"k", sort_key_bytes_max=9).span
    return {
        "put": Put(PUT, *head, CART, b"k", b"", None, b"v", operations[0], 3),
        "get": Get(GET, *head, CART, b"k", b"", 3),
        "batch put": BatchPut(BATCH_PUT, *head, CART, writes, 3),
        "batch get": BatchGet(BATCH_GET, *head, CART, tuple((key, b"") for key in keys), 3),
        "query": Query(QUERY, *head, *span, 10, 3),
        "strong put": StrongPut(STRONG_PUT, *head, LEDGER, b"k", b"", -1, b"v", operations[0]),
        "strong get": StrongGet(STRONG_GET, *head, LEDGER, b"k", b""),
    }[kind]


def delay(kind: str, late: set[str], delay_ms: float, rounds: int = 0) -> list[SlowEntry]:
    """Send a request to n1, and hold its messages to the `late` nodes after so many rounds."""
    cluster = InMemoryCluster(CONFIG, validate=True)
    cluster.start_all()
    cluster.link_all()
    cluster.settle()
    cluster.feed_message("n1", build_request(cluster, kind))
    for _ in range(rounds):
        cluster.deliver_round()
        cluster.persist()
    held = [each for each in cluster.wires if each.to in late]
    cluster.wires = [each for each in cluster.wires if each.to not in late]
    cluster.settle()
    cluster.now_ms += delay_ms
    if delay_ms > 1000:
        cluster.fire_timers()
    cluster.wires += held
    cluster.settle()
    return list(cluster.cores[NodeId("n1")].kernel.state.load.slow)


@pytest.mark.parametrize(
    ("kind", "operation", "phase", "items"),
    [
        ("put", "write", "write", 1),
        ("get", "read", "read", 1),
        ("batch put", "write", "write", 4),
        ("batch get", "read", "read", 4),
        ("query", "query", "read", 1),
    ],
)
def test_a_slow_request_names_its_replica(
    kind: str, operation: str, phase: str, items: int
) -> None:
    assert delay(kind, {"n3"}, 99) == []
    entries = delay(kind, {"n3"}, 150)
    assert {(e.operation, e.took_ms, e.wait, e.failed) for e in entries} == {
        (operation, 150, Wait(phase, ("n3",)), False)
    }
    assert sum(each.items for each in entries) == items
    assert (b"k", b"") in [(each.key, each.sort_key) for each in entries]


@pytest.mark.parametrize(
    ("kind", "rounds", "phase"),
    [("strong get", 0, "read"), ("strong put", 0, "prepare"), ("strong put", 2, "accept")],
)
@pytest.mark.parametrize("delay_ms", [150, 1500])
def test_a_slow_strong_request_names_its_phase(
    kind: str, rounds: int, phase: str, delay_ms: int
) -> None:
    assert delay(kind, {"n3"}, delay_ms, rounds) == [], "a majority does not need n3"
    (entry,) = delay(kind, {"n2", "n3"}, delay_ms, rounds)
    assert (entry.wait.phase, sorted(entry.wait.nodes)) == (phase, ["n2", "n3"])
    assert (entry.key, entry.failed) == (b"k", delay_ms > 1000)


@pytest.mark.parametrize("kind", ["put", "get", "query", "batch put"])
def test_a_timeout_is_logged(kind: str) -> None:
    entry = delay(kind, {"n3"}, 1500)[0]
    assert (entry.failed, entry.wait.nodes) == (True, ("n3",))
