"""Put, get and delete with only their required arguments, through every interface."""

import asyncio
import json
from contextlib import AsyncExitStack
from time import time_ns
from uuid import uuid4

import grpc.aio
import msgpack
import pytest
import pytest_asyncio
from typer.testing import CliRunner

from dynamo.records.operation_token import decode_operation
from dynamo_client import InvalidRequest, connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.servers import run_servers
from dynamo_node.api.service import ApiService, ItemWrite, ReadOptions, WriteOptions
from dynamo_protos import kv_pb2 as kv
from dynamo_protos import pipeline_pb2 as pipeline
from dynamo_protos import strong_pb2 as strong
from dynamo_protos import transactions_pb2 as tx
from dynamo_protos.kv_pb2_grpc import KVStub
from dynamo_protos.pipeline_pb2_grpc import PipelineStub
from dynamo_protos.strong_pb2_grpc import StrongKVStub
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

pytestmark = [pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")]

TABLES = ["cart", "session", "document", "ledger", "wallets"]


class Python:
    def __init__(self, db):
        self.db = db

    def open(self, table):
        if table == "wallets":
            return self.db.transactions.table(table)
        return self.db.strong(table) if table == "ledger" else self.db.table(table)

    async def put(self, table, key):
        await self.open(table).put(key, "v")

    async def has(self, table, key):
        return bool(await self.open(table).get(key))

    async def delete(self, table, key):
        await self.open(table).delete(key)


class Cli:
    def __init__(self, seeds):
        self.options = ["--seeds", seeds, "--timeout-ms", "20000"]

    async def run(self, *words):
        result = await asyncio.to_thread(CliRunner().invoke, app, [*self.options, *words])
        if result.exit_code not in (0, 3):
            raise InvalidRequest(result.output)
        return result

    async def put(self, table, key):
        await self.run("put", table, key, "v")

    async def has(self, table, key):
        return (await self.run("get", table, key)).exit_code == 0

    async def delete(self, table, key):
        await self.run("delete", table, key)


class Grpc:
    def __init__(self, channel, node):
        self.node = node
        self.kv, self.strong = KVStub(channel), StrongKVStub(channel)
        self.tx, self.pipeline = TransactionsStub(channel), PipelineStub(channel)

    async def put(self, table, key):
        item = {"table": table, "key": key.encode()}
        if table == "wallets":
            action = tx.TxAction(item=item, put={"string_value": "v"})
            await self.tx.Write(tx.TxWriteRequest(actions=[action]))
        elif table == "ledger":
            await self.strong.Put(strong.StrongPutRequest(**item, value=msgpack.packb("v")))
        else:
            await self.kv.Put(kv.PutRequest(**item, value=msgpack.packb("v")))

    async def has(self, table, key):
        item = {"table": table, "key": key.encode()}
        if table == "wallets":
            return (await self.tx.Get(tx.TxGetRequest(item=item))).HasField("value")
        if table == "ledger":
            return (await self.strong.Get(strong.StrongGetRequest(**item))).HasField("value")
        found = await self.kv.Get(kv.GetRequest(**item))
        return found.found

    async def delete(self, table, key):
        item = {"table": table, "key": key.encode()}
        if table == "wallets":
            await self.tx.Write(tx.TxWriteRequest(actions=[tx.TxAction(item=item, delete=True)]))
        elif table == "ledger":
            await self.strong.Put(strong.StrongPutRequest(**item))
        else:
            await self.kv.Delete(kv.DeleteRequest(**item))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ways():
    async with LocalCluster(4) as cluster, AsyncExitStack() as stack:
        db = await stack.enter_async_context(connect(cluster.seeds, timeout_ms=20_000))
        await db.transactions.create_table("wallets")
        me = cluster.config.node("n1")
        await stack.enter_async_context(run_servers(cluster.node("n1"), me))
        async with grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel:
            yield {
                "python": Python(db),
                "cli": Cli(cluster.seeds),
                "grpc": Grpc(channel, cluster.node("n1")),
            }


async def store(ways, table, key):
    if table == "document":
        await ways["python"].open(table).counter(key).add(1)
    else:
        await ways["python"].put(table, key)


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.parametrize("name", ["python", "cli", "grpc"])
async def test_every_interface_sees_a_put_and_a_delete(ways, name, table):
    if table == "document":
        with pytest.raises((InvalidRequest, grpc.aio.AioRpcError)):
            await ways[name].put(table, name)
        await store(ways, table, name)
    else:
        await ways[name].put(table, name)
    assert [await way.has(table, name) for way in ways.values()] == [True] * 3
    await ways[name].delete(table, name)
    assert [await way.has(table, name) for way in ways.values()] == [False] * 3


@pytest.mark.parametrize("table", TABLES[:3])
async def test_pipelined_deletes_need_no_context(ways, table):
    for key in "ab":
        await store(ways, table, key)
    deletes = [{"delete": {"table": table, "key": key}} for key in (b"a", b"b")]
    call = ways["grpc"].pipeline.Execute([pipeline.PipelineRequest(operations=deletes)])
    assert [each async for each in call]
    assert [await ways["python"].has(table, key) for key in "ab"] == [False, False]


@pytest.mark.parametrize("table", TABLES[:3])
async def test_a_repeated_delete_keeps_a_later_value(ways, table):
    request = kv.DeleteRequest(table=table, key=b"again", operation_id=str(uuid4()), w=3)
    for is_kept in (False, True):
        await store(ways, table, "again")
        await ways["grpc"].kv.Delete(request)
        assert await ways["python"].has(table, "again") == is_kept


async def test_the_context_of_a_repeated_delete_does_not_cover_a_later_value(ways):
    stub, item = ways["grpc"].kv, {"table": "cart", "key": b"unseen"}
    request = kv.DeleteRequest(**item, operation_id=str(uuid4()), w=3)
    for value in (b"deleted", b"later"):
        await stub.Put(kv.PutRequest(**item, value=value, w=3))
        deleted = await stub.Delete(request)
    await stub.Put(kv.PutRequest(**item, value=b"mine", context=deleted.context))
    assert sorted((await stub.Get(kv.GetRequest(**item))).values) == [b"later", b"mine"]


@pytest.mark.parametrize("w", [None, 3])
async def test_a_delete_repeated_at_an_owner_that_missed_it_keeps_a_later_value(tmp_path, w):
    async with LocalCluster(3, tmp_path) as cluster:

        def open_api(number):
            ids = OperationIds(number, 5000, lambda: time_ns() // 10**6)
            return ApiService(cluster.node(f"n{number}"), ids, 100)

        async def write(payload, operation_id="", w=None):
            item = ItemWrite(b"k", b"", payload, operation_id=operation_id)
            return await api.put("cart", item, WriteOptions(w, strict=True), 20_000)

        await cluster.stop("n1")
        api = open_api(2)
        deleted, written = await write(None), await write(b"later")
        await cluster.start("n1")
        api = open_api(1)
        await cluster.settled()
        await write(None, deleted.operation_id, w)
        assert (await api.get(api.find_table("cart"), b"k", b"", ReadOptions(3), 20_000)).found
        assert await api.get_outcome(decode_operation(deleted.operation_id), 20_000) == "applied"
        with pytest.raises(InvalidRequest, match="needs a context"):
            await write(None, written.operation_id)


@pytest.mark.parametrize("keys", ["x", "yz"], ids=["single", "batch"])
async def test_a_delete_removes_a_value_from_a_faster_clock(ways, keys):
    ahead = OperationIds(len(keys), 500, lambda: time_ns() // 10**6 + 400)
    other_server = ApiService(ways["grpc"].node, ahead, 100)
    for key in keys:
        write = ItemWrite(key.encode(), b"", msgpack.packb("v"))
        await other_server.put("session", write, WriteOptions(), 20_000)
    deletes = [{"delete": {"table": "session", "key": key.encode()}} for key in keys]
    call = ways["grpc"].pipeline.Execute([pipeline.PipelineRequest(operations=deletes)])
    assert [each async for each in call]
    assert not any([await ways["python"].has("session", key) for key in keys])


@pytest.mark.parametrize("table", TABLES[3:])
async def test_the_wrong_service_refuses_a_delete(ways, table):
    with pytest.raises(grpc.aio.AioRpcError):
        await ways["grpc"].kv.Delete(kv.DeleteRequest(table=table, key=b"k"))


@pytest.mark.parametrize("table", TABLES)
async def test_a_blind_delete_works_or_is_refused(ways, table):
    await store(ways, table, "blind")
    if table in ("cart", "document"):
        with pytest.raises(InvalidRequest, match="omit --blind"):
            await ways["cli"].run("delete", table, "blind", "--blind")
    else:
        async with asyncio.timeout(20):  # a blind write to `session` wins only with a later stamp
            while await ways["python"].has(table, "blind"):
                await ways["cli"].run("delete", table, "blind", "--blind")


async def test_json_may_follow_the_command_unless_it_is_a_value(ways):
    run = ways["cli"].run
    written = await run("put", "cart", "k", "--sort-key", "--json", "--", "--json")
    assert written.stdout == "applied\n"
    read = await run("get", "cart", "--strict", "--json", "k", "--sort-key", "--json")
    assert json.loads(read.stdout)["values"] == ["--json"]


async def test_quorums_may_be_capitals(ways):
    await ways["cli"].run("table", "create", "orders", "N=3", "R=1", "W=3")
    table = json.loads((await ways["cli"].run("status", "--json")).stdout)["tables"]["orders"]
    assert [table[name] for name in "nrw"] == [3, 1, 3]
