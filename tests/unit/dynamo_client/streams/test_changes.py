"""Change streams against a scripted cluster: cursors, repeats, backfill and retries."""

from functools import partial

import pytest

from dynamo.errors import Code, Failure
from dynamo.messages.query import QUERY_RESPONSE, PageItem, QueryResponse
from dynamo.messages.stream import WATCH_RESPONSE, WatchResponse
from dynamo.messages.versions import VERSIONS_RESPONSE, VersionsResponse
from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.keys import item_key
from dynamo.model.ranges import KeyRange, RangeScan, build_scan_range
from dynamo.model.types import Actor, ItemKey, PartitionId, Stamp, TableId
from dynamo.operations import changes
from dynamo.operations.changes import Backfill, ChangeStream, read_history, read_latest
from dynamo.operations.scheduler import ASYNCIO, Scheduler
from dynamo.records.codec import encode_context
from dynamo.records.record import CausalContext
from dynamo_client import CannotDecode, Unavailable
from dynamo_client.codecs import JSON, decode_values
from dynamo_client.streams.changes import Changes

FAILURE = Failure(Code.NOT_SERVING, "away")


def key(name: bytes) -> ItemKey:
    return item_key(PartitionId(0), TableId(1), name, b"")


class ScriptedCluster:
    """Reports prepared pages of keys. A cursor is a page number."""

    def __init__(self, *pages: list[bytes]) -> None:
        self.pages = pages
        self.values = {name: 1 for page in pages for name in page}
        self.existing: list[bytes] = []
        self.failures = 0
        self.cursors: list[bytes] = []

    async def poll(self, cursor: bytes, wait: bool) -> WatchResponse:
        self._fail()
        self.cursors.append(cursor)
        number = int(cursor or b"-1") + 1
        names = self.pages[number - 1] if number else []
        return WatchResponse(WATCH_RESPONSE, 1, tuple(map(key, names)), b"%d" % number, 7)

    async def current(self, place: ItemKey) -> tuple[PageItem, int]:
        self._fail()
        name = place[6:-2]
        history = History({Actor("n1/a"): self.values[name] + 1}, NO_GAPS)
        value = b"%d" % self.values[name] if self.values[name] else b"no json"
        return (place, (value,), encode_context(place, CausalContext(history, 0, ()))), 0

    async def page(self, span: KeyRange, limit: int) -> QueryResponse:
        self._fail()
        name = self.existing.pop(0)
        items, upto = ((key(name), (b"1",), b""),), key(name) if self.existing else ItemKey(b"")
        return QueryResponse(QUERY_RESPONSE, 1, items, upto, Stamp(0))

    def _fail(self) -> None:
        self.failures -= 1
        if self.failures >= 0:
            raise FAILURE.error()

    def watch(
        self,
        cursor: bytes | None = b"0",
        existing: RangeScan | None = None,
        retry_ms: float = 1000,
        scheduler: Scheduler = ASYNCIO,
    ) -> Changes:
        stream = ChangeStream(
            scheduler,
            self.poll,
            partial(read_latest, self.current),
            cursor=cursor,
            retry_ms=retry_ms,
            backfill=None if existing is None else Backfill(existing, self.page),
        )
        return Changes(stream, partial(decode_values, JSON))


class BlockingScheduler:
    """Never suspends; pauses advance a fake clock."""

    def __init__(self) -> None:
        self.pauses_ms: list[float] = []

    def now_ms(self) -> float:
        return sum(self.pauses_ms)

    async def back_off(self, pause_ms: float) -> None:
        self.pauses_ms.append(pause_ms)

    async def gather(self, calls):
        return [await call for call in calls]


def test_stream_runs_and_backs_off_without_an_event_loop() -> None:
    nodes, scheduler = ScriptedCluster([b"a"]), BlockingScheduler()
    nodes.failures = 8
    with pytest.raises(StopIteration) as finished:
        anext(nodes.watch(retry_ms=5000, scheduler=scheduler)).send(None)
    assert finished.value.value.key == b"a"
    assert scheduler.pauses_ms == [10, 20, 40, 80, 160, 320, 500, 500]


