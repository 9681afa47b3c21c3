"""Feature parity of the Python client, gRPC and the CLI, on three nodes.

See design/clients.md#one-data-model.
"""

import asyncio
import json
import re
import shlex
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc.aio
import pytest
import pytest_asyncio
from google.protobuf import descriptor_pool, json_format, message_factory
from typer.testing import CliRunner

from dynamo.records.sessions import NEVER, SessionState
from dynamo_client import (
    RAW,
    Conflict,
    Database,
    InvalidRequest,
    ValueTooLarge,
    connect,
    sync,
    sync_backups,
)
from dynamo_client.cli import app
from dynamo_client.cli.commands.status import describe_skew
from dynamo_node import LocalCluster
from dynamo_node.api.grpc.server import start_grpc
from dynamo_protos import (
    kv_pb2,
    kv_pb2_grpc,
    strong_pb2,
    strong_pb2_grpc,
    tables_pb2,
    tables_pb2_grpc,
)

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[3] / "docs/reference"


class Interfaces:
    """A client of each kind for one cluster."""

    def __init__(self, seeds: str, db: Database, channel: grpc.aio.Channel) -> None:
        self.seeds, self.db = seeds, db
        self.kv: Any = kv_pb2_grpc.KVStub(channel)
        self.strong: Any = strong_pb2_grpc.StrongKVStub(channel)
        self.tables: Any = tables_pb2_grpc.TablesStub(channel)

    async def dynamo(self, line: str, *lines: dict[str, Any], status: int = 0) -> Any:
        """Run a command and return its JSON output."""
        words = ["--seeds", self.seeds, "--json", *shlex.split(line)]
        typed = "\n".join(map(json.dumps, lines))
        result = await asyncio.to_thread(CliRunner().invoke, app, words, input=typed)
        assert result.exit_code == status, (result.output, result.exception)
        return json.loads(result.stdout)


@pytest_asyncio.fixture
async def interfaces() -> AsyncIterator[Interfaces]:
    async with LocalCluster() as cluster, connect(cluster.seeds) as db:
        server = await start_grpc(cluster.node("n2"), "127.0.0.1", 0)
        options = [("grpc.max_receive_message_length", -1)]
        async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", options) as channel:
            yield Interfaces(cluster.seeds, db, channel)
        await server.stop(0)


async def test_tables_over_grpc(interfaces: Interfaces) -> None:
    def order(**fields: Any) -> tables_pb2.TableOrder:
        return tables_pb2.TableOrder(name="order", fields=fields)

    tables = interfaces.tables
    made = await tables.Create(order(conflict_rule="lww", ttl="30d", sloppy=False))
    assert (made.fields.n, made.fields.ttl, made.fields.sloppy) == (3, "30d", False)
    assert (await tables.List(tables_pb2.ListTablesRequest())).tables[-1] == made
    assert await tables.Describe(tables_pb2.DescribeTableRequest(name="order")) == made
    assert not (await tables.Alter(order(ttl=""))).fields.HasField("ttl")
    for wrong, why in (
        (order(n=4), "above the 3 nodes"),
        (order(conflict_rule="crdt"), "cannot be changed"),
    ):
        with pytest.raises(grpc.aio.AioRpcError, match=f"(?s)INVALID_ARGUMENT.*{why}"):
            await tables.Alter(wrong)
    with pytest.raises(grpc.aio.AioRpcError, match="was recreated"):
        await tables.Drop(tables_pb2.DropTableRequest(name="order", id=made.id + 1))
    await tables.Drop(tables_pb2.DropTableRequest(name="order"))
    with pytest.raises(grpc.aio.AioRpcError, match="NOT_FOUND"):
        await tables.Describe(tables_pb2.DescribeTableRequest(name="order"))
    assert (await tables.Create(order())).id > made.id
    altered = await tables.Alter(order(r=1, w=3))
    assert (altered.settling, altered.fields.r, altered.fields.w) == (True, 2, 3)


