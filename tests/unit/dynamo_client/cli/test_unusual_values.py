"""Every tool shows whatever the store accepts."""

import asyncio
import json
from decimal import Decimal
from functools import reduce
from random import Random

import grpc
import msgpack
import pytest
import pytest_asyncio
from drivers.served_console import serve_console
from timing.generous_timeouts import TIMEOUT_MS
from typer.testing import CliRunner

from dynamo.transactions.storage.envelope import UNCOMPRESSED_BYTES_MAX
from dynamo_client import MSGPACK, RAW, connect
from dynamo_client.cli import app
from dynamo_node import LocalCluster
from dynamo_protos import transactions_pb2 as pb
from dynamo_protos.transactions_pb2_grpc import TransactionsStub

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("patient_nodes"),
    pytest.mark.asyncio(loop_scope="module"),
]

VALUES = {
    "lists": reduce(lambda inner, _: [inner], range(1020), "core"),
    "maps": reduce(lambda inner, _: {"a": inner}, range(1020), "core"),
    "typed": reduce(lambda inner, _: {1: inner}, range(1020), Decimal(1)),
    "keys": {1: "a", "1": "b", b"1": "c", None: "d", (1, (b"\xff",)): "e", float("nan"): "f"},
    "deep-key": {reduce(lambda inner, _: (inner,), range(600), 1): "core"},
    "numbers": [2**64 - 1, -(2**63), Decimal(10**5000), Decimal("1e999999999"), Decimal("sNaN")],
    "floats": [float("nan"), float("-inf"), -0.0],
    "foreign": [
        msgpack.ExtType(5, b"\xff"),
        msgpack.Timestamp(2**62, 1),
        {msgpack.Timestamp(1): 1},
    ],
}
JSON_TEXTS = {
    "lists": b"[" * 20_000 + b'"core"' + b"]" * 20_000,
    "maps": b'{"a":' * 1020 + b'"core"' + b"}" * 1020,
    "numbers": b"9" * 5000,
    "floats": b'[NaN,1e999,"\\ud800"]',
}
TABLES = {"plain": VALUES, "strong": VALUES, "transactional": VALUES, "texts": JSON_TEXTS}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster():
    async with LocalCluster() as cluster, connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        await db.create_table("plain")
        await db.create_table("strong", conflict_rule="strong")
        await db.create_table("texts", codec="json")
        await db.transactions.create_table("transactional")
        await db.transactions.create_table("copy")
        for table in db.table("plain"), db.strong("strong"), db.transactions.table("transactional"):
            for key, value in VALUES.items():
                await table.put(key, value)
        for key, text in JSON_TEXTS.items():
            await db.table("texts", RAW).put(key, text)
        yield cluster


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def console(cluster):
    async with serve_console(cluster) as console:
        yield console


async def run(cluster, *words):
    words = ["--seeds", cluster.seeds, "--timeout-ms", str(TIMEOUT_MS), *map(str, words)]
    done = await asyncio.to_thread(CliRunner().invoke, app, words, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


@pytest.mark.parametrize("table", TABLES)
async def test_commands(cluster, table):
    keys = [*TABLES[table]]
    for words in ("get", table, "lists"), ("scan", table), ("batch-get", table, *keys):
        assert "core" in await run(cluster, *words)
        text = await run(cluster, "--json", *words)
        assert "core" in json.dumps(json.loads(text))
        assert len(text) < 100_000


async def test_map_keys_that_read_alike_are_all_shown(cluster):
    shown = json.loads(await run(cluster, "get", "plain", "keys"))
    assert sorted(shown.values()) == [*"abcdef"]
    assert (shown["1"], shown["1 (int)"]) == ("b", "a")


@pytest.mark.parametrize("extension", ["jsonl", "json", "csv", "parquet"])
@pytest.mark.parametrize("table", ["plain", "transactional"])
async def test_an_export_keeps_them(cluster, tmp_path, table, extension):
    file = tmp_path / f"items.{extension}"
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        copy = db.transactions.table("copy")
        await copy.batch_delete([*VALUES])
        await run(cluster, "export", table, file)
        await run(cluster, "import", "copy", file)
        for key, value in VALUES.items():
            assert MSGPACK.encode(await copy.get(key)) == MSGPACK.encode(value)


async def test_an_import_takes_each_value_that_an_earlier_release_could_store(cluster, tmp_path):
    file = tmp_path / "items.jsonl"
    large = "z" * UNCOMPRESSED_BYTES_MAX
    values = {"large": large, "dense": large + Random(1).randbytes(1 << 20).hex(), "small": "z"}
    file.write_text("\n".join(json.dumps({"key": k, "value": v}) for k, v in values.items()))
    await run(cluster, "import", "copy", file, "--skip-invalid")
    async with connect(cluster.seeds, timeout_ms=TIMEOUT_MS) as db:
        copy = db.transactions.table("copy")
        assert [await copy.get(key) for key in values] == [large, None, "z"]


@pytest.mark.parametrize("table", TABLES)
async def test_the_console(console, table):
    await console.get(f"/console/keys?table={table}", lambda page: "lists" in page.text("items"))
    for key in TABLES[table]:
        path = f"/console/keys?table={table}&key={key}"
        page = await console.get(path, lambda page: page.text("item"))
        assert "Not found" not in page.text("item")


@pytest.mark.usefixtures("console")  # it starts the gRPC port too
async def test_grpc(cluster):
    me = cluster.config.node("n1")
    async with grpc.aio.insecure_channel(me.place(me.grpc_port)) as channel:
        page = await TransactionsStub(channel).Scan(pb.TxScanRequest(table="transactional"))
        keys = [item.key for item in page.items]
        while page.next_page_token:
            request = pb.TxScanRequest(table="transactional", page_token=page.next_page_token)
            page = await TransactionsStub(channel).Scan(request)
            keys += [item.key for item in page.items]
    assert sorted(keys) == sorted(key.encode() for key in VALUES)
