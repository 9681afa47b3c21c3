"""The strong table API."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from fakes.cluster import (
    FakeCluster,
    FakeNode,
    Raw,
    fake_cluster,
    lost_answer,
    owners_of,
    silent,
)
from fakes.cluster_thread import cluster_thread

from dynamo.messages.events import Received
from dynamo.messages.strong import STRONG_PUT, STRONG_RESPONSE, StrongPut
from dynamo.strong.register import Verdict
from dynamo.wire import Link
from dynamo_client import (
    Conflict,
    Database,
    DeadlineExceeded,
    InvalidRequest,
    NotFound,
    StrongTable,
    connect,
    sync,
)
from dynamo_client._cluster import calls

LEDGER = 8


@pytest.fixture(autouse=True)
def slow_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a loaded machine from triggering failover."""
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 5000.0)


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


@pytest.fixture
def ledger(db: Database) -> StrongTable:
    return db.strong("ledger")


async def test_get_returns_the_value_and_version(ledger: StrongTable) -> None:
    assert not (await ledger.get("alice")).found
    assert await ledger.put("alice", 100) == 1
    item = await ledger.get("alice")
    assert (item.value, item.version) == (100, 1)
    await ledger.delete("alice", if_version=1)
    gone = await ledger.get("alice")
    assert (gone.found, gone.version, gone.get(0)) == (False, 0, 0)
    with pytest.raises(NotFound):
        gone.value  # noqa: B018  # the property raises


async def test_conflict_has_the_current_item(ledger: StrongTable) -> None:
    await ledger.put("alice", 100, if_absent=True)
    for change in (
        ledger.put("alice", 5, if_absent=True),
        ledger.put("alice", 5, if_version=7),
        ledger.delete("alice", if_version=7),
        ledger.compare_and_set("alice", 99, 5),
        ledger.compare_and_set("alice", None, 5),
    ):
        with pytest.raises(Conflict) as conflict:
            await change
        assert (conflict.value.item.value, conflict.value.item.version) == (100, 1)
    assert await ledger.compare_and_set("alice", 100, 5) == 2


async def test_concurrent_updates_all_apply(ledger: StrongTable) -> None:
    async def work() -> None:
        for _ in range(5):
            await ledger.update("visits", lambda seen: (seen or 0) + 1)

    await asyncio.gather(*(work() for _ in range(8)))
    item = await ledger.get("visits")
    assert (item.value, item.version) == (40, 40)


async def test_update_restarts_after_a_conflict(cluster: FakeCluster, ledger: StrongTable) -> None:
    seen: list[object] = []
    async with connect(cluster.seeds) as elsewhere:
        other = elsewhere.strong("ledger")

        async def change(value: list[str] | None) -> list[str]:
            seen.append(value)
            if len(seen) == 1:
                await other.put("list", ["theirs"])
            return [*(value or []), "mine"]

        written = await ledger.update("list", change)
    assert seen == [None, ["theirs"]]
    assert (written.value, written.version) == (["theirs", "mine"], 2)


async def test_update_that_times_out_in_the_queue_changes_nothing(ledger: StrongTable) -> None:
    begun, may_end = asyncio.Event(), asyncio.Event()

    async def slow(value: object) -> int:
        begun.set()
        await may_end.wait()
        return 1

    first = asyncio.ensure_future(ledger.update("alice", slow))
    await begun.wait()
    with pytest.raises(DeadlineExceeded):
        await ledger.update("alice", lambda _: 2, timeout_ms=20)
    may_end.set()
    assert (await first).version == 1
    assert (await ledger.get("alice")).value == 1


async def test_write_with_a_lost_response_applies_once(
    cluster: FakeCluster, db: Database, ledger: StrongTable
) -> None:
    await ledger.put("alice", 1)
    owners_of(cluster, LEDGER, b"alice")[0].rule(STRONG_PUT, lost_answer)
    assert await ledger.put("alice", 2, if_version=1) == 2
    assert (await ledger.get("alice")).version == 2


def conflict_late(node: FakeNode, link: Link, message: Raw) -> None:
    """Delay the first attempt's conflict until the client has failed over."""
    if StrongPut(*message).retried:
        node.feed_later(Received(node.number(link), (message,)))
        return
    answer = (STRONG_RESPONSE, message[1], int(Verdict.CONFLICT), 1, b"\x05", False)
    asyncio.get_running_loop().call_later(0.1, link.send, answer)


