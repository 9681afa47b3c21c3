"""Every interface reports an item's expiry with its value, and none guesses an unknown one."""

import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from itertools import islice, product
from typing import Any

import grpc
import pytest
from fake_cluster import fake_cluster
from frames_client import CLIENT, SESSION, FramesClient
from typer.testing import CliRunner

from dynamo.messages.batch import BATCH_GET, BATCH_RESPONSE, BatchGet
from dynamo.messages.downgrade import drop_new_fields
from dynamo.messages.kv import FAILED, GET, GET_RESPONSE, Get
from dynamo.messages.query import QUERY, QUERY_RESPONSE, Query, QueryResponse
from dynamo.messages.strong import STRONG_GET, STRONG_RESPONSE, StrongGet
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.model.ranges import build_scan_range
from dynamo.model.types import ItemKey, Stamp, TableId
from dynamo.operations.strong_pages import resolve_with_expiries
from dynamo_client import InvalidRequest, NotFound, connect, sync
from dynamo_client.cli import app
from dynamo_client.cli.result import describe_expiry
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
        if name == "ledger":
            with pytest.raises(InvalidRequest, match=r"table\.expires_at"):
                _ = changes[0].expires_at
        else:
            assert {change.key: change.expires_at for change in changes} == scanned


@pytest.mark.parametrize("name", ["cart", "session", "ledger"])
async def test_an_update_reports_the_expiry_that_it_leaves(name: str) -> None:
    async with fake_cluster(1) as nodes, connect(nodes.seeds) as db:
        table = open_table(db, name)
        assert (await table.update("k", lambda _: 1)).expires_at is None
        started = await table.update("k", lambda _: 2, ttl="2h")
        expiry = await table.expires_at("k")
        if name == "ledger":
            assert started.expires_at == expiry
        else:
            with pytest.raises(InvalidRequest, match=r"table\.expires_at"):
                _ = started.expires_at
        assert expiry is not None
        assert (await table.update("k", lambda _: 3)).expires_at == expiry
        assert (await table.update("k", lambda _: 4, ttl="never")).expires_at is None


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


@pytest.mark.usefixtures("expiries")
@pytest.mark.parametrize(("version", "extra"), [(9, 0), (11, 0), (12, 1)])
async def test_a_released_client_gets_only_the_fields_that_it_knows(
    cluster: ThreadedCluster, version: int, extra: int
) -> None:
    port, item = int(cluster.seeds.rpartition(":")[2]), (b"expiring", b"")
    async with FramesClient(port, CLIENT._replace(version_max=version)) as client:
        client.send(
            Get(GET, 1, 30_000, 0, SESSION, *item, 0),
            StrongGet(STRONG_GET, 2, 30_000, 0, LEDGER, *item),
            BatchGet(BATCH_GET, 3, 30_000, 0, SESSION, (item,), 0, False, False),
            Query(QUERY, 4, 30_000, 0, *build_scan_range(SESSION, 1).span, 1, 0),
        )
        found: dict[int, Any] = {}
        while not {GET_RESPONSE, STRONG_RESPONSE, BATCH_RESPONSE, QUERY_RESPONSE} <= found.keys():
            raw = await client.next_raw()
            assert raw is not None
            found[raw[0]] = raw
    responses = found[GET_RESPONSE], found[STRONG_RESPONSE], found[BATCH_RESPONSE][2][0]
    assert [len(each) - extra for each in responses] == [5, 6, 5]
    assert len(found[QUERY_RESPONSE]) - extra == 5


@pytest.mark.parametrize("name", ["session", "ledger"])
async def test_a_released_node_leaves_the_expiry_unknown(name: str) -> None:
    async with fake_cluster(1) as nodes, connect(nodes.seeds, reads="server") as db:
        table = open_table(db, name)
        await table.put("k", 1, ttl="2h")
        expiry = (await table.get("k")).expires_at
        for link in next(iter(nodes.nodes.values()))._links.values():
            link.rewrite = drop_new_fields
        for item in (
            await table.get("k"),
            *await table.batch_get(["k"]),
            await anext(table.query("k")),
        ):
            assert (item.value, describe_expiry(item)) == (1, {"expires_at": "unknown"})
        assert await table.expires_at("k") == expiry


@pytest.mark.parametrize("is_released", [False, True])
async def test_a_forwarded_response_keeps_its_expiry_or_says_that_it_is_unknown(
    is_released: bool,
) -> None:
    async with LocalCluster(2) as cluster, connect(cluster.seeds) as db:
        await db.create_table("single", n=1)
        await db.table("single").put("k", 1, ttl="2h")
        expiry, table = await db.table("single").expires_at("k"), db.view().table("single").id
        assert expiry is not None
        for name, other in ("n1", "n2"), ("n2", "n1"):
            cluster.node(name).links()[other].rewrite = drop_new_fields if is_released else None
        reported = set()
        for node in cluster.config.nodes:
            async with FramesClient(node.port, CLIENT._replace(version_max=12)) as client:
                client.send(Get(GET, 1, 30_000, 0, table, b"k", b"", 0))
                while (raw := await client.next_raw()) and raw[0] != GET_RESPONSE:
                    assert raw[0] != FAILED
                assert raw is not None
                reported.add(raw[5])
        expires_ms = round(expiry.timestamp() * 1000)
        assert reported == ({expires_ms, NOT_REPORTED} if is_released else {expires_ms})
