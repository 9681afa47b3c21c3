"""Load reports of a secured in-process cluster: every table kind, interface and reader."""

import asyncio
import json
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
import pytest_asyncio
from clusters.secure_cluster import SecureCluster, secure_cluster
from drivers.ddb_clients import build_key_schema, build_types, create_client
from drivers.served_console import ConsoleClient, serve_console
from timing.generous_timeouts import delay_failover
from timing.polling import pause
from typer.testing import CliRunner

from dynamo.model.load import MemberLoad
from dynamo.operations.load import members
from dynamo.operations.load.summary import LoadReport
from dynamo_client import (
    RAW,
    Database,
    Index,
    InvalidRequest,
    PermissionDenied,
    UnknownTable,
    connect,
)
from dynamo_client.cli import app
from dynamo_ddb.gateway import Listener, running_gateway
from dynamo_node import LocalCluster
from dynamo_node.observability import census, logs
from dynamo_protos import kv_pb2, kv_pb2_grpc

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("patient_nodes"),
    pytest.mark.asyncio(loop_scope="module"),
]

MARKUP = "<img src=x>\x1b[2J\nforged"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[SecureCluster]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(census, "CREDIT_MAX_S", 1000.0)
        async with secure_cluster(3) as cluster:
            yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def console(cluster: SecureCluster) -> AsyncIterator[ConsoleClient]:
    async with serve_console(cluster) as console:
        yield console


async def count_requests(db: Database, table: str) -> dict[str, int]:
    """Add up the members' counts. Each member has a window of its own."""
    counts: Counter[str] = Counter()
    for name in db.view().rings.members:
        report = await members.fetch_load(partial(db.ask, name), 60, table, wait_s=None)
        assert isinstance(report, MemberLoad), report
        for operation, per_s in report.traffic[table].counts.items():
            counts[operation] += per_s * report.seconds
    return {operation: round(count) for operation, count in counts.items() if count}


async def fetch(db: Database, table: str | None = None) -> LoadReport:
    return await db.load_report(table, seconds=60, wait_s=60)


async def run_cli(cluster: SecureCluster, *words: str) -> Any:
    files = cluster.client_tls("root")
    options = ["--seeds", cluster.seeds, "--timeout-ms", "15000", "--tls-ca", str(files.ca)]
    options += ["--tls-cert", str(files.cert)]
    return await asyncio.to_thread(CliRunner().invoke, app, [*options, *words])


@contextmanager
def log_every_request(cluster: LocalCluster) -> Iterator[None]:
    """On a fast machine, a request may not even reach the lowest limit that a client can set."""
    with pytest.MonkeyPatch.context() as patch:
        for name in cluster.names:
            patch.setattr(cluster.node(name).kernel.state.load, "slow_ms", 0.0)
        yield


def login(cluster: SecureCluster, user: str) -> ssl.SSLContext:
    files = cluster.client_tls(user)
    context = ssl.create_default_context(cafile=files.ca)
    context.load_cert_chain(files.cert, str(files.cert).replace(".crt", ".key"))
    return context


