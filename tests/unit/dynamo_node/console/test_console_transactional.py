"""Transactional and DynamoDB tables in the console, on a cluster that requires authorization."""

import asyncio
import json
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from decimal import Decimal
from functools import partial
from html import unescape
from typing import Any
from urllib.parse import quote

import pytest
import pytest_asyncio
from clusters.secure_cluster import SecureCluster, secure_cluster
from drivers.ddb_clients import build_key_schema, build_types, create_client
from drivers.served_console import Page, serve_console
from samples.direct_grant_samples import list_direct_grants

from dynamo.toolkit.health.grants import list_direct_roles
from dynamo.transactions.upkeep import backfill
from dynamo.transactions.upkeep.node_upkeep import NodeUpkeep, UpkeepLag
from dynamo_client import Composite, Field, Index, connect
from dynamo_ddb.gateway import Listener, running_gateway
from dynamo_node import LocalCluster
from dynamo_node.api.console import app
from dynamo_node.api.console.data import grants, transactions
from dynamo_node.api.console.data.items import PAGE_ITEMS
from dynamo_node.transactions.store import NodeStore

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("patient_nodes"),
    pytest.mark.asyncio(loop_scope="module"),
]

MARKUP = "<img src=x onerror=alert(1)>\"'</pre>{{7*7}}"
LONG_NAME = "a-table-whose-name-is-too-long-for-the-tables-of-the-store"
ORDER = {
    "customer": {"N": "7.5"},
    "code": {"B": b"\xff\x00"},
    "status": {"S": "paid"},
    "total": {"N": "12345678901234567890.12"},
    "note": {"S": MARKUP},
}
Get = Callable[..., Awaitable[Page]]


