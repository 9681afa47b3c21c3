"""PR as a setting and as an option, over gRPC and in the command, with two of four nodes down."""

import asyncio
import json
import shutil
from contextlib import AsyncExitStack
from dataclasses import replace

import grpc.aio
import pytest
from processes.cluster_process import free_port, until
from typer.testing import CliRunner

from dynamo.config import builtin
from dynamo.ring import partition_of, token_of
from dynamo_client import InvalidRequest, connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_node.api.grpc.server import start_grpc
from dynamo_node.runtime.assembly import running_node
from dynamo_protos import kv_pb2, kv_pb2_grpc, tables_pb2, tables_pb2_grpc

pytestmark = pytest.mark.slow

CONFIG = replace(builtin(4), partitions=16)
CONFIG = replace(CONFIG, tables=tuple(replace(each, sloppy=True) for each in CONFIG.tables))


def find_key(db, table, lost):
    """Return a key of which these nodes are owners."""
    ring, id = db.ring(), db.view().table(table).id
    for key in (b"k%d" % number for number in range(1000)):
        if lost < {*ring.preference_list(partition_of(token_of(id, key), ring.partitions), 3)}:
            return key
    pytest.fail(f"{lost} share no partition")


@pytest.mark.parametrize("pr", [None, 1], ids=["founded by an earlier release", "new"])
async def test_a_late_founder_has_the_clusters_pr(tmp_path, monkeypatch, pr):
    config = replace(builtin(2, str(tmp_path), free_port(2)), partitions=4)
    async with AsyncExitStack() as stack:
        with monkeypatch.context() as patch:
            if pr is None:
                patch.setattr("dynamo_node.runtime.assembly.with_default_pr", lambda table: table)
            await stack.enter_async_context(running_node(config, "n1", bootstrap=True))
        await stack.enter_async_context(running_node(config, "n2", bootstrap=True))
        for node in config.nodes:
            async with connect(node.seed) as db:
                assert db.view().table("document").pr == pr


@pytest.mark.parametrize("bootstrap", [True, False])
@pytest.mark.parametrize("pr", [None, 1], ids=["founded by an earlier release", "new"])
async def test_a_wiped_node_that_starts_alone_leaves_the_pr(tmp_path, monkeypatch, pr, bootstrap):
    config = replace(builtin(3), partitions=4)
    if pr is None:
        monkeypatch.setattr("dynamo_node.runtime.assembly.with_default_pr", lambda table: table)
    async with LocalCluster(path=tmp_path, config=config) as cluster:
        monkeypatch.undo()
        for name in cluster.names:
            await cluster.stop(name)
        shutil.rmtree(cluster.config.node("n2").data)
        async with running_node(cluster.config, "n2", bootstrap=bootstrap) as wiped:
            await cluster.start("n1")
            await until(lambda: wiped.is_linked("n1") or wiped.failed.done(), "a handshake")
            assert wiped.failed.done() == bootstrap
        await cluster.start("n3")
        await cluster.start("n2")
        await until(lambda: cluster.node("n2").core.reconfiguration.is_voter, "n2 votes")
        async with connect(cluster.config.node("n2").seed) as db:
            assert db.view().table("document").pr == pr


async def test_the_setting():
    config = replace(builtin(1), partitions=4)
    async with LocalCluster(config=config) as cluster, connect(cluster.seeds) as db:
        await db.create_table("new")
        await db.create_table("new", exist_ok=True)
        await db.create_table("strict", sloppy=False)
        found = {name: each.get("pr") for name, each in (await db.tables()).items()}
        assert found == {
            **dict.fromkeys(("catalog", "document", "new"), 1),
            **dict.fromkeys(("ledger", "session", "strict")),
            "cart": 0,
        }
        for name, pr in (("strict", 0), ("ledger", 1), ("new", 2), ("new", -1), ("new", "x")):
            with pytest.raises(InvalidRequest, match="pr"):
                await db.alter_table(name, pr=pr)
        for options in ({"pr": 2}, {"pr": -1}, {"pr": "0"}, {"pr": 0, "blocking_repair": True}):
            with pytest.raises(InvalidRequest, match="pr="):
                await db.table("new").get("k", **options)
        with pytest.raises(InvalidRequest, match="strict"):
            await db.table("strict").get("k", pr=0)


