"""The console's pages, served by in-process nodes."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from decimal import Decimal
from urllib.parse import urlencode

import pytest
import pytest_asyncio
from drivers.served_console import ConsoleClient, serve_console
from processes.cluster_process import until

from dynamo.model.types import NodeId
from dynamo.security.principals import Credentials
from dynamo.transactions.service import server
from dynamo.transactions.storage import retrying
from dynamo_client import RAW, Database, connect
from dynamo_node import LocalCluster
from dynamo_node.api.console.access import Viewer
from dynamo_node.api.console.data import monitor, transactions
from dynamo_node.api.console.data.items import PAGE_ITEMS
from dynamo_node.api.console.data.members import MemberDialer
from dynamo_node.api.console.views.rendering import PAGES

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

MARKUP = "<img src=x onerror=alert(1)>\"'</pre>{{7*7}}"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[LocalCluster]:
    async with LocalCluster() as cluster:
        yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def console(cluster: LocalCluster) -> AsyncIterator[ConsoleClient]:
    async with serve_console(cluster) as console:
        yield console


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def db(cluster: LocalCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


@pytest.mark.parametrize("name", [name for name in PAGES if name != "quorums"])
async def test_pages_need_nothing_that_the_policy_blocks(console: ConsoleClient, name: str) -> None:
    page = await console.get("/console" if name == "overview" else f"/console/{name}")
    assert (page.status, page.headers["Cache-Control"]) == (200, "no-store")
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
    assert "unsafe" not in page.headers["Content-Security-Policy"]
    for tag, attributes in page.elements:
        assert "style" not in (tag, *attributes)
        if tag in ("script", "link", "img"):
            assert (await console.get(attributes.get("src") or attributes["href"])).status == 200


async def test_tables_show_their_pr(console: ConsoleClient, db: Database) -> None:
    await db.create_table("unset", pr=None)
    await db.create_table("owners", sloppy=False)
    page = await console.get("/console/tables", lambda page: "owners sib" in page.text("tables"))
    for row in "cart siblings 3 2 2 0", "unset siblings 3 2 2 2", "owners siblings 3 2 2 –":
        assert row in page.text("tables")


async def test_failures_say_that_changes_are_blocked(console: ConsoleClient) -> None:
    page = await console.get("/console/failures", lambda page: "host" in page.text("losses"))
    assert "changes blocked" in page.text("losses")


async def test_each_replica_shows_its_version_and_siblings(
    console: ConsoleClient, db: Database
) -> None:
    await db.table("cart").put("alice", ["apples"], w=3)
    await db.table("cart").put("alice", {"price": Decimal("1.50")}, w=3, ttl="1h")
    page = await console.get(
        "/console/keys?table=cart&key=alice", lambda page: "unreadable" not in page.text()
    )
    for expected in ("2 siblings", '["apples"]', '{"price": "decimal:1.50"}', "expires"):
        assert expected in page.text("item")
    assert page.text("replicas").count("current") == page.text("replicas").count("apples") == 3


async def test_documents_strong_items_and_absent_ones(console: ConsoleClient, db: Database) -> None:
    await db.table("document").counter("likes").add(41)
    await db.table("document").counter("likes").add(1)
    version = await db.strong("ledger").put("seat", "bob")
    context = await db.table("cart").put("gone", 1, w=3)
    await db.table("cart").delete("gone", context=context, w=3)
    for query, expected in (
        ("document&key=likes", "counter 42"),
        ("ledger&key=seat", f"version {version} "),
        ("ledger&key=seat", f'current {version} "bob"'),
        ("cart&key=gone", "Deleted or expired"),
        ("cart&key=never", "Not found"),
    ):
        await console.get(f"/console/keys?table={query}", lambda p, x=expected: x in p.text())


async def test_stored_text_stays_text(console: ConsoleClient, db: Database) -> None:
    key = MARKUP.encode() + b"\xff\x00+&"
    await db.table("catalog", RAW).put(key, f"{MARKUP}\u202e".encode(), sort_key=MARKUP, w=3)
    path, links = "/console/keys?table=catalog", []
    while not links:
        listing = await console.get(path)
        links, path = listing.links("sort_key="), "".join(listing.links("cursor="))
    item = await console.get(links[0], lambda page: "current" in page.text("replicas"))
    for page in (listing, item):
        assert f"{MARKUP}\\xff\\x00+&" in page.text()
        assert f"{MARKUP}\\u202e" in page.text()
        assert not [attributes for _, attributes in page.elements if "onerror" in attributes]


async def test_paging_lists_every_key_once(console: ConsoleClient, db: Database) -> None:
    keys = [f"k{number}" for number in range(PAGE_ITEMS + 5)]
    await asyncio.gather(*(db.table("session").put(key, 1) for key in keys))
    listed, paths = [], ["/console/keys?table=session"]
    while paths:
        page = await console.get(paths[0])
        assert len(page.links("&key=")) <= PAGE_ITEMS
        listed += [link.rpartition("=")[2] for link in page.links("&key=")]
        paths = page.links("cursor=")
    assert sorted(listed) == sorted(keys)


@pytest.mark.parametrize(
    ("path", "status", "expected"),
    [
        ("/console/keys?table=%3Cb%3E%FF", 404, "No table is called <b>"),
        ("/console/keys?table=cart&cursor=zz%FF", 400, "cursor is invalid"),
        ("/console/keys?table=cart&cursor=00ff", 400, "invalid cursor"),
        ("/console/keys?table=cart&key=" + "k" * 5000, 400, "5,000 bytes"),
        ("/console/nothing", 404, "Not Found"),
        ("/console/static/..%2Fapp.py", 404, "Not Found"),
    ],
    ids=["table", "cursor", "checksum", "key", "page", "file"],
)
async def test_bad_addresses(console: ConsoleClient, path: str, status: int, expected: str) -> None:
    page = await console.get(path)
    assert (page.status, expected in page.text()) == (status, True)
    assert "Content-Security-Policy" in page.headers


async def test_links_to_members_are_bounded(cluster: LocalCluster) -> None:
    node, member = cluster.node("n1"), NodeId("n2")
    dialer, viewer = MemberDialer(node, 2), Viewer(True, node.guard.open_session(Credentials()))
    async with dialer.links, AsyncExitStack() as first, AsyncExitStack() as others:
        await first.enter_async_context(dialer.connect(viewer, member))
        await others.enter_async_context(dialer.connect(viewer, member))
        third = asyncio.create_task(others.enter_async_context(dialer.connect(viewer, member)))
        assert not (await asyncio.wait([third], timeout=0.05))[0]
        await first.aclose()
        await third


async def test_members_that_answer_each_step_late_do_not_time_out_the_page(
    console: ConsoleClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stall(ask: object, address: str, *_: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(monitor, "fetch_report", stall)
    monkeypatch.setattr(monitor, "REPORTS_TIMEOUT_MS", 50)
    await console.get("/console", lambda page: "no report in 50 ms" in page.text("nodes"))


async def test_a_stopped_node_shows_on_every_page() -> None:
    async with (
        LocalCluster(nodes=4) as cluster,
        serve_console(cluster) as console,
        connect(cluster.seeds) as db,
    ):
        await cluster.stop("n3")
        await db.table("cart").put("alice", 1, w=3)  # n3 is one of its owners
        overview = await console.get(
            "/console", lambda page: "1 hint for n3" in page.text("health")
        )
        assert "dynamo member commit replace n3 NEW" in overview.text("health")
        assert overview.text("health").count("n3 not checked") == 1
        assert "n3 not checked for pauses" in overview.text("health")
        for name, section, expected in (
            ("ring", "coverage", "2 of 3 owners 192 partitions"),
            ("replication", "hints", "n3"),
            ("storage", "disks", "n3 unreachable"),
            ("keys?table=cart&key=alice", "replicas", "hint current"),
            ("quorums", None, "No delays from n3"),
        ):
            await console.get(f"/console/{name}", lambda p, s=section, x=expected: x in p.text(s))


async def test_keys_follows_the_tables_pr() -> None:
    async with (
        LocalCluster(nodes=4) as cluster,
        serve_console(cluster) as console,
        connect(cluster.seeds) as db,
    ):
        await db.table("cart").put("alice", "sencha", sort_key="line 1", w=3)
        path = "/console/keys?table=cart&key=alice"
        item = await console.get(f"{path}&sort_key=other", lambda page: "Not found" in page.text())
        owners = re.findall(r"n\d", item.text("item"))
        for name in [owner for owner in owners if owner != "n1"][:2]:
            await cluster.stop(name)
        page = await console.get(path, lambda page: "may lack writes" in page.text("items"))
        assert "sencha" in page.text("items")
        assert "Not found" not in page.text()
        await console.get(f"{path}&sort_key=other", lambda page: "Too few owners" in page.text())


@pytest.mark.usefixtures("patient_nodes")
async def test_replicas_are_read_after_a_ring_change() -> None:
    async with (
        LocalCluster(nodes=4) as cluster,
        serve_console(cluster) as console,
        connect(cluster.seeds) as db,
    ):
        await db.table("cart").put("alice", 1, w=3)
        await db.strong("ledger").put("seat", 1)
        assert (await db.change_members("weight", "n2", 1.1)).verdict == "won"
        await until(lambda: cluster.node("n1").core.topology.target is None, "the change ends", 90)
        for query in ("cart&key=alice", "ledger&key=seat"):
            await console.get(
                f"/console/keys?table={query}",
                lambda page: "current" in page.text() and "unreadable" not in page.text(),
            )


@pytest.mark.parametrize("key", [b"\xff\x00\n\x7f", rb"\xff\u0041", "é\u202e".encode()])
async def test_a_key_can_be_typed_as_it_is_shown(
    console: ConsoleClient, db: Database, key: bytes
) -> None:
    name = f"binary-{key.hex()}"
    await db.create_table(name)
    await db.table(name).put(key, [b"7", b"\xff"], sort_key=key)
    listing = await console.get(f"/console/keys?table={name}", lambda page: page.links("sort_key="))
    linked = await console.get(listing.links("sort_key=")[0])
    fields = {each["name"]: each["value"] for tag, each in linked.elements if tag == "input"}
    typed = await console.get(f"/console/keys?{urlencode(fields | {'table': name})}")
    for page in linked, typed:
        assert '["7", {"base64": "/w=="}]' in page.text("item")


async def test_an_empty_page_leads_to_the_next(
    console: ConsoleClient, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    await db.transactions.create_table("jobs")
    jobs, names = db.transactions.table("jobs"), [f"{number:03}" for number in range(300)]
    await jobs.batch_put([("queue", "waiting", None, name) for name in names])
    await jobs.batch_delete([("queue", name) for name in names[:-1]])

    async def keep_first(call: object, page: object, *_: object) -> object:
        return page

    monkeypatch.setattr(retrying, "EMPTY_PAGE_MS", 0)
    monkeypatch.setattr(server._Call, "_fill_page", keep_first)
    monkeypatch.setattr(transactions, "SCAN_TIME_S", -1)
    page = await console.get("/console/keys?table=jobs", lambda page: page.text("items"))
    assert "continues on the next page" in page.text("items")
    while "waiting" not in page.text("items"):
        page = await console.get(page.links("cursor=")[0], lambda page: page.text("items"))
