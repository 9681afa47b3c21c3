"""No read returns an expired item, even after a pause, and a small page skips them cheaply."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from drivers.table_operations import collect
from processes.cluster_process import until
from structlog.testing import capture_logs

from dynamo.config import builtin
from dynamo.replica.range_reader import RangeReader
from dynamo.wire import Link
from dynamo_client import KEEP, Database, NotFound, PreconditionFailed, connect, sync
from dynamo_client._cluster import system_clocks
from dynamo_client.django.cache import DynamoCache
from dynamo_client.django.tables import get_client
from dynamo_ddb import clock as gateway_clock
from dynamo_node import Embedded, LocalCluster, ThreadedCluster
from dynamo_node.api.servers import run_servers
from dynamo_node.runtime import node as runtime
from dynamo_node.runtime.directory import identify_host_boot
from dynamo_protos import kv_pb2, kv_pb2_grpc, strong_pb2, strong_pb2_grpc

pytestmark = pytest.mark.slow

NIGHT_MS = 8 * 3_600_000
TABLES = {"siblings": "cart", "lww": "session", "crdt": "document", "strong": "ledger"}


class Clocks:
    """Moves the nodes' wall clocks, and what the client sees of its own."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.nodes_ms = self.client_ms = self.slept_ms = 0
        read = runtime._read_clocks

        def read_clocks() -> Any:
            now = read()
            return now._replace(wall_ms=now.wall_ms + self.nodes_ms)

        monkeypatch.setattr(runtime, "_read_clocks", read_clocks)
        monkeypatch.setattr(system_clocks, "read_wall_offset_ms", lambda: float(self.client_ms))
        monkeypatch.setattr(system_clocks, "read_suspended_s", lambda: self.slept_ms / 1000)


class Site:
    def __init__(self, cluster: LocalCluster, db: Database, channel: Any, clocks: Clocks) -> None:
        self.cluster, self.db, self.clocks = cluster, db, clocks
        self.kv: Any = kv_pb2_grpc.KVStub(channel)
        self.strong: Any = strong_pb2_grpc.StrongKVStub(channel)

    async def pass_night(self) -> None:
        clocks = [self.cluster.node(name).core.clock for name in self.cluster.names]
        morning_ms = self.cluster.node("n1").wall_ms() + NIGHT_MS
        self.clocks.nodes_ms += NIGHT_MS

        def has_followed(clock: Any) -> bool:
            return clock.earliest_ms(clock.read_confirmed_ms(runtime._read_clocks())) >= morning_ms

        await until(lambda: all(map(has_followed, clocks)), "the nodes follow their clocks")


@pytest.fixture
def clocks(monkeypatch: pytest.MonkeyPatch) -> Clocks:
    return Clocks(monkeypatch)