@pytest.mark.parametrize("reads", ["client", "server"])
async def test_a_read_counts_once_at_any_quorum(
    cluster: SecureCluster, reads: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_failover(monkeypatch)  # A second coordinator would count a write again.
    # With W < N, a stall makes the nodes catch up, and reads at R=1 then go to a coordinator.
    await cluster.root.create_table(reads, conflict_rule="lww", w=3)
    async with cluster.connect("root", reads=reads) as db:
        table, keys = db.table(reads), [f"k{number}" for number in range(20)]
        await asyncio.gather(*(table.put(key, 1) for key in keys))
        for r in (1, 2, 3):
            for key in keys:
                await table.get(key, r=r)
            await table.batch_get(keys, r=r)
        async for _ in table.query("k1"):
            pass
        counts = await count_requests(db, reads)
        # On a busy machine a batch may be repeated at another replica.
        assert counts == {"write": 20, "read": pytest.approx(120, rel=0.35), "query": 1}
        latency = (await fetch(db, reads)).tables[reads].latency
    assert latency.keys() == {"write", "query", "read" if reads == "server" else "replica_read"}
    assert all(0 < each.p50_ms <= each.p99_ms for each in latency.values())


async def test_sizes_and_siblings_of_every_kind(cluster: SecureCluster) -> None:
    db = cluster.root
    for rule in ("siblings", "lww", "strong", "crdt"):
        await db.create_table(rule, conflict_rule=rule, **({} if rule == "strong" else {"w": 3}))
    tables = [db.table("siblings", RAW), db.table("lww", RAW), db.strong("strong", RAW)]
    for table in tables:
        for number in range(10):
            await table.put(f"k{number}", bytes(100), sort_key="s")
        await table.put("big", bytes(5000))
    await tables[0].delete("k0", (await tables[0].get("k0", sort_key="s")).context, sort_key="s")
    await tables[1].delete("k0", (await tables[1].get("k0", sort_key="s")).context, sort_key="s")
    await tables[2].delete("k0", sort_key="s")
    await db.table("crdt").counter("visits").add(1)
    for _ in range(3):
        await tables[0].put("split", b"v")
    while (report := await fetch(db)).tables["strong"].items != 10:  # its last owner may lag
        await pause()
    for name, extra in ("siblings", 1), ("lww", 0), ("strong", 0):
        load = report.tables[name]
        assert (load.items, load.bytes) == (10 + extra, 9 * 103 + 5003 + 8 * extra)
        assert (load.largest[0].key, load.largest[0].bytes, load.counted_share) == (b"big", 5003, 1)
    assert [(e.key, e.siblings) for e in report.tables["siblings"].most_siblings] == [(b"split", 3)]
    assert (report.tables["crdt"].items, report.tables["crdt"].most_siblings) == (1, ())


async def test_dynamodb_tables_and_stale_reads(cluster: SecureCluster) -> None:
    def use_orders(endpoint: str, key: str) -> None:
        client, item = create_client(endpoint, key=key), {"id": {"N": "7.5"}, "at": {"N": "1"}}
        client.create_table(
            TableName="orders",
            KeySchema=build_key_schema("id", "at"),
            AttributeDefinitions=build_types(id="N", at="N"),
            BillingMode="PAY_PER_REQUEST",
        )
        client.put_item(TableName="orders", Item=item)
        for number in range(60):
            client.get_item(TableName="orders", Key=item, ConsistentRead=number >= 50)
        for _ in range(10):
            values = {":id": item["id"]}
            client.query(
                TableName="orders",
                KeyConditionExpression="id = :id",
                ExpressionAttributeValues=values,
            )

    key = await cluster.add_user("owner", ("admin", "*", ""))
    async with running_gateway(cluster.root, Listener()) as gateway:
        await asyncio.to_thread(use_orders, gateway.endpoint, key.reveal())
    counts = await count_requests(cluster.root, "tx.orders")
    assert counts == {"read": pytest.approx(60, rel=0.2), "write": 1, "query": 10}
    result = await run_cli(cluster, "--json", "load", "orders", "--seconds", "60")
    orders = json.loads(result.stdout)["tables"]["orders"]
    assert [(e["key"], e["sort_key"]) for e in orders["hottest"]] == [("7.5", "1"), ("7.5", "")]
    assert (orders["items"], orders["largest"][0]["key"]) == (1, "7.5")


async def test_grpc_callers(cluster: SecureCluster, console: ConsoleClient) -> None:
    await cluster.root.create_table("remote")
    key, me = await cluster.add_user("gina", ("read", "remote", "")), cluster.config.node("n1")
    credentials = grpc.ssl_channel_credentials(
        await asyncio.to_thread(Path(cluster.ca_only.ca).read_bytes)
    )
    async with grpc.aio.secure_channel(me.place(me.grpc_port), credentials) as channel:
        metadata = [("authorization", f"Bearer {key.reveal()}")]
        for _ in range(10):
            request = kv_pb2.GetRequest(table="remote", key=b"k")
            await kv_pb2_grpc.KVStub(channel).Get(request, metadata=metadata)
    assert await count_requests(cluster.root, "remote") == {"read": 10}
    async with cluster.connect(key) as db:
        clients = (await fetch(db)).clients
    assert [(e.host, e.program, e.user) for e in clients] == [("127.0.0.1", "gRPC", "gina")]


async def test_readers_see_only_their_keys(cluster: SecureCluster, console: ConsoleClient) -> None:
    db = cluster.root
    await db.create_table("notes", w=3)
    info = await db.transactions.create_table("people", indexes=[Index("by-city", "city")])
    await cluster.add_user("bob", ("read", "notes", "bob"), ("read", "people", "bob"))
    for key in ("bob" + MARKUP, "secret") * 8:
        await db.transactions.table(info).put(key, {"city": "Oslo"})
    async for _ in db.transactions.table(info).query_index("by-city", "Oslo"):
        pass
    with log_every_request(cluster):
        for key in ("bob" + MARKUP, "secret") * 8:
            await db.table("notes").put(key, {"city": "Oslo"})
    everything = await fetch(db)
    assert "secret" in repr(everything.slow)
    assert everything.tables["people"].queries_per_s > 0
    async with cluster.connect("bob") as bob:
        await bob.transactions.table("people").get("bob")
        report = await fetch(bob)
        with pytest.raises(PermissionDenied):
            await bob.load_report("cart")
        with pytest.raises(PermissionDenied):
            await bob.configure_log(level="debug")
    assert report.tables.keys() == {"notes", "people"}
    for load in report.tables.values():
        assert {each.key for each in load.hottest + load.largest} == {f"bob{MARKUP}".encode()}
    assert [each.user for each in report.users] == ["bob"]
    assert "secret" not in repr(report)
    assert "root" not in repr(report)

    path, has_keys = "/console/load", lambda page: "bob<img src=x>" in page.text("largest")
    page = await console.get(path, has_keys, ssl=login(cluster, "bob"))
    assert "secret" not in page.html
    assert "<img src=x" not in page.html
    page = await console.get(f"{path}?table=notes", has_keys, ssl=login(cluster, "root"))
    assert "secret" in page.text("siblings")
    assert "people" not in page.text("tables")
    for words in ("load", "notes"), ("log", "--limit", "400"):
        text = (await run_cli(cluster, *words)).stdout
        assert "bob<img src=x>\\x1b[2J\\nforged" in text


async def test_staleness_is_shown_by_the_cli_and_the_console(
    cluster: SecureCluster, console: ConsoleClient
) -> None:
    await cluster.root.create_table("prices", conflict_rule="lww")
    while (found := (await fetch(cluster.root, "prices")).tables["prices"].staleness) is None:
        await cluster.root.table("prices").batch_get([f"k{number}" for number in range(100)])
    assert [(each.share, each.high > 0) for each in found.by_age_at_r1] == [(0, True)] * 4
    await cluster.root.table("prices").put("k", 1, w=3)
    found = (await fetch(cluster.root, "prices")).tables["prices"].staleness
    assert (found.write_samples, found.after_write_at_r1[0].share) == (1, 0)
    text = (await run_cli(cluster, "load", "prices", "--seconds", "60")).stdout
    assert text.index("after a write") < text.index("if R=1") < text.index("of all gets")
    assert "too few samples" in text[text.index("after a write") : text.index("of all gets")]
    path, is_listed = "/console/quorums", lambda page: "prices" in page.text("staleness")
    page = await console.get(path, is_listed, ssl=login(cluster, "root"))
    assert "if R=1" in page.text("staleness")
    assert "Summary." in page.text("staleness")
    for setting, warns in ("r=1", True), ("w=3", False):
        result = await run_cli(cluster, "table", "alter", "prices", setting, "--wait")
        assert (result.exit_code, "session guarantees" in result.output) == (0, warns)


async def test_the_log_level_changes_without_a_restart(
    cluster: SecureCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logs, "_settings", [("json", "info")])
    for level in ("debug", "warning", "info"):
        result = await run_cli(cluster, "--json", "log", "--level", level, "--node", "n2")
        output = result.stdout[result.stdout.index("{") :]  # the nodes log to this process too
        assert json.loads(output)["members"] == {"n2": {"level": level, "slow_ms": 100}}
        assert logs.read_settings()[1] == level
    for words in ("--level", "loud"), ("--node", "n9"), ("--level", "info", "--limit", "3"):
        assert (await run_cli(cluster, "log", *words)).exit_code == 2


async def test_the_limit_for_slow_requests_changes_without_a_restart() -> None:
    async with LocalCluster(1) as cluster, connect(cluster.seeds, timeout_ms=15_000) as db:
        await db.configure_log(slow_ms=7)
        assert cluster.node("n1").kernel.state.load.slow_ms == 7


async def test_bad_arguments(cluster: SecureCluster) -> None:
    for options in {"seconds": 1}, {"seconds": 2.5}, {"wait_s": -1}, {"table": 5}:
        with pytest.raises(InvalidRequest):
            await cluster.root.load_report(**options)
    with pytest.raises(UnknownTable):
        await cluster.root.load_report("absent")


async def test_a_missing_member_is_named_and_its_partitions_are_counted() -> None:
    async with LocalCluster(3) as cluster, connect(cluster.seeds, timeout_ms=15_000) as db:
        await db.table("session").batch_put([(f"k{number}", 1) for number in range(100)], w=3)
        await cluster.stop("n3")
        while (report := await fetch(db, "session")).tables["session"].counted_share != 1:
            await pause()
    assert (report.tables["session"].items, list(report.missing)) == (100, ["n3"])


async def test_keys_stay_in_their_regions() -> None:
    async with LocalCluster(1, regions="eu,us") as cluster:
        async with connect(cluster.seeds, regions="eu", timeout_ms=15_000) as eu:
            await eu.create_table("cards", regions={"eu": 1})
            with log_every_request(cluster):
                await eu.table("cards").batch_put([(f"canary{n}", 1) for n in range(100)])
            report = await fetch(eu)
            assert "canary" in repr(report.tables["cards"].largest)
            assert "canary" in repr(report.slow)
        async with connect(cluster.seeds, regions="us", timeout_ms=15_000) as us:
            report = await fetch(us)
    assert report.tables["cards"].items == 100
    assert "canary" not in repr(report)


async def test_without_credit_the_previous_count_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(census, "CREDIT_MAX_S", 0.0)
    async with LocalCluster(1) as cluster, connect(cluster.seeds, timeout_ms=15_000) as db:
        for key in "ab":
            await db.table("cart").put(key, 1)
            assert (await fetch(db, "cart")).tables["cart"].items == 1
        monkeypatch.setattr(census, "CREDIT_MAX_S", 1.0)
        monkeypatch.setattr(census, "CPU_SHARE", 1000.0)
        assert (await fetch(db, "cart")).tables["cart"].items == 2