def create_orders(endpoint: str, key: str) -> None:
    client = create_client(endpoint, key=key)
    index = {"IndexName": "by-status", "KeySchema": build_key_schema("status", "total")}
    client.create_table(
        TableName="orders",
        KeySchema=build_key_schema("customer", "code"),
        AttributeDefinitions=build_types(customer="N", code="B", status="S", total="N"),
        GlobalSecondaryIndexes=[{**index, "Projection": {"ProjectionType": "ALL"}}],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
        BillingMode="PAY_PER_REQUEST",
    )
    ttl = {"Enabled": True, "AttributeName": "expires"}
    client.update_time_to_live(TableName="orders", TimeToLiveSpecification=ttl)
    client.put_item(TableName="orders", Item=ORDER)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[SecureCluster]:
    """Ann may read `orders` and the long name; Bob the keys of `people` that start with `bob`."""
    async with secure_cluster() as cluster:
        db = cluster.root
        key = await cluster.add_user("owner", ("admin", "*", ""))
        async with running_gateway(db, Listener()) as gateway:
            await asyncio.to_thread(create_orders, gateway.endpoint, key.reveal())
        by_age = Index("by-age", "city", Field("age", "number"))
        people = db.transactions.table(
            await db.transactions.create_table("people", indexes=[by_age])
        )
        for at in range(PAGE_ITEMS + 2):
            await people.put("family", {"city": "Oslo", "age": 99 - at}, sort_key=f"{at:02}")
        await people.put("bob", {"fee": Decimal("1.50"), MARKUP: [1]})
        await people.put(b"\xff" * 300, "binary")
        for name in (LONG_NAME, "cart"):
            await db.transactions.table(await db.transactions.create_table(name)).put("k", name)
        await cluster.add_user("ann", ("read", "orders", ""), ("read", LONG_NAME, ""))
        await cluster.add_user("bob", ("read", "people", "bob"), ("read", "cart", ""))
        yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def get(cluster: SecureCluster) -> AsyncIterator[Get]:
    async def get(path: str, user: str = "root", **options: Any) -> Page:
        files = cluster.client_tls(user)
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.cert, str(files.cert).replace(".crt", ".key"))
        return await console.get(path, ssl=context, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(grants, "REFRESH_S", 0.0)
        async with serve_console(cluster) as console:
            yield get


def has_text(text: str, page: Page) -> bool:
    return text in page.text()


def read_json(page: Page) -> Any:
    return json.loads(unescape(page.html.partition("<pre>")[2].partition("</pre>")[0]))


async def read_pages(get: Get, path: str) -> list[str]:
    """Return the links to the members of the family, in the order of the pages."""
    links, paths = [], [path]
    while paths:
        page = await get(paths[0])
        links += page.links("key=family&sort_key=")
        paths = page.links("cursor=")
    return [link.rpartition("=")[2] for link in links]


async def test_tables_are_listed_by_their_own_names(get: Get) -> None:
    expected = (
        "orders dynamodb 1 customer number , code binary "
        "by-status on status string , total number enabled NEW_IMAGE expires"
    )
    native = "people transactional 1 – by-age on city string , age number – –"
    for text in (expected, native, "tx:cart transactional", LONG_NAME):
        page = await get("/console/tables", until=partial(has_text, text))
    for path in ("tables", "keys"):
        text = (await get(f"/console/{path}")).text()
        assert ("tx." in text, "tx-" in text, "ledger" in text) == (False, False, True)
    (link,) = page.links("internal=1")
    assert "tx.orders internal" in (await get(link)).text("tables")
    assert "tx-catalog" in (await get("/console/keys?table=tx-catalog")).text("items")


async def test_an_index_key_of_several_fields(cluster: SecureCluster, get: Get) -> None:
    tx, key = cluster.root.transactions, Composite(("city", Field("age", "number")))
    table = tx.table(await tx.create_table("wide", indexes=[Index("both", key)]))
    for age in (7, 8):
        await table.put(f"aged-{age}", {"city": "Oslo", "age": age})
    path = "/console/keys?table=wide&index=both&key="
    page = await get(path + quote('["Oslo", 7]'))
    assert "both on city string + age number" in page.text()
    assert ("aged-7" in page.text("items"), "aged-8" in page.text("items")) == (True, False)
    assert "each of city, age" in (await get(path + "Oslo")).text()
    await tx.drop_table("wide")


async def test_tables_are_paged(get: Get, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(app, "TABLES_SHOWN", 3)
    first = await get("/console/tables")
    second = await get(first.links("after=")[0])
    assert ["people" in page.text("definitions") for page in (first, second)] == [False, True]
    assert "orders" not in second.text("definitions")


async def test_dynamodb_items_are_shown_as_json(get: Get) -> None:
    for query in ("", "&key=7.50", "&index=by-status", "&index=by-status&key=paid"):
        page = await get(f"/console/keys?table=orders{query}")
        assert '7.5 /wA= {"' in page.text("items"), query
        assert "by-status" in page.text("definition")
    item = await get(page.links("sort_key=")[0])
    assert read_json(item) == {**ORDER, "code": {"B": "/wA="}}
    assert "n1 current" in item.text("replicas")
    assert '{"S": "paid"}' in item.text("replicas")
    assert "<img src=x" not in page.html + item.html
    for query in ("key=8", "key=8&sort_key=AA%3D%3D", "index=by-status&key=open"):
        assert "Not found" in (await get(f"/console/keys?table=orders&{query}")).text()


async def test_native_items_are_browsed_in_pages(get: Get) -> None:
    family = [f"{at:02}" for at in range(PAGE_ITEMS + 2)]
    assert await read_pages(get, "/console/keys?table=people") == family
    assert await read_pages(get, "/console/keys?table=people&key=family") == family
    assert await read_pages(get, "/console/keys?table=people&index=by-age&key=Oslo") == family[::-1]
    assert await read_pages(get, "/console/keys?table=people&index=by-age") == family[::-1]
    assert read_json(await get("/console/keys?table=people&key=" + "%FF" * 300)) == "binary"
    assert read_json(await get("/console/keys?table=tx:cart&key=k")) == "cart"
    assert "Not found" in (await get("/console/keys?table=cart&key=k")).text("item")


@pytest.mark.parametrize("field_chars", [500, 20_000])
async def test_links_work_for_the_longest_keys(
    get: Get, cluster: SecureCluster, monkeypatch: pytest.MonkeyPatch, field_chars: int
) -> None:
    monkeypatch.setattr(transactions, "PAGE_ITEMS", 1)
    name, key, tables = f"wide{field_chars}", "é" * 1024, cluster.root.transactions
    table = tables.table(await tables.create_table(name, indexes=[Index("by-text", "key", "text")]))
    values = [{"key": key, "text": "é" * field_chars + end, "at": end} for end in "ab"]
    for value in values:
        await table.put(key, value, sort_key="é" * 511 + value["at"])
    for query in ("", f"&key={quote(key)}", "&index=by-text", f"&index=by-text&key={quote(key)}"):
        first = await get(f"/console/keys?table={name}{query}")
        second = await get(first.links("cursor=")[0])
        assert second.status == 200, query[:20]
        links = first.links("sort_key=") + second.links("sort_key=")
        assert sorted(link[-1] for link in links) == ["a", "b"]
    assert "as JSON" in (await get(links[0])).text("item")
    await tables.drop_table(name)


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("orders&key=seven", "customer must be a number"),
        ("orders&key=7&sort_key=%21", "Base64"),
        ("orders&index=missing", "has no index"),
        ("orders&sort_key=a", "give its key too"),
        ("people&cursor=%FF", "cursor is invalid"),
        ("people&cursor=AAAA", "cursor is invalid"),
        ("people&key=" + "k" * 2049, "2049 bytes"),
    ],
    ids=lambda text: text[:30],
)
async def test_bad_input_is_explained(get: Get, query: str, problem: str) -> None:
    page = await get(f"/console/keys?table={query}")
    assert (page.status, problem in page.text("error")) == (400, True)


