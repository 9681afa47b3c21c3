"""Repair passes between two regions of one node each: what a match proves, and the bounds."""

from collections import deque
from collections.abc import Callable
from itertools import count
from types import SimpleNamespace
from typing import Any

import pytest
from clusters.hint_holder import damage
from fakes.lone_replica import build_replica
from fakes.read_counter import count_reads
from hypothesis import given, settings
from hypothesis import strategies as st
from samples.records import record

from dynamo.config import ClusterConfig, NodeConfig, TableConfig
from dynamo.kernel.node_core import build_initial_topology
from dynamo.limits import Limits, Timing
from dynamo.merkle.sketch import KeySketch
from dynamo.merkle.tree import leaf_of
from dynamo.messages.passes import (
    FETCH_ITEMS,
    HASHES,
    PULL_ITEMS,
    UNAVAILABLE,
    FetchItems,
    PassDeclined,
    PulledItems,
    PullItems,
)
from dynamo.messages.registry import parse
from dynamo.metrics import Metrics
from dynamo.model.keys import item_key, partition_bounds
from dynamo.model.types import Instant, ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import COPIED, DISK_FULL
from dynamo.records.codec import decode_record
from dynamo.records.record import RetryWindow, supersedes
from dynamo.repair.anti_entropy.trees import ROWS_MAX
from dynamo.repair.passes.backlog import LocalBacklog
from dynamo.repair.passes.puller import ALL_LEAVES, TASKS_MAX
from dynamo.repair.passes.records import RecordPasses
from dynamo.repair.passes.responder import PAGE_BYTES_MAX
from dynamo.repair.passes.service import DEFERRAL_MS_MAX
from dynamo.repair.state import build_repair_state
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.testing.cluster.cluster import build_first_ring

EU, US = NodeId("eu1"), NodeId("us1")
SHARED = TableConfig("cart", TableId(1), r=1, w=1, regions=(("eu", 1), ("us", 1)))
KEPT = TableConfig("cards", TableId(2), r=1, w=1, regions=(("eu", 1),))
NODES = (NodeConfig(EU, 7400, region="eu"), NodeConfig(US, 7401, region="us"))
CONFIG = ClusterConfig("test", "local", NODES, (SHARED, KEPT), 32)
TOPOLOGY = build_initial_topology(build_first_ring(CONFIG, 2), CONFIG)
BOTH, ONLY_EU = (table.placement for table in TOPOLOGY.schema.effective_tables())
PARTITION = PartitionId(3)
TREE = PARTITION, BOTH
KIB = bytes(1024)


def key_of(number: int, table: TableConfig = SHARED, partition: int = PARTITION) -> ItemKey:
    return item_key(PartitionId(partition), table.id, b"key %d" % number, b"")


class Node:
    def __init__(self, name: NodeId, now: Callable[[], Instant]) -> None:
        self.store, self.ready = MemoryEngine(), set(range(CONFIG.partitions))
        tables, metrics = TOPOLOGY.schema.effective_tables(name[:2]), Metrics()
        writer = SimpleNamespace(node=name, actor=f"{name}/a", forget=lambda partition: None)
        self.state = build_repair_state(self.store, TOPOLOGY.ring, writer, tables)
        self.trees = self.state.trees
        while self.trees.unbuilt_count():
            self.trees.grow()
        replica = build_replica(
            self.trees,
            self.state.stable_vectors,
            self.ready,
            tables={table.id: table for table in tables},
            window=RetryWindow(Limits().operations_max, Limits().retry_window_ms),
            metrics=metrics,
        )
        self.absorb, ids = replica.repair, count(1).__next__
        self.local = SimpleNamespace(
            me=name, ring=TOPOLOGY.ring, epoch=1, timing=Timing(), metrics=metrics
        )
        self.passes = RecordPasses(
            self.local,
            self.state,
            self.ready,
            self.absorb,
            ids,
            now,
            lambda _: 80,
            backlog=LocalBacklog(),
        )
        self.passes.is_backlog_arriving = lambda: False
        self.handlers = self.passes.handlers()


class Pair:
    """us pulls from eu."""

    def __init__(self) -> None:
        self.now = Instant(1000.0, 1_700_000_000_000)
        self.eu, self.us = Node(EU, lambda: self.now), Node(US, lambda: self.now)
        self.responses: list[Any] = []
        self.in_flight_max = 0
        self.before_response: Callable[[Any], object] = lambda _: None
        self.is_syncing = True

    def run(self, time_ms: float = 5000) -> bool:
        """Let time pass, and return whether TREE has matched."""
        passes, requests = self.us.passes, deque[Any]()
        until_ms = self.now.monotonic_ms + time_ms
        while self.now.monotonic_ms < until_ms:
            requests += passes.advance({EU}, self.now.monotonic_ms)
            while requests:
                self.in_flight_max = max(self.in_flight_max, len(requests))
                response = self.ask(requests.popleft().message)
                requests += self.us.handlers[type(response)](EU, response, self.now)
                passes.validate()
            if self.is_syncing and (group := self.us.store.take_group()) is not None:
                for token in filter(None, self.us.store.synced(group)):
                    token.then(self.now.monotonic_ms)
            self.now = self.now._replace(monotonic_ms=min(passes.deadline(), until_ms))
        return self.us.state.in_sync.matched_ms(EU, TREE) > 0

    def ask(self, request: Any) -> Any:
        self.before_response(request)
        handler = self.eu.handlers[type(request)]
        (send,) = handler(US, parse(tuple(request)), self.now)
        self.responses.append(parse(tuple(send.message)))
        return send.message

    def list_pages(self) -> list[PulledItems]:
        return [each for each in self.responses if isinstance(each, PulledItems)]


