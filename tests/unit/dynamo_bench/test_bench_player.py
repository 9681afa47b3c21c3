"""Operations through the client library, what is noted of them, and several notes as one."""

import json

import pytest
from fake_table import FakeTable

from dynamo_bench.workloads.actions import Action
from dynamo_bench.workloads.driver import together
from dynamo_bench.workloads.load_client import Notes, Player
from dynamo_client import Unavailable


async def test_every_kind_of_operation_does_what_it_says() -> None:
    table, notes = FakeTable(), Notes(0, 1)
    player = Player(table, notes)
    await player.fill(Action("update", b"k", 10))
    for kind, size in (("read", 10), ("update", 11), ("modify", 12), ("update", 13)):
        await player.play(Action(kind, b"k", size), 0)
        assert [len(value) for value in table.items[b"k"].values()] == [max(10, size)]
    for post in (b"1", b"2", b"3"):
        await player.play(Action("insert", b"thread", 5, post), 0)
    read = len(table.reads)
    await player.play(Action("scan", b"thread", 2, b"2"), 0)
    assert len(table.reads) == read, "an insert reads nothing, and a scan is no get"
    noted = together([notes.as_json()])
    assert {name: kind.figures.operations for name, kind in noted.kinds.items()} == {
        "insert": 3,
        "modify": 1,
        "read": 1,
        "scan": 1,
        "update": 2,
    }
    assert noted.sibling_share == 0


async def test_siblings_are_seen_and_replaced() -> None:
    table, notes = FakeTable(), Notes(0, 1)
    await table.put(b"k", b"one")
    await table.put(b"k", b"two")
    player = Player(table, notes)
    await player.play(Action("read", b"k", 1), 0)
    await player.play(Action("update", b"k", 1), 0)
    assert len(table.items[b"k"]) == 1
    assert together([notes.as_json()]).sibling_share == 1


async def test_an_error_is_noted_under_its_kind_and_raised() -> None:
    notes = Notes(0, 1)
    player = Player(FakeTable(["not applied"]), notes)
    with pytest.raises(Unavailable):
        await player.play(Action("insert", b"k", 1), 0)
    (kind,) = together([notes.as_json()]).kinds.values()
    assert (kind.figures.operations, kind.figures.failed_share) == (0, 1)


def test_latencies_count_from_the_intended_start_and_after_the_warm_up() -> None:
    one, other = Notes(10, 2), Notes(10, 2)
    one.succeeded("read", 9.9, 10.5)
    one.succeeded("read", 10.0, 10.1)
    other.succeeded("read", 11.5, 11.7)
    other.succeeded("update", 11.5, 14.0)
    other.failed("update", 9.0, KeyError())
    noted = together(json.loads(json.dumps([one.as_json(), other.as_json()])))
    reads = noted.kinds["read"].figures
    assert (reads.operations, reads.seconds, noted.kinds["update"].figures.errors) == (2, 4, {})
    assert reads.p50_ms == pytest.approx(100, rel=0.001)
    assert noted.drift == pytest.approx(2, rel=0.01)
