"""The fast paths for documents give the results of the general ones, on a cluster with faults."""

from collections import Counter
from copy import copy, deepcopy
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

import pytest
from clusters.disk_cluster import DiskCluster, small
from hypothesis import example, given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.coordination.writes import put
from dynamo.coordination.writes.building import crdt, fast_paths
from dynamo.coordination.writes.building.write import BuiltRecord
from dynamo.coordination.writes.excerpts import take_excerpt
from dynamo.coordination.writes.increments import find_counter
from dynamo.coordination.writes.record_builder import build_record
from dynamo.coordination.writes.record_cache import RecordCache
from dynamo.crdt.documents import list_crdts, read, read_as_python
from dynamo.crdt.entries import (
    Change,
    Entry,
    Kind,
    Removal,
    encode_change,
    encode_changes,
    find_related,
)
from dynamo.errors import CorruptData
from dynamo.messages.ttl import FOREVER_MS
from dynamo.model.causal_history import History
from dynamo.records.codec import decode_document_value, decode_record, encode_record, live_payloads
from dynamo.records.columns import decode_columns
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import keyed_operation
from dynamo.records.live_entries import decode_live_entries
from dynamo.records.patch import apply_patch
from dynamo.records.record import (
    RECENT_MS,
    Record,
    Value,
    highest_stamp,
    operation_id,
    operation_stamp,
)

KEY, NODES, TTL_MS = b"cart", ("n1", "n2", "n3"), 64_000
NAMES = ("a", "b", "ab", "é", "long" * 10)
CONTENTS: dict[Kind, list[Any]] = {
    Kind.COUNTER: [1, 1, -3, 300, 1 << 62],
    Kind.SET: [b"", b"x", b"\xa1a\x01"],
    Kind.REGISTER: [b"old", b"new"],
    Kind.FLAG: [True],
    Kind.MAX: [1, 2.5],
    Kind.MIN: [1, -2],
}


def start_cluster() -> DiskCluster:
    config = small(3)
    cart, *others = config.tables
    return DiskCluster(3, replace(config, tables=(replace(cart, conflict_rule="crdt"), *others)))


def choose_change(rng: Random) -> Change:
    if rng.random() < 0.5:
        return Entry((f"sku{rng.randrange(4)}",), Kind.COUNTER, 1)
    path = tuple(rng.choices(NAMES, k=rng.choice([1, 1, 2, 3])))
    kind = rng.choice(list(Kind))
    if rng.random() < 0.3:
        return Removal(rng.choice([path[:1], (f"sku{rng.randrange(12)}",)]))
    return Entry(path if rng.random() < 0.95 else (), kind, rng.choice(CONTENTS[kind]))


def describe(built: Any) -> Any:
    if not isinstance(built, BuiltRecord):
        return built
    return {name: getattr(built, name) for name in BuiltRecord.__slots__ if name != "patch"}


def build_both_ways(counts: Counter[str], state: Any, *arguments: Any) -> Any:
    def count(take: Any, *given: Any) -> Any:
        found = take(*given)
        counts[take.__name__] += found is not None
        return found

    twin, before = copy(state), state.store.get(arguments[2])
    twin.identity, twin.confirmations = deepcopy((state.identity, state.confirmations))
    twin.recent = RecordCache(1 << 20)
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(crdt, "take_excerpt", lambda *_: None)
        patches.setattr(fast_paths, "find_counter", lambda *_: None)
        expected = build_record(twin, *arguments)
        patches.setattr(crdt, "take_excerpt", partial(count, take_excerpt))
        patches.setattr(fast_paths, "find_counter", partial(count, find_counter))
        built = build_record(state, *arguments)
    assert describe(built) == describe(expected)
    assert vars(state.confirmations) == vars(twin.confirmations)
    if isinstance(built, BuiltRecord):
        assert not built.patch or apply_patch(before, built.patch) == built.data
        check_reading(built.data)
    return built


def check_reading(data: bytes) -> None:
    if (found := decode_live_entries(data)) is not None:
        (entries, stamp, expiry_ms), record = found, decode_record(data)
        assert (stamp, expiry_ms) == (highest_stamp(record), find_last_expiry_ms(record) or NEVER)
        last = live_payloads(record, "crdt", expiry_ms - 1)
        assert entries == list(map(decode_document_value, last))
        assert expiry_ms == NEVER or not live_payloads(record, "crdt", expiry_ms)