async def test_conflict_is_not_final_while_another_attempt_is_pending(
    cluster: FakeCluster, ledger: StrongTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other coordinator may still apply the write, so the client resends it as a retry."""
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 10.0)
    monkeypatch.setattr(calls, "FAILOVER_TIMEOUT_MS_MIN", 10.0)
    first, *others = owners_of(cluster, LEDGER, b"alice")
    first.rule(STRONG_PUT, conflict_late)
    for other in others:
        other.rule(STRONG_PUT, silent)
    assert await ledger.put("alice", 5, if_absent=True) == 1


async def test_table_must_be_opened_as_its_own_kind(db: Database, ledger: StrongTable) -> None:
    with pytest.raises(InvalidRequest):
        db.table("ledger")
    with pytest.raises(InvalidRequest):
        db.strong("cart")
    with pytest.raises(InvalidRequest):
        await ledger.put("alice", 1, if_absent=True, if_version=3)
    with pytest.raises(InvalidRequest):
        await ledger.put("alice", 1, if_version=-2)


def test_without_asyncio() -> None:
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:
        ledger = db.strong("ledger")
        assert ledger.put("bob", 1, if_absent=True) == 1
        assert ledger.update("bob", lambda seen: seen + 1).value == 2
        assert ledger.compare_and_set("bob", 2, 3) == 3
        with pytest.raises(sync.Conflict):
            ledger.delete("bob", if_version=1)
        assert ledger.get("bob").value == 3
        assert ledger.touch("bob", ttl="1m")


async def test_only_the_holder_renews_a_lock(ledger: StrongTable) -> None:
    mine = await ledger.put("lock", "alice", if_absent=True, ttl="30s")
    assert await ledger.touch("lock", ttl="1m", if_version=mine)
    with pytest.raises(Conflict) as lost:
        await ledger.touch("lock", ttl="1m", if_version=mine + 1)
    assert (lost.value.item.value, lost.value.item.version) == ("alice", mine)
    assert not await ledger.touch("nothing", ttl="1m")
    with pytest.raises(InvalidRequest, match="no time to live"):
        await ledger.touch("lock")


@pytest.mark.slow
async def test_query_and_scan_match_get(cluster: FakeCluster, ledger: StrongTable) -> None:
    names = [b"%03d" % number for number in range(40)]
    for name in names:
        await ledger.put("erin", name, sort_key=name)
    await ledger.put("other", 1)
    await ledger.delete("erin", sort_key=names[3])
    await ledger.put("erin", "new", sort_key=names[4])
    left = [*names[:3], *names[4:]]
    assert [entry.sort_key async for entry in ledger.query("erin")] == left
    assert [e.sort_key async for e in ledger.query("erin", reverse=True, limit=2)] == left[:-3:-1]
    page = ledger.query("erin", limit=7)
    first = [entry async for entry in page]
    assert (first[3].value, first[3].version) == ("new", 2)
    rest = [entry.sort_key async for entry in ledger.query("erin", after=page.cursor)]
    assert [entry.sort_key for entry in first] + rest == left
    assert len([entry async for entry in ledger.scan()]) == len(left) + 1


def test_sync_query_and_scan() -> None:
    with cluster_thread() as cluster, sync.connect(cluster.seeds) as db:
        ledger = db.strong("ledger")
        ledger.put("a", 1, sort_key="x")
        (entry,) = ledger.query("a")
        assert (entry.key, entry.sort_key, entry.value, entry.version) == (b"a", b"x", 1, 1)
        assert [each.value for each in ledger.scan()] == [1]


async def test_watch_delivers_every_version_in_order(ledger: StrongTable) -> None:
    await ledger.put("old", 0)
    assert (await anext(ledger.watch(existing=True))).key == b"old"
    following = ledger.watch()
    await following.begin()
    await asyncio.gather(*(ledger.put("visits", number) for number in range(5)))
    received = [await anext(following) for _ in range(5)]
    assert [change.version for change in received] == [1, 2, 3, 4, 5]
    assert {change.value for change in received} == set(range(5))
    cursor = following.cursor
    await ledger.delete("visits")
    await ledger.put("visits", "again")
    for later in (following, ledger.watch(cursor)):
        gone, again = [await anext(later) for _ in range(2)]
        assert (gone.found, gone.number, gone.version) == (False, 6, 0)
        assert (again.value, again.number, again.version) == ("again", 7, 7)


async def test_watch_delivers_every_later_version_of_existing_items(
    ledger: StrongTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even after the item is evicted from the deduplication cache."""
    monkeypatch.setattr("dynamo.operations.changes.POSITIONS_MAX", 1)
    await ledger.put("old", "first")
    following = ledger.watch(existing=True)
    assert (await anext(following)).value == "first"
    for _ in range(2):
        await ledger.put("other", 0)
        await ledger.put("another", 0)
        assert {(await anext(following)).key for _ in range(2)} == {b"other", b"another"}
    await ledger.put("old", "second")
    await ledger.put("old", "third")
    received = [await anext(following)]
    while received[-1].value != "third":
        received.append(await anext(following))
    assert "second" in {change.value for change in received}
