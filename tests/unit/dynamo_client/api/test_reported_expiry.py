"""Every interface reports an item's expiry with its value, and none guesses an unknown one."""

import asyncio
import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import islice, product
from typing import Any

import grpc
import pytest
from drivers.frames_client import CLIENT, FramesClient
from fakes.cluster import fake_cluster
from typer.testing import CliRunner

from dynamo.messages.kv import FAILED, GET, GET_RESPONSE, Get
from dynamo.messages.query import QUERY_RESPONSE, QueryResponse
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.model.types import ItemKey, Stamp, TableId
from dynamo.operations.strong_pages import resolve_with_expiries
from dynamo_client import InvalidRequest, NotFound, connect, sync
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_node.api.servers import run_servers
from dynamo_node.local.threaded import ThreadedCluster
from dynamo_protos import (
    kv_pb2,
    kv_pb2_grpc,
    pipeline_pb2,
    pipeline_pb2_grpc,
    strong_pb2,
    strong_pb2_grpc,
    transactions_pb2,
    transactions_pb2_grpc,
)

pytestmark = pytest.mark.slow

TABLES = ("cart", "session", "document", "ledger")
LEDGER = TableId(8)


def open_table(db: Any, name: str) -> Any:
    return db.strong(name) if name == "ledger" else db.table(name)


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def expiries(cluster: ThreadedCluster) -> dict[str, datetime]:
    """Each table has the items `expiring` and `permanent`."""
    with sync.connect(cluster.seeds) as db:
        for name in TABLES:
            table = open_table(db, name)
            for key, ttl in ("expiring", "2h"), ("permanent", None):
                table.counter(key, ttl=ttl).add() if name == "document" else table.put(
                    key, 1, ttl=ttl
                )
        found = {name: open_table(db, name).expires_at("expiring") for name in TABLES}
        expiry = sync.Field("until", "number")
        db.transactions.create_table("seats", expiry=expiry)
        until = int(time.time()) + 7200
        db.transactions.table("seats").put("expiring", {"until": until})
        db.transactions.table("seats").put("permanent", {})
    found["seats"] = datetime.fromtimestamp(until, UTC)
    for each in found.values():
        assert timedelta(hours=1) < each - datetime.now(UTC) < timedelta(hours=3)
    return found


@pytest.mark.parametrize("options", [{}, {"reads": "server"}, {"session": True}], ids=str)
@pytest.mark.parametrize("name", TABLES)
def test_items_have_their_expiry(
    cluster: ThreadedCluster, expiries: dict[str, datetime], name: str, options: Any
) -> None:
    keys = ["expiring", "permanent", "missing"]
    with sync.connect(cluster.seeds, **options) as db:
        table = open_table(db, name)
        for expiring, permanent, missing in map(table.get, keys), table.batch_get(keys):
            assert (expiring.expires_at, permanent.expires_at) == (expiries[name], None)
            with pytest.raises(NotFound):
                _ = missing.expires_at
        assert next(table.query("expiring")).expires_at == expiries[name]
        scanned = {entry.key: entry.expires_at for entry in table.scan()}
        assert scanned == {b"expiring": expiries[name], b"permanent": None}
        changes = list(islice(table.watch(existing=True), 2))
        assert {change.key: change.expires_at for change in changes} == scanned


async def test_a_strong_watch_reports_the_expiry_of_the_current_version_only() -> None:
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        ledger = db.strong("ledger")
        changes = ledger.watch()
        await changes.begin()
        for ttl in "2h", "never":
            await ledger.put("k", 1, ttl=ttl)
            assert (await anext(changes)).expires_at == await ledger.expires_at("k")
        await ledger.put("k", 2, ttl="1h")
        await ledger.put("k", 3)
        replaced, current = await anext(changes), await anext(changes)
        assert (replaced.value, current.value, current.expires_at) == (2, 3, None)
        with pytest.raises(InvalidRequest, match="replaced"):
            _ = replaced.expires_at


