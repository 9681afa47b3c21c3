"""Executing actions and merging their measurements."""

import json

import pytest
from fakes.table import FakeTable

from dynamo_bench.harness.workloads.actions import Action
from dynamo_bench.tuning.workloads.driver import merge_measurements
from dynamo_bench.tuning.workloads.items import SiblingItems
from dynamo_bench.tuning.workloads.load_client import LatencyRecorder, LoadClient
from dynamo_client import Unavailable


async def test_executes_every_operation_kind() -> None:
    table, recorder = FakeTable(), LatencyRecorder(0, 1)
    client = LoadClient(SiblingItems(table), recorder)
    await client.fill(Action("update", b"k", 10))
    for kind, size in (("read", 10), ("update", 11), ("modify", 12), ("update", 13)):
        await client.execute(Action(kind, b"k", size), 0)
        assert [len(value) for value in table.items[b"k"].values()] == [max(10, size)]
    for post in (b"1", b"2", b"3"):
        await client.execute(Action("insert", b"thread", 5, post), 0)
    read = len(table.reads)
    await client.execute(Action("scan", b"thread", 2, b"2"), 0)
    assert len(table.reads) == read, "a scan must not issue gets"
    merged = merge_measurements([recorder.as_json()])
    assert {name: kind.stats.operations for name, kind in merged.kinds.items()} == {
        "insert": 3,
        "modify": 1,
        "read": 1,
        "scan": 1,
        "update": 2,
    }
    assert merged.sibling_share == 0


async def test_siblings_are_counted_and_replaced() -> None:
    table, recorder = FakeTable(), LatencyRecorder(0, 1)
    await table.put(b"k", b"one")
    await table.put(b"k", b"two")
    client = LoadClient(SiblingItems(table), recorder)
    await client.execute(Action("read", b"k", 1), 0)
    await client.execute(Action("update", b"k", 1), 0)
    assert len(table.items[b"k"]) == 1
    assert merge_measurements([recorder.as_json()]).sibling_share == 1


async def test_errors_are_recorded_and_raised() -> None:
    recorder = LatencyRecorder(0, 1)
    client = LoadClient(SiblingItems(FakeTable(["not applied"])), recorder)
    with pytest.raises(Unavailable):
        await client.execute(Action("insert", b"k", 1), 0)
    (kind,) = merge_measurements([recorder.as_json()]).kinds.values()
    assert (kind.stats.operations, kind.stats.failed_share) == (0, 1)


def test_latencies_count_from_the_intended_start_and_after_the_warm_up() -> None:
    one, other = LatencyRecorder(10, 2), LatencyRecorder(10, 2)
    one.succeeded("read", 9.9, 10.5)
    one.succeeded("read", 10.0, 10.1)
    other.succeeded("read", 11.5, 11.7)
    other.succeeded("update", 11.5, 14.0)
    other.failed("update", 9.0, KeyError())
    merged = merge_measurements(json.loads(json.dumps([one.as_json(), other.as_json()])))
    reads = merged.kinds["read"].stats
    assert (reads.operations, reads.seconds, merged.kinds["update"].stats.errors) == (2, 4, {})
    assert reads.p50_ms == pytest.approx(100, rel=0.001)
    assert merged.drift == pytest.approx(2, rel=0.01)