async def test_grants_on_the_own_name_decide(get: Get, cluster: SecureCluster) -> None:
    denials = len(await cluster.root.security.read_audit("n1", "denials"))
    for text in (LONG_NAME, "by-status"):
        page = await get("/console/tables", "ann", until=partial(has_text, text))
        assert "by-age" not in page.html
    item = await get("/console/keys?table=orders&key=7.5&sort_key=%2FwA%3D", "ann")
    assert (read_json(item)["status"], item.text("replicas")) == ({"S": "paid"}, "")
    assert read_json(await get(f"/console/keys?table={LONG_NAME}&key=k", "ann")) == LONG_NAME
    assert LONG_NAME not in (await get("/console/tables", "bob")).html
    item = await get("/console/keys?table=people&key=bob", "bob")
    assert (item.status, read_json(item)) == (200, {"fee": "1.50", MARKUP: [1]})
    assert len(await cluster.root.security.read_audit("n1", "denials")) == denials

    forbidden = ["people", "people&key=family", "people&index=by-age&key=Oslo", "orders"]
    for query in (*forbidden, "tx.people&key=bob", "tx:cart&key=k"):
        page = await get(f"/console/keys?table={query}", "bob")
        assert (page.status, page.text("items"), page.text("item")) == (403, "", ""), query


async def test_hot_keys_of_internal_tables_are_hidden(get: Get, cluster: SecureCluster) -> None:
    tokens = cluster.root.table("tx-tokens")
    async with asyncio.timeout(60):
        while not (await cluster.root.status())["nodes"]["n1"]["hottest"]:
            await asyncio.gather(*(tokens.get("hot") for _ in range(200)))
    await get("/console/tables?internal=1", until=lambda page: "tx-tokens hot" in page.text("hot"))
    assert "No hot keys" in (await get("/console/tables")).text("hot")