@pytest.mark.parametrize("on_nodes", [False, True])
def test_a_transactional_watch_reports_the_expiry(cluster: ThreadedCluster, on_nodes: bool) -> None:
    name, until = f"holds{on_nodes:d}", int(time.time()) + 7200
    expiry = datetime.fromtimestamp(until, UTC)
    with sync.connect(cluster.seeds) as db:
        if on_nodes:
            db.transactions.use_nodes()
        db.transactions.create_table(name, change_log=True, expiry=sync.Field("until", "number"))
        holds = db.transactions.table(name)
        changes = holds.watch()
        changes.begin()
        holds.put("k", {})
        holds.put("k", {"until": until})
        assert [change.expires_at for change in islice(changes, 2)] == [None, expiry]
        assert next(holds.watch(existing=True)).expires_at == expiry
        db.transactions.alter_table(name, lambda spec: spec._replace(expiry=None))
        holds.put("k", {"until": until + 1})
        assert next(changes).expires_at is None


@pytest.mark.parametrize("name", ["cart", "session", "ledger"])
async def test_an_update_reports_the_expiry_that_it_leaves(name: str) -> None:
    async with fake_cluster(1) as nodes, connect(nodes.seeds) as db:
        table = open_table(db, name)
        assert (await table.update("k", lambda _: 1)).expires_at is None
        started = await table.update("k", lambda _: 2, ttl="2h")
        expiry = await table.expires_at("k")
        assert started.expires_at == expiry
        assert expiry is not None
        assert (await table.update("k", lambda _: 3)).expires_at == expiry
        assert (await table.update("k", lambda _: 4, ttl="never")).expires_at is None


@pytest.mark.parametrize("options", [{}, {"session": True}], ids=str)
async def test_concurrent_updates_report_the_ttl_of_their_table(options: Any) -> None:
    async with LocalCluster(3) as cluster, connect(cluster.seeds, **options) as db:
        await db.create_table("tokens", ttl="2h")
        tokens, keys = db.table("tokens"), [f"k{number}" for number in range(8)]
        items = await asyncio.gather(*(tokens.update(key, lambda _: 1, w=3) for key in keys))
        expiries = [await tokens.expires_at(key) for key in keys]
        assert [item.expires_at for item in items] == expiries
        assert None not in expiries


async def test_an_item_that_its_page_leaves_unresolved_has_its_expiry() -> None:
    key = ItemKey(b"key")

    async def read(_: ItemKey) -> tuple[bytes, int, int]:
        return b"value", 1, 77

    for reported in {}, None:
        page = QueryResponse(QUERY_RESPONSE, 1, ((key, (), b""),), ItemKey(b""), Stamp(0), reported)
        assert (await resolve_with_expiries(page, 1, read)).expiries == {key: 77}


def test_a_conflict_tells_when_the_holder_expires(
    cluster: ThreadedCluster, expiries: dict[str, datetime]
) -> None:
    with sync.connect(cluster.seeds) as db, pytest.raises(sync.Conflict) as conflict:
        db.strong("ledger").put("expiring", 2, if_absent=True)
    assert conflict.value.item.expires_at == expiries["ledger"]


@pytest.mark.rotating(2)
@pytest.mark.parametrize("name", [*TABLES, "seats"])
def test_dynamo_get_prints_the_expiry(
    cluster: ThreadedCluster, expiries: dict[str, datetime], name: str
) -> None:
    def get(key: str, *options: str) -> Any:
        return CliRunner().invoke(app, ["--seeds", cluster.seeds, *options, "get", name, key])

    reported = json.loads(get("expiring", "--json").stdout)["expires_at"]
    assert datetime.fromisoformat(reported) == expiries[name]
    if name != "seats":
        page = CliRunner().invoke(
            app, ["--seeds", cluster.seeds, "--json", "query", name, "expiring"]
        )
        assert json.loads(page.stdout)["items"][0]["expires_at"] == reported
    assert reported in get("expiring").stderr
    assert "expires_at" not in json.loads(get("permanent", "--json").stdout)