async def test_grpc_and_the_command():
    async with LocalCluster(config=CONFIG) as cluster, connect(cluster.seeds) as db:
        node = cluster.config.nodes[0]
        key = find_key(db, "session", {"n3", "n4"})
        await db.table("session").put(key, "signed in", w=3, ttl="1h", timeout_ms=10_000)
        for name in ("n3", "n4"):
            await cluster.stop(name)

        async def run(*arguments):
            line = ["--seeds", node.seed, "--timeout-ms", "10000", "--json", *arguments]
            result = await asyncio.to_thread(CliRunner().invoke, app, line)
            return json.loads(result.stdout)

        server = await start_grpc(cluster.node("n1"), "127.0.0.1", 0)
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            kv, item = kv_pb2_grpc.KVStub(channel), {"table": "session", "key": key}
            tables = tables_pb2_grpc.TablesStub(channel)
            described = await tables.Describe(tables_pb2.DescribeTableRequest(name="cart"))
            assert described.fields.HasField("pr")
            assert described.fields.pr == 0
            await db.table("session").update(key, lambda _: "signed in", pr=1, timeout_ms=10_000)

            got = await kv.Get(kv_pb2.GetRequest(**item), timeout=10)
            touch = kv_pb2.TouchRequest(**item, ttl_ms=7_200_000, return_item=True)
            touched = await kv.Touch(touch, timeout=10)
            names = [kv_pb2.ItemName(key=key)]
            batch = await kv.BatchGet(
                kv_pb2.BatchGetRequest(table="session", items=names), timeout=10
            )
            for each in (got, touched.item, batch.results[0].item):
                assert (each.found, each.partial) == (True, True)
            (page,) = [each async for each in kv.Query(kv_pb2.QueryRequest(**item), timeout=10)]
            assert (len(page.items), page.partial) == (1, True)
            for options, code in (
                ({"strict": True}, grpc.StatusCode.UNAVAILABLE),
                ({"pr": 3}, grpc.StatusCode.INVALID_ARGUMENT),
                ({"pr": 0, "strict": True}, grpc.StatusCode.INVALID_ARGUMENT),
            ):
                with pytest.raises(grpc.aio.AioRpcError) as raised:
                    await kv.Get(kv_pb2.GetRequest(**item, **options), timeout=10)
                assert raised.value.code() == code
        await server.stop(0)

        for command in ("get", "query"):
            assert (await run(command, "session", key.decode()))["partial"]
        assert (await run("batch-get", "session", key.decode()))["results"][0]["partial"]
        assert "`pr`" in str(await run("query", "session", key.decode(), "--pr", "2"))
        assert (await run("delete", "session", key.decode()))["outcome"] == "applied"
        assert not await db.table("session").get(key)

        cart = find_key(db, "cart", {"n3", "n4"}).decode()
        for arguments, outcome in (
            (("delete", "cart", cart), "not found"),
            (("put", "cart", cart, "tea"), "applied"),
            (("delete", "cart", cart), "applied"),
            (("delete", "cart", cart), "not found"),
        ):
            report = await run(*arguments)
            assert (report["outcome"], report["partial"]) == (outcome, True)


async def test_the_fields_that_grpc_returns_create_a_copy():
    async with LocalCluster(3) as cluster, connect(cluster.seeds) as db:
        await db.create_table("strict", sloppy=False)
        await db.create_table("strong", conflict_rule="strong")
        server = await start_grpc(cluster.node("n1"), "127.0.0.1", 0)
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
            tables = tables_pb2_grpc.TablesStub(channel)
            await tables.Create(tables_pb2.TableOrder(name="sloppy"), timeout=10)
            for name in "sloppy", "strict", "strong":
                fields = (await tables.Describe(tables_pb2.DescribeTableRequest(name=name))).fields
                assert fields.HasField("pr") == (name == "sloppy")
                order = tables_pb2.TableOrder(name=f"{name}-copy", fields=fields)
                assert (await tables.Create(order, timeout=10)).fields == fields
        await server.stop(0)