async def test_one_session_goes_through_all_interfaces(
    interfaces: Interfaces, tmp_path: Path
) -> None:
    def without_await(token: bytes) -> bytes:
        with sync.connect(interfaces.seeds, session=token) as db:
            db.table("cart").put("connection", 1)
            session = db.session(db.token())
            db.table("cart").put("call", 1, session=session)
            assert db.table("cart").get("call", r=1, session=session).value == 1
            db.table("cart").delete("deleted", db.table("cart").put("deleted", 1), session=session)
            return session.token()

    file = tmp_path / "session"
    await interfaces.dynamo(f"--session {file} put cart command 1")
    token = await asyncio.to_thread(without_await, file.read_bytes())
    put = await interfaces.kv.Put(kv_pb2.PutRequest(table="cart", key=b"grpc", session=token))
    file.write_bytes(put.session)
    await interfaces.dynamo(f"--session {file} get cart call --r 1")
    memory, cart = SessionState(time.time, file.read_bytes()), interfaces.db.view().table("cart").id
    for key in (b"command", b"connection", b"call", b"deleted", b"grpc"):
        seen = memory.seen((cart, key, b""))
        assert seen not in (None, NEVER)
        assert seen.gone == (key == b"deleted")


async def test_invalid_session_is_rejected(interfaces: Interfaces, tmp_path: Path) -> None:
    (file := tmp_path / "notes").write_text("mine")
    await interfaces.dynamo(f"--session {file} put cart k 1", status=2)
    await interfaces.dynamo(f"--session {tmp_path}/no/where put cart k 1", status=2)
    assert file.read_text() == "mine"
    with pytest.raises(grpc.aio.AioRpcError, match="token"):
        await interfaces.kv.Put(kv_pb2.PutRequest(table="cart", key=b"k", session=b"mine"))
    with pytest.raises(InvalidRequest, match="no session"):
        interfaces.db.token()
    async with connect(interfaces.seeds, session=True) as other:
        with pytest.raises(InvalidRequest, match="another connection"):
            await other.table("cart").put("k", 1, session=interfaces.db.session())
    assert not (await interfaces.db.table("cart").get("k", r=3)).found


async def test_fields_of_every_kind_are_changed_and_read_in_batches(interfaces: Interfaces) -> None:
    for line in (
        "put document page Hello --field head --field title",
        "enable document page --field public",
        "enable document page --field draft",
        "remove document page --field draft",
        *(f"{kind} document page {n} --field {kind}" for kind in ("max", "min") for n in (3, -2)),
    ):
        await interfaces.dynamo(f"field {line}")
    page = {"head": {"title": "Hello"}, "public": True, "max": 3, "min": -2}
    await interfaces.db.table("document").counter("likes").add(2)
    output = await interfaces.dynamo("batch-get document page likes none", status=3)
    assert [each["values"] for each in output["results"]] == [[page], [2], []]
    request = kv_pb2.BatchGetRequest(table="document", items=[{"key": b"likes"}])
    assert (await interfaces.kv.BatchGet(request)).results[0].item.fields[0].counter == 2
    with pytest.raises(grpc.aio.AioRpcError, match="has documents"):
        await interfaces.kv.BatchPut(kv_pb2.BatchPutRequest(table="document"))


async def test_strong_batch_items_have_separate_outcomes(interfaces: Interfaces) -> None:
    def without_await() -> None:
        with sync.connect(interfaces.seeds) as db:
            made, conflict = db.strong("ledger").batch_put([("a", 1, 0), ("b", 1, 7)])
            assert (made, type(conflict)) == (1, Conflict)
            assert [item.get() for item in db.strong("ledger").batch_get(["a", "b"])] == [1, None]

    await asyncio.to_thread(without_await)
    lines = [{"key": key, "value": 2, "if_version": 1} for key in "ab"]
    output = (await interfaces.dynamo("batch-put ledger", *lines, status=1))["results"]
    assert [(it["outcome"], it["version"]) for it in output] == [("applied", 2), ("not applied", 0)]
    assert (await interfaces.dynamo("batch-get ledger a"))["results"][0]["values"] == [2]
    await interfaces.dynamo("batch-put cart", *lines, status=2)
    items = [{"table": "ledger", "key": key} for key in (b"a", b"b", b"")]
    writes = [{**item, "value": b"3", "if_version": 2} for item in items]
    a, b, bad = (
        await interfaces.strong.BatchPut(strong_pb2.StrongBatchPutRequest(writes=writes))
    ).results
    assert (a.answer.version, b.HasField("answer"), b.answer.applied) == (3, True, False)
    assert bad.failure.outcome == kv_pb2.OUTCOME_NOT_APPLIED
    a, b, bad = (
        await interfaces.strong.BatchGet(strong_pb2.StrongBatchGetRequest(items=items))
    ).results
    assert (a.item.value, b.HasField("item"), bad.HasField("failure")) == (b"3", True, True)