async def test_grpc_reports_the_expiry() -> None:
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        me = cluster.config.node("n1")
        async with (
            run_servers(cluster.node("n1"), me),
            grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel,
        ):
            for name, ttl in product(TABLES, ("2h", "never")):
                table = open_table(db, name)
                is_crdt = name == "document"
                await (table.counter(ttl, ttl=ttl).add() if is_crdt else table.put(ttl, 1, ttl=ttl))
                expiry = await table.expires_at(ttl)
                items = await read_over_grpc(channel, name, ttl.encode())
                expires_ms = 0 if ttl == "never" else round(expiry.timestamp() * 1000)
                assert {item.expires_ms for item in items} == {expires_ms}


async def test_grpc_reports_the_expiry_in_watches_and_transactional_items() -> None:
    async with LocalCluster(1) as cluster, connect(cluster.seeds) as db:
        me, until = cluster.config.node("n1"), int(time.time()) + 7200
        await db.transactions.create_table("seats", expiry=sync.Field("until", "number"))
        for key, value in ("expiring", {"until": until}), ("permanent", {}):
            await db.transactions.table("seats").put(key, value)
        ledger = db.strong("ledger")
        changes = ledger.watch()
        await changes.begin()
        await ledger.put("k", 1, ttl="1h")
        await ledger.put("k", 2, ttl="2h")
        async with (
            run_servers(cluster.node("n1"), me),
            grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel,
        ):
            stub = transactions_pb2_grpc.TransactionsStub(channel)
            expected = {b"expiring": until * 1000, b"permanent": 0}
            keys = [transactions_pb2.TxKey(table="seats", key=key) for key in expected]
            for items in (
                [await stub.Get(transactions_pb2.TxGetRequest(item=key)) for key in keys],
                (await stub.Read(transactions_pb2.TxReadRequest(items=keys))).items,
                [
                    item
                    for key in expected
                    for item in (
                        await stub.Query(
                            transactions_pb2.TxQueryRequest(table="seats", key={"bytes_value": key})
                        )
                    ).items
                ],
            ):
                assert {item.key: item.expires_ms for item in items} == expected
            request = kv_pb2.WatchRequest(table="ledger", cursor=changes.cursor)
            page = await kv_pb2_grpc.KVStub(channel).Watch(request).read()
        expiry = await ledger.expires_at("k")
        assert expiry is not None
        expires_ms = round(expiry.timestamp() * 1000)
        assert [change.expires_ms for change in page.items] == [NOT_REPORTED, expires_ms]


async def read_over_grpc(channel: Any, name: str, key: bytes) -> list[Any]:
    kv, get = kv_pb2_grpc.KVStub(channel), kv_pb2.GetRequest(table=name, key=key)
    pages = kv.Query(kv_pb2.QueryRequest(table=name, key=key))
    (entry,) = [entry async for page in pages for entry in page.items]
    if name == "ledger":
        request = strong_pb2.StrongGetRequest(table=name, key=key)
        return [await strong_pb2_grpc.StrongKVStub(channel).Get(request), entry]
    batch = kv_pb2.BatchGetRequest(table=name, items=[kv_pb2.ItemName(key=key)])
    piped = pipeline_pb2.PipelineRequest()
    piped.operations.add(get=get)
    stream = pipeline_pb2_grpc.PipelineStub(channel).Execute(iter([piped]))
    (result,) = [response.results[0].get async for response in stream]
    return [await kv.Get(get), (await kv.BatchGet(batch)).results[0].item, result, entry]


async def test_a_forwarded_response_keeps_its_expiry() -> None:
    async with LocalCluster(2) as cluster, connect(cluster.seeds) as db:
        await db.create_table("single", n=1)
        await db.table("single").put("k", 1, ttl="2h")
        expiry, table = await db.table("single").expires_at("k"), db.view().table("single").id
        assert expiry is not None
        reported = set()
        for node in cluster.config.nodes:
            async with FramesClient(node.port, CLIENT) as client:
                client.send(Get(GET, 1, 30_000, 0, table, b"k", b"", 0))
                while (raw := await client.next_raw()) and raw[0] != GET_RESPONSE:
                    assert raw[0] != FAILED
                assert raw is not None
                reported.add(raw[5])
        expires_ms = round(expiry.timestamp() * 1000)
        assert reported == {expires_ms}