def fail_over(cluster: DiskCluster, first: str, second: str, *request: Any, ttl_ms: int) -> None:
    """Let two coordinators store the same write."""
    cluster.begin_put(first, *request, w=1, ttl_ms=ttl_ms)
    cluster.put(second, *request, w=1, ttl_ms=ttl_ms, retried=True)


def run_steps(cluster: DiskCluster, rng: Random, ttl_ms: int, fault_rate: float) -> None:
    lines = [Entry((f"sku{number}",), Kind.COUNTER, 1) for number in range(12)]
    cluster.put("n1", KEY, encode_changes(lines), ttl_ms=ttl_ms)
    context, ahead_ms = None, 0
    for _ in range(40):
        at, other = rng.sample(NODES, 2)
        changes = [choose_change(rng) for _ in range(rng.choice([1, 1, 1, 3]))]
        if rng.random() < 0.4 and not cluster.held:
            context = cluster.get(at, KEY).context
        cluster.now_ms += rng.choice([0, 1, 30])
        has_context = rng.random() < 0.2 or any(isinstance(each, Removal) for each in changes)
        request = (
            KEY,
            encode_changes(changes),
            context if has_context else None,
            cluster.operation(),
        )
        match rng.randrange(9) if rng.random() < fault_rate else None:
            case 0:
                cluster.hold(other, at)
                cluster.put(other, *request, w=1, ttl_ms=ttl_ms)
            case 1:
                cluster.release()
            case 2:
                cluster.crash(at)
                cluster.start(at)
            case 3:
                cluster.set_clocks(ahead_ms := ahead_ms + rng.choice([5000, TTL_MS]))
            case 4:
                ttl_ms = rng.choice([0, TTL_MS, 2 * TTL_MS, FOREVER_MS])
            case 5:
                cluster.put(at, *request, w=1, ttl_ms=ttl_ms)
            case 6:
                request = *request[:3], keyed_operation(operation_stamp(request[3]), b"key")
            case 7:
                fail_over(cluster, other, at, *request, ttl_ms=ttl_ms)
            case 8:
                cluster.put(at, *request, w=1, ttl_ms=ttl_ms)
                cluster.put(at, *request, w=1, ttl_ms=ttl_ms, retried=True)
        cluster.put(at, *request, w=1, ttl_ms=ttl_ms)


@pytest.mark.slow
@settings(max_examples=scale_examples(32), deadline=None)
@given(st.integers(0, 1 << 32), st.sampled_from([0, TTL_MS]), st.sampled_from([0.05, 0.3]))
@example(1, 0, 0.0)
@example(2, 0, 0.15)
@example(1, TTL_MS, 0.0)
def test_changes_give_the_same_bytes(seed: int, ttl_ms: int, fault_rate: float) -> None:
    cluster, counts = start_cluster(), Counter[str]()
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(put, "build_record", lambda *given: build_both_ways(counts, *given))
        run_steps(cluster, Random(seed), ttl_ms, fault_rate)
    assert fault_rate or (counts["take_excerpt"] > 5 and (ttl_ms or counts["find_counter"] > 5))


@pytest.mark.slow
@settings(max_examples=scale_examples(8), deadline=None)
@given(st.integers(0, 1 << 32), st.sampled_from([(), ("a", "b")]))
def test_a_hot_counter_gives_the_same_bytes(seed: int, path: tuple[str, ...]) -> None:
    """Increments overlap and arrive out of order, and their ids overflow the retry window."""
    cluster, counts, rng = start_cluster(), Counter[str](), Random(seed)
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(put, "build_record", lambda *given: build_both_ways(counts, *given))
        for _ in range(120):
            cluster.now_ms += RECENT_MS // 100
            payload = encode_change(Entry(path, Kind.COUNTER, rng.randrange(-200, 200)))
            at, operation = rng.choice([*NODES, "n2", "n2"]), cluster.operation(rng.randrange(9))
            cluster.begin_put(at, KEY, payload, None, operation, settle=rng.random() < 0.4)
    assert counts["find_counter"] > 100
    assert cluster.record("n2", KEY).floor