WRITES = st.lists(
    st.tuples(
        st.booleans(), st.integers(0, 12), st.integers(1, 4), st.sampled_from(["a/1", "b/1"])
    ),
    max_size=40,
)


@pytest.mark.compiled
@pytest.mark.slow
@settings(max_examples=25)
@given(before=WRITES, during=WRITES)
def test_one_pass_brings_all_that_the_peer_had_at_its_start(before, during) -> None:
    def write(is_eu: bool, key: int, counter: int, actor: str) -> None:
        (pair.eu if is_eu else pair.us).absorb(key_of(key), record(counter, KIB, actor))

    def keep_writing(_: object) -> None:
        write(True, 0, next(hot), "c/1")
        for each in during[-4:]:
            write(*during.pop(during.index(each)))

    pair, hot = Pair(), count(1)
    for each in before:
        write(*each)
    expected = pair.eu.store.scan(*partition_bounds(PARTITION), 100)
    pair.before_response = keep_writing
    assert pair.run()
    assert pair.us.local.metrics.exchanges == 1
    for key, data in expected:
        assert supersedes(decode_record(pair.us.store.get(key)), decode_record(data))


def test_an_older_version_at_the_peer_is_not_sent() -> None:
    pair = Pair()
    pair.eu.absorb(key_of(1), record(1, KIB))
    pair.us.absorb(key_of(1), record(2, KIB))
    assert pair.run()
    assert [(len(page.headers), len(page.items)) for page in pair.list_pages()] == [(1, 0)]


def test_a_match_waits_until_the_records_are_durable() -> None:
    pair = Pair()
    pair.eu.absorb(key_of(1), record(1))
    pair.is_syncing = False
    assert not pair.run()
    assert pair.us.store.get(key_of(1)) == record(1)
    pair.is_syncing = True
    assert pair.run(1)


@pytest.mark.parametrize("side", ["eu", "us"])
def test_a_record_lost_during_a_pass_voids_the_match_and_the_vector(side: str) -> None:
    pair, adopted = Pair(), []
    pair.eu.absorb(key_of(1), record(2, KIB))
    pair.us.absorb(key_of(1), record(1, KIB))
    pair.eu.state.stable_vectors.take(TREE, {"n1/a": 2})
    pair.us.passes.on_vector = lambda name, seen: adopted.append(seen)
    pair.us.passes.request(EU, [TREE], vectors=True)
    store = getattr(pair, side).store
    pair.before_response = lambda request: type(request) is FetchItems and damage(store, key_of(1))
    assert not pair.run(2000)
    assert not adopted


def test_the_vector_is_the_one_from_the_start_of_the_pass() -> None:
    pair, adopted, counters = Pair(), [], count(1)
    vectors = pair.eu.state.stable_vectors
    pair.eu.absorb(key_of(1), record(1))
    pair.before_response = lambda request: (
        request[4:5] == (HASHES,) or vectors.take(TREE, {"n1/a": next(counters)})
    )
    pair.us.passes.on_vector = lambda name, seen: adopted.append(seen)
    pair.run(1)
    pair.us.passes.request(EU, [TREE], vectors=True)
    assert pair.run()
    assert adopted == [{"n1/a": 1}]


@pytest.mark.parametrize("side", ["eu", "us"])
def test_a_rebuilding_partition_does_not_match(side: str) -> None:
    pair = Pair()
    getattr(pair, side).ready.remove(PARTITION)
    assert not pair.run()
    assert pair.us.state.in_sync.matched_ms(EU, (PARTITION + 1, BOTH)) > 0
    getattr(pair, side).ready.add(PARTITION)
    assert pair.run(10_000)


def test_a_pass_needs_equal_epochs() -> None:
    pair = Pair()
    pair.eu.local.epoch = 2
    assert not pair.run()
    assert set(map(type, pair.responses)) == {PassDeclined}


def test_gc_watermarks_spread() -> None:
    pair = Pair()
    pair.eu.state.stable_vectors.learn([(*TREE, 77)])
    assert pair.run()
    assert pair.us.state.stable_vectors.floor(key_of(1)) == 77


