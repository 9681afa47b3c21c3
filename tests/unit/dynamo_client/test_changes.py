"""What a follower shows, remembers and goes on from, with the nodes played by the test."""

from functools import partial

import pytest

from dynamo.errors import Code, Failure
from dynamo.messages.query import QUERY_RESPONSE, QueryResponse
from dynamo.messages.stream import WATCH_RESPONSE, WatchResponse
from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.keys import item_key
from dynamo.model.ranges import KeyRange, RangeScan, scan_of
from dynamo.model.types import Actor, ItemKey, NodeId, PartitionId, Stamp, TableId
from dynamo.records.codec import encode_context
from dynamo.records.record import CausalContext
from dynamo_client import CannotDecode, Unavailable
from dynamo_client.codecs import JSON, all_decoded
from dynamo_client.item import Item
from dynamo_client.streams import changes
from dynamo_client.streams.changes import Asking, Changes

FAILURE = Failure(Code.NOT_SERVING, "away")


def key(name: bytes) -> ItemKey:
    return item_key(PartitionId(0), TableId(1), name, b"")


class Nodes:
    """One that tells prepared pages; its cursors are their numbers."""

    def __init__(self, *pages: list[bytes]) -> None:
        self.pages = pages
        self.values = {name: 1 for page in pages for name in page}
        self.existing: list[bytes] = []
        self.failures = 0
        self.asked: list[bytes] = []

    async def changed(self, cursor: bytes, tried: list[NodeId], waits: bool) -> WatchResponse:
        self._fail()
        self.asked.append(cursor)
        number = int(cursor or b"-1") + 1
        told = self.pages[number - 1] if number else []
        return WatchResponse(WATCH_RESPONSE, 1, tuple(map(key, told)), b"%d" % number, 7)

    async def current(self, place: ItemKey) -> Item:
        self._fail()
        name = place[6:-2]
        history = History({Actor("n1/a"): self.values[name] + 1}, NO_GAPS)
        value = b"%d" % self.values[name] if self.values[name] else b"no json"
        return Item([value], encode_context(place, CausalContext(history, 0, ())))

    async def page(self, span: KeyRange, limit: int) -> QueryResponse:
        self._fail()
        name = self.existing.pop(0)
        items, upto = ((key(name), (b"1",), b""),), key(name) if self.existing else ItemKey(b"")
        return QueryResponse(QUERY_RESPONSE, 1, items, upto, Stamp(0))

    def _fail(self) -> None:
        self.failures -= 1
        if self.failures >= 0:
            raise FAILURE.error()

    def follow(
        self,
        cursor: bytes | None = b"0",
        existing: RangeScan | None = None,
        patience_ms: float = 1000,
    ) -> Changes:
        asking = Asking(self.changed, changes.newest(self.current), self.page)
        return Changes(asking, partial(all_decoded, JSON), cursor, existing, patience_ms)


async def test_the_cursor_moves_when_a_page_was_taken() -> None:
    nodes = Nodes([b"a", b"b"], [], [b"c"])
    following = nodes.follow()
    assert (await anext(following)).key == b"a"
    assert following.cursor == b"0"
    assert (await anext(following)).key == b"b"
    assert following.cursor == b"1"
    assert (await anext(following)).key == b"c"
    assert (following.cursor, following.left) == (b"3", 7)


async def test_what_was_just_shown_is_left_out() -> None:
    nodes = Nodes([b"a"], [b"a", b"b"], [b"a"])
    following = nodes.follow()
    first = await anext(following)
    assert (await anext(following)).key == b"b"
    nodes.values[b"a"] = 2
    second = await anext(following)
    assert (second.key, second.value) == (b"a", 2)
    assert first.version != second.version


async def test_only_so_many_versions_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "SHOWN_MAX", 1)
    following = Nodes([b"a", b"b"], [b"b", b"a"]).follow()
    assert [(await anext(following)).key for _ in range(3)] == [b"a", b"b", b"a"]


async def test_existing_items_come_first_and_nothing_is_missed_meanwhile() -> None:
    """Changes are heard of after each page of them: a cursor that rested would grow too old."""
    nodes = Nodes([b"new"], [b"newer"], [b"newest"])
    nodes.existing = [b"old", b"older"]
    nodes.values |= dict.fromkeys(nodes.existing, 1)
    following = nodes.follow(None, scan_of(TableId(1), 1))
    await following.begin()
    shown = []
    for _ in range(4):
        assert following.cursor is None
        shown.append((await anext(following)).key)
    assert shown == [b"old", b"new", b"older", b"newer"]
    assert following.cursor == b"2"
    assert (await anext(following)).key == b"newest"
    assert nodes.asked == [b"", b"0", b"1", b"2"]


async def test_what_fails_is_tried_again_for_a_time() -> None:
    nodes = Nodes([b"a"], [b"b"])
    nodes.failures = 3
    following = nodes.follow()
    assert (await anext(following)).key == b"a"
    impatient = nodes.follow(patience_ms=1)
    nodes.failures = 3
    with pytest.raises(Unavailable):
        await anext(impatient)
    nodes.failures = 0
    assert (await anext(impatient)).key == b"a"


async def test_a_value_that_is_none_is_passed_over() -> None:
    nodes = Nodes([b"a", b"b"])
    nodes.values[b"a"] = 0
    following = nodes.follow()
    with pytest.raises(CannotDecode):
        await anext(following)
    assert (await anext(following)).key == b"b"