async def test_failed_read_skips_no_existing_strong_item() -> None:
    keys, failures = [key(b"a"), key(b"b")], [FAILURE]

    async def page(span: KeyRange, limit: int) -> QueryResponse:
        items = tuple((each, (), b"") for each in keys)
        return QueryResponse(QUERY_RESPONSE, 1, items, ItemKey(b""), Stamp(0))

    async def get(item: ItemKey) -> tuple[bytes, int, int]:
        if item == keys[1] and failures:
            raise failures.pop().error()
        return b"value", 1, 0

    async def get_versions(*_: object) -> VersionsResponse:
        return VersionsResponse(VERSIONS_RESPONSE, 1, (), (1, 0, "n1"), False)

    stream = ChangeStream(
        ASYNCIO,
        ScriptedCluster([]).poll,
        partial(read_history, get, get_versions),
        cursor=None,
        retry_ms=0,
        backfill=Backfill(build_scan_range(TableId(1), 1), page),
    )
    with pytest.raises(Unavailable):
        await stream.fill()
    await stream.fill()
    assert [item for item, _, _ in stream.ready] == keys


async def test_round_without_a_change_hides_no_existing_strong_item() -> None:
    async def get(item: ItemKey) -> tuple[bytes, int, int]:
        return b"value", 3, 0

    async def get_versions(*_: object) -> VersionsResponse:
        return VersionsResponse(VERSIONS_RESPONSE, 1, (), (1, 5, "n1"), False)

    reported = changes.PendingRead(key(b"a"), b"", (1, 5, "n1"), is_backfill=False)
    nothing = await read_history(get, get_versions, reported, None)
    scanned = reported._replace(is_backfill=True)
    existing = await read_history(get, get_versions, scanned, nothing.position)
    assert not nothing.versions
    assert [values for _, values, _ in existing.versions] == [(b"value",)]


async def test_cursor_moves_after_a_page_is_consumed() -> None:
    nodes = ScriptedCluster([b"a", b"b"], [], [b"c"])
    stream = nodes.watch()
    assert (await anext(stream)).key == b"a"
    assert stream.cursor == b"0"
    assert (await anext(stream)).key == b"b"
    assert stream.cursor == b"1"
    assert (await anext(stream)).key == b"c"
    assert (stream.cursor, stream.left) == (b"3", 7)


async def test_repeated_versions_are_dropped() -> None:
    nodes = ScriptedCluster([b"a"], [b"a", b"b"], [b"a"])
    stream = nodes.watch()
    first = await anext(stream)
    assert (await anext(stream)).key == b"b"
    nodes.values[b"a"] = 2
    second = await anext(stream)
    assert (second.key, second.value) == (b"a", 2)
    assert first.version != second.version


async def test_oldest_position_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changes, "POSITIONS_MAX", 1)
    stream = ScriptedCluster([b"a", b"b"], [b"b", b"a"]).watch()
    assert [(await anext(stream)).key for _ in range(3)] == [b"a", b"b", b"a"]


async def test_backfill_misses_no_concurrent_write() -> None:
    """The stream polls after each backfill page, so that its cursor cannot expire."""
    nodes = ScriptedCluster([b"new"], [b"newer"], [b"newest"])
    nodes.existing = [b"old", b"older"]
    nodes.values |= dict.fromkeys(nodes.existing, 1)
    stream = nodes.watch(None, build_scan_range(TableId(1), 1))
    await stream.begin()
    delivered = []
    for _ in range(4):
        assert stream.cursor is None
        delivered.append((await anext(stream)).key)
    assert delivered == [b"old", b"new", b"older", b"newer"]
    assert stream.cursor == b"2"
    assert (await anext(stream)).key == b"newest"
    assert nodes.cursors == [b"", b"0", b"1", b"2"]


async def test_failures_are_retried_until_the_deadline() -> None:
    nodes = ScriptedCluster([b"a"], [b"b"])
    nodes.failures = 3
    stream = nodes.watch()
    assert (await anext(stream)).key == b"a"
    impatient = nodes.watch(retry_ms=1)
    nodes.failures = 3
    with pytest.raises(Unavailable):
        await anext(impatient)
    nodes.failures = 0
    assert (await anext(impatient)).key == b"a"


async def test_undecodable_value_is_skipped() -> None:
    nodes = ScriptedCluster([b"a", b"b"])
    nodes.values[b"a"] = 0
    stream = nodes.watch()
    with pytest.raises(CannotDecode):
        await anext(stream)
    assert (await anext(stream)).key == b"b"


async def test_keys_can_be_taken_without_reading_their_items() -> None:
    cluster = ScriptedCluster([], [b"a", b"b"], [b"a"])
    cluster.values.clear()  # a read would fail
    stream, cluster.failures = cluster.watch(), 1
    assert (await stream.take_keys(), stream.cursor) == ([(b"a", b""), (b"b", b"")], b"2")
    assert (await stream.take_keys(), stream.cursor) == ([(b"a", b"")], b"3")