def test_a_full_disk_fetches_no_value_and_does_not_match(monkeypatch) -> None:
    pair = Pair()
    pair.eu.absorb(key_of(1), record(1, KIB))
    monkeypatch.setattr(pair.us.store, "refusal", lambda: DISK_FULL)
    assert not pair.run()
    assert pair.list_pages()
    assert not any(page.items for page in pair.list_pages())


def test_a_catch_up_waits_for_a_shipper_but_not_forever() -> None:
    pair = Pair()
    pair.us.passes.is_backlog_arriving = lambda: True
    assert not pair.run(DEFERRAL_MS_MAX)
    assert pair.run()


def test_no_key_of_a_table_kept_in_another_region_is_sent() -> None:
    pair = Pair()
    pair.eu.absorb(key_of(1), record(1))
    for number in range(2 * ROWS_MAX):
        pair.eu.absorb(key_of(number, KEPT), record(1))
    assert pair.run()
    pair.ask(FetchItems(FETCH_ITEMS, 1, 1, False, *TREE, (key_of(1, KEPT),)))
    bounds = partition_bounds(PARTITION)
    refused = pair.ask(
        PullItems(PULL_ITEMS, 1, 1, False, PARTITION, ONLY_EU, ALL_LEAVES, *bounds, b"", False)
    )
    assert refused.losses == {PARTITION: UNAVAILABLE}
    pages = pair.list_pages()
    assert [key for page in pages for key, _ in page.items] == [key_of(1)]
    assert not any(b"key" in page.upto for page in pages[:-2])


def test_requests_in_flight_and_pages_are_bounded() -> None:
    pair = Pair()
    keys = [key_of(0, partition=each) for each in range(32)] + [key_of(n) for n in range(200)]
    for key in keys:
        pair.eu.absorb(key, record(1, KIB))
    assert pair.run()
    assert all(pair.us.store.get(key) for key in keys)
    assert pair.in_flight_max == TASKS_MAX
    sizes = [sum(len(data) for _, data in page.items) for page in pair.list_pages()]
    assert PAGE_BYTES_MAX / 2 < max(sizes) < PAGE_BYTES_MAX + 2 * len(KIB)


LARGE = sorted(key_of(number) for number in range(2300))


def build_large_pair() -> Pair:
    """Return a pair with equal items that are not in the change index."""
    pair, data = Pair(), record(1)
    for key in LARGE:
        for node in (pair.eu, pair.us):
            node.trees.put(key, data, COPIED)
    return pair


@pytest.mark.parametrize("ahead", ["eu", "us"])
def test_recent_misses_cause_no_scan_on_either_side(ahead: str) -> None:
    pair, keys = build_large_pair(), (LARGE[-1], key_of(9999))
    for key in keys:
        getattr(pair, ahead).absorb(key, record(2, KIB))
    counters = [count_reads(node.trees) for node in (pair.eu, pair.us)]
    assert pair.run()
    assert [counter.keys for counter in counters] == [0, 0]
    assert max(counter.records for counter in counters) < 20
    assert all(pair.us.store.get(key) == record(2, KIB) for key in keys)


@pytest.mark.parametrize("ahead", ["eu", "us"])
def test_a_recent_write_does_not_hide_an_old_miss_in_its_leaf(ahead: str) -> None:
    pair = build_large_pair()
    old = next(key for n in count(len(LARGE)) if leaf_of(key := key_of(n)) == leaf_of(LARGE[0]))
    pair.eu.trees.put(old, record(1), COPIED)
    getattr(pair, ahead).absorb(LARGE[0], record(2))
    for node in (pair.eu, pair.us):
        count_reads(node.trees)  # indexes the recent write
    assert pair.run()
    assert (pair.us.store.get(old), pair.us.store.get(LARGE[0])) == (record(1), record(2))


@pytest.mark.parametrize("ahead", ["eu", "us"])
def test_old_misses_cause_no_scan_on_either_side(ahead: str) -> None:
    pair, keys = build_large_pair(), (LARGE[5], LARGE[-1], key_of(9999))
    data = record(2, bytes(PAGE_BYTES_MAX))
    for key in keys:
        getattr(pair, ahead).absorb(key, data)
    counters = [count_reads(node.trees, has_recent_keys=False) for node in (pair.eu, pair.us)]
    assert pair.run()
    assert [counter.keys for counter in counters] == [0, 0]
    assert all(pair.us.store.get(key) == data for key in keys)


def test_with_a_wrong_sketch_the_scan_ends_at_the_last_miss() -> None:
    pair, keys = build_large_pair(), (LARGE[5], LARGE[2 * ROWS_MAX + 5])
    pair.eu.trees.tree(TREE).sketch = KeySketch()
    for key in keys:
        pair.eu.absorb(key, record(2))
    counters = [count_reads(node.trees, has_recent_keys=False) for node in (pair.eu, pair.us)]
    assert pair.run()
    assert [counter.keys for counter in counters] == [3 * ROWS_MAX] * 2
    assert all(pair.us.store.get(key) == record(2) for key in keys)