@pytest.mark.slow
@pytest.mark.parametrize("ttl_ms", [0, TTL_MS])
def test_a_failover_leaves_the_fast_paths_on(ttl_ms: int) -> None:
    cluster, counts = start_cluster(), Counter[str]()
    members = encode_changes([Entry(("tags",), Kind.SET, b"%d" % at) for at in range(12)])
    fail_over(cluster, "n1", "n2", KEY, members, None, cluster.operation(), ttl_ms=ttl_ms)
    record = cluster.record("n3", KEY)
    assert record.retried
    assert len([value for value in record.values if value.payload]) == 24
    assert decode_live_entries(encode_record(record)) is not None
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(put, "build_record", lambda *given: build_both_ways(counts, *given))
        for number in range(100):
            cluster.now_ms += 25
            for change in Entry(("likes",), Kind.COUNTER, 1), Entry(("name",), Kind.MAX, number):
                cluster.put("n2", KEY, encode_change(change), ttl_ms=ttl_ms)
    assert (counts["find_counter"], counts["take_excerpt"]) == ((0, 200) if ttl_ms else (100, 100))


IDS = [operation_id(at, 1, 1) for at in range(4)] + [keyed_operation(at, b"k") for at in range(2)]


@st.composite
def records(draw: Any) -> bytes:
    ids = draw(st.lists(st.sampled_from(IDS), max_size=4))
    payloads, ends = st.sampled_from([b"entry", None]), draw(st.sampled_from([[0], [9], [0, 5, 9]]))
    values = [Value("n", at, at << 16, id, draw(payloads)) for at, id in enumerate(ids, 1)]
    expiries = {id: end for id in sorted(ids) if (end := draw(st.sampled_from(ends)))}
    retried = tuple(ids[: draw(st.integers(0, 1))])
    return encode_record(Record(History({"n": 4}, {}), 0, {}, tuple(values), retried, expiries))


@given(records())
def test_live_entries_equal_the_live_payloads(data: bytes) -> None:
    check_reading(data)


@given(records(), st.integers(0, 200), st.binary(max_size=2))
def test_columns_accept_only_what_the_codec_accepts(data: bytes, at: int, damage: bytes) -> None:
    data = data[:at] + damage + data[at + len(damage) :]
    try:
        record = decode_record(data)
    except CorruptData:
        record = None
    columns = decode_columns(data)
    assert columns is None or columns.record == record


def combine(entries: list[Entry], path: tuple[str, ...], kind: Kind) -> Any:
    rules: Any = sum, set, lambda contents: contents[-1], any, max, min
    return rules[kind - 1]([each.content for each in entries if each[:2] == (path, kind)])


def build_value(entries: list[Entry], path: tuple[str, ...]) -> Any:
    if kinds := [each.kind for each in entries if each.path == path]:
        return combine(entries, path, min(kinds))
    names = {each.path[len(path)] for each in entries if each.path[: len(path)] == path}
    return {name: build_value(entries, (*path, name)) for name in sorted(names)} or None


paths = st.lists(st.sampled_from(NAMES[:3]), max_size=3).map(tuple)
contents = st.sampled_from([(kind, each) for kind in Kind for each in CONTENTS[kind]])
documents = st.lists(st.builds(lambda path, pair: Entry(path, *pair), paths, contents), max_size=12)
lines = st.builds(
    Entry, st.tuples(st.sampled_from(NAMES)), st.just(Kind.COUNTER), st.integers(-2, 2)
)


@given(documents, st.lists(paths, min_size=1, max_size=2))
def test_related_entries_match_a_naive_model(entries: list[Entry], changed: list[Any]) -> None:
    assert find_related([*map(encode_change, entries), None], changed) == [
        at
        for at, (path, _, _) in enumerate(entries)
        if any(len(path) < len(each) or path[: len(each)] == each for each in changed)
    ] + [len(entries)]


@given(documents | st.lists(lines))
def test_reading_matches_a_naive_model(entries: list[Entry]) -> None:
    live = [Value("n", at, at, IDS[0], encode_change(each)) for at, each in enumerate(entries)]
    for path in [(), *[each.path[:-1] for each in entries]]:
        assert repr(read_as_python(live, path, bytes)) == repr(build_value(entries, path))
    expected = [(*at, combine(entries, *at)) for at in sorted({each[:2] for each in entries})]
    assert list_crdts(live, bytes) == expected
    assert all(read(live, path, kind, bytes) == value for path, kind, value in expected)