@pytest_asyncio.fixture
async def site(clocks: Clocks, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    """Three nodes without background expiry, so that each read meets the expired value."""
    monkeypatch.setattr("dynamo.kernel.due_work.DueWork.deadline", lambda _: None)
    async with LocalCluster(config=replace(builtin(3), partitions=8)) as cluster:
        me = cluster.config.node("n1")
        async with (
            run_servers(cluster.node("n1"), me),
            grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel,
            connect(cluster.seeds) as db,
        ):
            yield Site(cluster, db, channel, clocks)


def open_table(db: Any, kind: str) -> Any:
    return (db.strong if kind == "strong" else db.table)(TABLES[kind])


def write(db: Any, kind: str, key: bytes, ttl: str, sort_key: str = "") -> Any:
    if kind == "crdt":
        return open_table(db, kind).counter(key, sort_key=sort_key, ttl=ttl).add()
    return open_table(db, kind).put(key, 1, sort_key=sort_key, ttl=ttl)


async def list_entries(pages: Any) -> list[Any]:
    return [entry async for page in pages for entry in page.items]


async def read_with_python(table: Any, cursor: bytes, call: str, key: bytes) -> Any:
    match call:
        case "get":
            return await table.get(key)
        case "concurrent gets":
            return any(await asyncio.gather(*(table.get(key) for _ in range(20))))
        case "batch_get":
            return any(await table.batch_get([key, b"missing"]))
        case "expires_at":
            with suppress(NotFound):
                return await table.expires_at(key)
            return None
        case "touch":
            return await table.touch(key, ttl="1h")
        case "get_and_touch":
            return await table.get_and_touch(key, ttl="1h")
        case "query" | "reverse":
            return await collect(table.query(key, reverse=call == "reverse"))
        case "scan":
            return key in [entry.key async for entry in table.scan()]
    async for change in table.watch(cursor):
        if change.key == key:
            return change.found
    raise AssertionError("the stream ended")


async def read_with_grpc(site: Site, kind: str, cursor: bytes, call: str, key: bytes) -> Any:
    table = TABLES[kind]
    register = strong_pb2.StrongGetRequest(table=table, key=key)
    match call, kind:
        case "get", "strong":
            return (await site.strong.Get(register)).value
        case "batch_get", "strong":
            batch = await site.strong.BatchGet(strong_pb2.StrongBatchGetRequest(items=[register]))
            return batch.results[0].item.value
        case "get", _:
            return (await site.kv.Get(kv_pb2.GetRequest(table=table, key=key))).found
        case "batch_get", _:
            request = kv_pb2.BatchGetRequest(table=table, items=[kv_pb2.ItemName(key=key)])
            return (await site.kv.BatchGet(request)).results[0].item.found
        case "query" | "reverse", _:
            query = kv_pb2.QueryRequest(table=table, key=key, reverse=call == "reverse")
            return await list_entries(site.kv.Query(query))
        case "scan", _:
            entries = await list_entries(site.kv.Scan(kv_pb2.ScanRequest(table=table)))
            return key in [entry.key for entry in entries]
    async for page in (stream := site.kv.Watch(kv_pb2.WatchRequest(table=table, cursor=cursor))):
        for entry in page.items:
            if entry.key == key:
                stream.cancel()
                return entry.values or entry.fields
    raise AssertionError("the stream ended")


@pytest.mark.parametrize("kind", TABLES)
async def test_no_read_returns_an_expired_item(site: Site, kind: str) -> None:
    """Each read has its own item, because the first read of a strong item may delete it."""
    changes = open_table(site.db, kind).watch()
    await changes.begin()
    common = ["get", "batch_get", "query", "reverse"]
    if kind != "strong":  # whose stream is a history, with every version
        common.append("watch")
    async with connect(site.cluster.seeds, reads="server") as coordinated:
        clients = {"direct": site.db, "coordinated": coordinated}
        if kind != "strong":
            clients["session"] = site.db.session()
        readers = {
            name: partial(read_with_python, open_table(db, kind), changes.cursor)
            for name, db in clients.items()
        }
        reads = [
            (name, call)
            for name in readers
            for call in ("concurrent gets", "expires_at", "touch", "get_and_touch")
        ]
        readers["grpc"] = partial(read_with_grpc, site, kind, changes.cursor)
        reads += [(name, call) for call in (*common, "scan") for name in readers]
        keys = {read: " ".join(read).encode() for read in reads}

        async def list_found() -> list[tuple[str, str]]:
            return [
                (name, call) for name, call in reads if await readers[name](call, keys[name, call])
            ]

        for key in keys.values():
            await write(site.db, kind, key, "1h")
        assert await list_found() == reads
        await site.pass_night()
        assert await list_found() == []


@pytest.mark.parametrize("kind", TABLES)
async def test_updates_and_new_streams_see_no_expired_item(site: Site, kind: str) -> None:
    table = open_table(site.db, kind)
    for sort_key, ttl in ("a", "1h"), ("b", "1h"), ("c", "1h"), ("d", "never"):
        await write(site.db, kind, b"k", ttl, sort_key)
    await site.pass_night()
    if kind == "crdt":
        assert await table.counter(b"k", sort_key="a").get() == 0
    else:
        assert not await table.update(b"k", lambda old: old or KEEP, sort_key="a")
    if kind == "strong":
        with pytest.raises(PreconditionFailed) as conflict:
            await table.put(b"k", 2, sort_key="b", if_version=99)
        assert conflict.value.value is None
    changes = table.watch(existing=True)
    # The slowest owner may log the deletion by that put after the stream has begun.
    while not (change := await anext(changes)).found:
        assert kind == "strong"
    assert change.sort_key == b"d"


@pytest.mark.rotating
@pytest.mark.parametrize("kind", TABLES)
@pytest.mark.parametrize("dead", ["expired", "deleted"])
async def test_a_small_page_costs_no_more_than_reading_past_what_it_skips(
    site: Site, monkeypatch: pytest.MonkeyPatch, kind: str, dead: str
) -> None:
    table, name, work = open_table(site.db, kind), TABLES[kind], Counter[str]()
    sort_keys = [f"{side}{number:03}" for side in "az" for number in range(140)]
    await write(site.db, kind, b"feed", "never", "live")
    await asyncio.gather(*(write(site.db, kind, b"feed", "1h", each) for each in sort_keys))
    if dead == "deleted":
        await asyncio.gather(*(table.delete(b"feed", sort_key=each) for each in sort_keys))
    else:
        await site.pass_night()
    read = RangeReader._read

    def count(*arguments: Any) -> Any:
        items, more = read(*arguments)
        work.update(pages=bool(items), rows=len(items))
        return items, more

    monkeypatch.setattr(RangeReader, "_read", count)
    query = partial(kv_pb2.QueryRequest, table=name, key=b"feed", limit=1)
    reads: list[Callable[[], Awaitable[list[Any]]]] = [
        lambda: collect(table.query(b"feed", limit=1)),
        lambda: list_entries(site.kv.Query(query(reverse=True))),
        lambda: collect(table.query(b"feed", limit=1, reverse=True)),
        lambda: list_entries(site.kv.Query(query())),
        lambda: collect(table.scan(limit=1)),
        lambda: list_entries(site.kv.Scan(kv_pb2.ScanRequest(table=name, limit=1))),
    ]
    for read_first in reads:
        work.clear()
        assert [entry.sort_key for entry in await read_first()] == [b"live"]
        assert 2 <= work["pages"] <= 3 * 2, "at most two pages of each replica"
        assert work["rows"] <= 3 * 141


@pytest.mark.parametrize("call", ["get", "batch_get", "put"])
@pytest.mark.parametrize("pause", ["sleep", "clock stepped"])
def test_a_client_that_wakes_asks_even_an_older_node_for_the_time(
    clocks: Clocks, monkeypatch: pytest.MonkeyPatch, pause: str, call: str
) -> None:
    monkeypatch.setattr("dynamo.model.cluster_time.STEP_HOLD_MS", 0)
    monkeypatch.setattr(Link, "subscribe_to_time", lambda _: None)
    with ThreadedCluster(1) as cluster, sync.connect(cluster.seeds) as db:
        table = db.table("session")
        table.put("login", 1, ttl="1h")
        clocks.nodes_ms = NIGHT_MS
        with sync.connect(cluster.seeds) as awake:
            awake.table("session").put("theme", "at night")
        clocks.client_ms, clocks.slept_ms = NIGHT_MS, NIGHT_MS if pause == "sleep" else 0
        if call == "put":
            table.put("theme", "in the morning")
            assert table.get("theme").value == "in the morning"
        assert not any(table.batch_get(["login"]) if call == "batch_get" else [table.get("login")])


def test_the_first_cache_entry_after_a_pause_is_not_born_expired(
    clocks: Clocks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("dynamo.model.cluster_time.STEP_HOLD_MS", 0)
    monkeypatch.setattr("dynamo_client._cluster.router.TICK_MS", 60_000)
    monkeypatch.setattr(Link, "subscribe_to_time", lambda _: None)
    with ThreadedCluster(1) as cluster, get_client(url := f"dynamo://{cluster.seeds}"):
        cache = DynamoCache(url, {})
        cache.set("theme", "in the evening")
        clocks.nodes_ms = NIGHT_MS
        with sync.connect(cluster.seeds) as awake:
            awake.table("session").put("theme", "at night")
        clocks.client_ms = NIGHT_MS
        assert cache.add("lock", "first", 3600)
        assert not cache.add("lock", "second", 3600)


async def test_the_gateway_follows_a_sleep_but_no_wrong_clock(site: Site) -> None:
    await write(site.db, "lww", b"login", "1h")
    with gateway_clock.following_cluster_time(site.db):
        evening_ms = gateway_clock.now_ms()
        site.clocks.client_ms = NIGHT_MS
        assert await site.db.table("session").get("login")
        assert round((gateway_clock.now_ms() - evening_ms) / NIGHT_MS) == 0
        site.clocks.client_ms, site.clocks.slept_ms = 2 * NIGHT_MS, NIGHT_MS
        await site.pass_night()
        assert round((gateway_clock.now_ms() - evening_ms) / NIGHT_MS) == 1


def test_an_embedded_store_keeps_time_across_a_pause_and_a_reopening(
    clocks: Clocks, tmp_path: Path
) -> None:
    def list_live(closed_minutes: int) -> list[int]:
        clocks.nodes_ms = NIGHT_MS + closed_minutes * 60_000
        with sync.connect(Embedded(tmp_path)) as db:
            return sorted(int(entry.key) for entry in db.table("logins").scan())

    with sync.connect(Embedded(tmp_path)) as db:
        db.create_table("logins", conflict_rule="lww")
        clocks.nodes_ms = clocks.client_ms = NIGHT_MS
        for minutes in 10, 90:
            db.table("logins").put(str(minutes), 1, ttl=f"{minutes}m")
    assert [*map(list_live, (5, 11, 85, 91))] == [[10, 90], [90], [90], []]


@pytest.mark.skipif(not identify_host_boot(), reason="needs the id of the machine's boot")
def test_runs_with_a_wrong_clock_warn_once_and_delete_nothing_that_they_read(
    clocks: Clocks, tmp_path: Path
) -> None:
    def run(ahead_ms: int) -> tuple[bool, int, int]:
        clocks.nodes_ms = ahead_ms
        with capture_logs() as logs, sync.connect(Embedded(tmp_path)) as db:
            table = open_table(db, "strong")
            found = table.get(b"k").found, len(list(table.scan()))
        return *found, sum("deletion_behind_ms" in entry for entry in logs)

    with sync.connect(Embedded(tmp_path)) as db:
        write(db, "strong", b"k", "1h")
    assert [*map(run, (NIGHT_MS, NIGHT_MS, 0))] == [(False, 0, 1), (False, 0, 0), (True, 1, 0)]