async def test_strong_batches_enforce_the_batch_limits(interfaces: Interfaces) -> None:
    ledger, large = interfaces.db.strong("ledger", RAW), bytes(1 << 20)
    many = [(str(number), b"") for number in range(1000)]
    for more in (many, [("k", b"")], [("l", b"", -1)], [(key, large) for key, _ in many[:17]]):
        with pytest.raises(InvalidRequest):
            await ledger.batch_put([("k", b""), *more])
    assert await ledger.put("k", large) == 1, "nothing was written"
    assert await ledger.batch_put(many) == [1] * 1000
    assert [type(each) for each in await ledger.batch_get(["k"] * 17)].count(ValueTooLarge) == 1
    items = [{"table": "ledger", "key": b"k"}] * 17
    output = await interfaces.strong.BatchGet(
        strong_pb2.StrongBatchGetRequest(items=items), timeout=30
    )
    assert sum(each.HasField("failure") for each in output.results) == 1
    with pytest.raises(grpc.aio.AioRpcError, match="twice"):
        await interfaces.strong.BatchPut(strong_pb2.StrongBatchPutRequest(writes=items))


async def test_cli_group_resumes_at_its_cursor(interfaces: Interfaces) -> None:
    cart = interfaces.db.table("cart")
    async with cart.group("mailer", interfaces.db.strong("ledger"), slices=1):
        pass
    for key in ("first", "second"):
        await cart.put(key, 1, w=3)
        while (output := await interfaces.dynamo("watch cart --group mailer --limit 1"))[
            "key"
        ] != key:
            assert output["key"] == "first", "a slower owner may report a write again"
    groups = (await interfaces.dynamo("groups cart"))["groups"]
    assert groups == {"mailer": {"consumers": 0, "slices": 1, "left": output["left"]}}


def test_status_names_the_clocks_that_differ_most() -> None:
    def seen(*ahead_ms: int) -> dict[str, Any]:
        members = {f"n{at}": {"clock_ahead_ms": ms} for at, ms in enumerate(ahead_ms, 2)}
        return {"n1": {"members": members}, "n9": {"state": "unreachable"}}

    assert describe_skew(seen(0, 5)) == []
    assert describe_skew(seen(120, -320)) == ["clocks: n1 is 320 ms ahead of n3"]


async def test_sync_backups(interfaces: Interfaces, tmp_path: Path) -> None:
    def carry(seeds: str) -> None:
        with sync.connect(interfaces.seeds) as old, sync.connect(seeds) as new:
            assert sync_backups.snapshot(old, tmp_path / "all").items == 1
            assert sync_backups.export_table(old, "cart", tmp_path / "cart.jsonl") == 1
            assert not sync_backups.restore(new, tmp_path / "all").differing
            assert sync_backups.import_table(new, "catalog", tmp_path / "cart.jsonl") == 1
            assert [new.table(name).get("k").value for name in ("cart", "catalog")] == [1, 1]

    await interfaces.db.table("cart").put("k", 1)
    async with LocalCluster(1) as smaller:
        await asyncio.to_thread(carry, smaller.seeds)


@pytest.mark.parametrize(("page", "count_min"), [("cli.md", 11), ("../guide/modelling.md", 3)])
async def test_cli_examples(
    page: str,
    count_min: int,
    interfaces: Interfaces,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    lines = re.findall(r"(?m)^dynamo (.*)$", (DOCS / page).read_text())
    assert len(lines) >= count_min
    for line in lines:
        await interfaces.dynamo(line)


async def test_grpc_examples(interfaces: Interfaces) -> None:
    pages = "".join((DOCS / page).read_text() for page in ("../guide/grpc.md", "grpc.md"))
    calls = re.findall(r"(?m)^call (\w+)/(\w+) '(.*)'$", pages)
    assert len(calls) > 5
    stubs = {"KV": interfaces.kv, "StrongKV": interfaces.strong, "Tables": interfaces.tables}
    for service, name, request_json in calls:
        method = descriptor_pool.Default().FindMethodByName(f"dynamo.v1.{service}.{name}")
        request = json_format.Parse(
            request_json, message_factory.GetMessageClass(method.input_type)()
        )
        call = getattr(stubs[service], name)(request, timeout=30)
        answer = await (call.read() if method.server_streaming else call)
        call.cancel()
        assert answer.ListFields()
        assert "failure" not in str(answer)