async def test_a_hot_transactional_key_is_named(get: Get, cluster: SecureCluster) -> None:
    people = cluster.root.transactions.table("people")
    async with asyncio.timeout(60):
        while "tx.people" not in repr((await cluster.root.status())["nodes"]["n1"]["hottest"]):
            await asyncio.gather(*(people.get("bob") for _ in range(200)))
    await get("/console/tables", "bob", until=lambda page: "n1 people bob" in page.text("hot"))
    assert "people" not in (await get("/console/tables", "ann")).text("hot")


async def test_direct_grants_cause_a_warning(get: Get, cluster: SecureCluster) -> None:
    db = cluster.root
    await cluster.add_user("old", *list_direct_grants("people", "write"))
    roles, tables = (await db.security.describe())["roles"], [*db.view().tables.values()]
    planned = await db.transactions.convert_grants(dry_run=True)
    assert list_direct_roles(roles, tables) == [each.role for each in planned] == ["old"]
    for path in ("/console", "/console/tables"):
        await get(path, until=lambda page: "transactions: old" in page.text())
        assert "dynamo role convert" in (await get(path)).text()
        assert "transactions: old" not in (await get(path, "ann")).text()
    await db.transactions.convert_grants()
    await get("/console", until=lambda page: "role convert" not in page.text())


async def test_lag_and_backfill_progress(
    get: Get, cluster: SecureCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(NodeUpkeep, "measure_lag", lambda _: UpkeepLag(61, 2, 300))
    page = await get("/console/tables", until=lambda page: "Expiry lag 61 s" in page.text("lag"))
    assert ("Stream lag 2 s" in page.text("lag"), "5 min" in page.text("lag")) == (True, True)
    assert page.html.count('"tile warning"') == 1

    # A backfill that stalls after 4 of the 16 partitions.
    choose = backfill.SharedBackfill._choose_partitions
    monkeypatch.setattr(backfill, "FENCE_MS", 0)
    monkeypatch.setattr(backfill, "sweep_items", lambda *_: asyncio.sleep(0))
    monkeypatch.setattr(
        backfill.SharedBackfill,
        "_choose_partitions",
        lambda *all: [at for at in choose(*all) if at < 4],
    )
    await cluster.root.transactions.create_index("people", Index("by-fee", "name"), wait=False)
    for path in ("/console/tables", "/console/keys?table=people"):
        page = await get(path, until=lambda page: "25 % done" in page.text())
        assert ("by-fee building" in page.text(), page.links("by-fee")) == (True, [])
    assert "being built" in (await get("/console/keys?table=people&index=by-fee")).text("error")


async def test_tables_stay_listed_without_a_majority() -> None:
    async with LocalCluster() as cluster, serve_console(cluster) as console:
        async with connect(cluster.seeds) as db:
            await db.transactions.create_table("people")
        await cluster.stop("n2")
        await cluster.stop("n3")
        page = await console.get("/console/tables")
        assert (page.status, "people" in page.text("definitions")) == (200, True)
        page = await console.request("GET", "/console/keys?table=people&key=bob")
        assert (page.status, "Not found" in page.text()) == (503, False)


async def test_replicas_mark_values_that_have_expired_by_the_cluster_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(NodeStore, "deletion_ms", lambda _: 0)
    async with LocalCluster(1) as one, connect(one.seeds) as db, serve_console(one, "n1") as http:
        monkeypatch.setattr(app, "read_wall_ms", lambda: db.time_ms() + 86_400_000)
        await db.transactions.create_table("tokens", expiry=Field("until", "number"))
        for key, left_s in ("old", -60), ("new", 3600):
            await db.transactions.table("tokens").put(key, {"until": db.time_ms() / 1000 + left_s})
            page = await http.get(f"/console/keys?table=tokens&key={key}")
            assert "until" in page.text("replicas")
            assert ("expired" in page.text("replicas")) == (key == "old")
