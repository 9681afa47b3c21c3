"""Every kind of table takes the same calls in every client, or names the call to use."""

import asyncio
import pickle
import re
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

import grpc
import pytest
from drivers.table_operations import (
    COLUMNS,
    OPERATIONS,
    RESULTS,
    Case,
    Use,
    collect,
    enter,
    settle,
    take,
)
from typer.testing import CliRunner

import dynamo_client
from dynamo.config import builtin
from dynamo_client import (
    KEEP,
    CannotEncode,
    CursorTooOld,
    IgnoredSetting,
    InvalidRequest,
    KeyTooLarge,
    PreconditionFailed,
    UnknownTable,
    Write,
    sync,
)
from dynamo_client.cli import app
from dynamo_node import LocalCluster, ThreadedCluster
from dynamo_node.api.servers import run_servers
from dynamo_node.config.loader import parse, render
from dynamo_protos import tables_pb2, tables_pb2_grpc

pytestmark = pytest.mark.slow

CLIENTS: dict[str, Callable[[str], Any]] = {
    "asyncio": dynamo_client.connect,
    "asyncio Client": dynamo_client.Client,
    "blocking": sync.connect,
    "blocking Client": sync.Client,
}
KINDS = [kind for kinds in COLUMNS.values() for kind in kinds]
PLACES = [*((kind, client) for kind in KINDS for client in CLIENTS), ("transactional", "nodes")]
_numbers = count()


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds) as db:
            for kind in KINDS:
                asyncio.run(create(db, kind, kind))
        yield cluster.seeds


async def create(db: Any, kind: str, name: str) -> None:
    if kind != "transactional":
        await settle(db.create_table(name, conflict_rule=kind))
        return
    indexes, expiry = [sync.Index("by-owner", "owner")], sync.Field("until", "number")
    await settle(
        db.transactions.create_table(name, indexes=indexes, change_log=True, expiry=expiry)
    )


def find_opener(db: Any, kind: str) -> Any:
    return {"strong": db.strong, "transactional": db.transactions.table}.get(kind, db.table)


@asynccontextmanager
async def open_client(seeds: str, client: str) -> AsyncIterator[Any]:
    async with enter(CLIENTS.get(client, dynamo_client.connect)(seeds)) as db:
        if client == "nodes":
            db.transactions.use_nodes()
        yield db


@pytest.mark.parametrize(("kind", "client"), PLACES)
async def test_the_table_of_operations_is_true(seeds: str, kind: str, client: str) -> None:
    column = next(at for at, kinds in enumerate(COLUMNS.values()) if kind in kinds)
    async with open_client(seeds, client) as db:
        for call, check, cells in OPERATIONS:
            case = Case(db, kind, find_opener(db, kind)(kind), f"{call} {client}")
            if isinstance(cell := cells[column], Use):
                with pytest.raises(InvalidRequest, match=re.escape(cell.advice)):
                    await check(case)
            elif cell in RESULTS:
                assert RESULTS[cell](await check(case)), call
            else:
                names = [each.__name__ for each in type(await check(case)).__mro__]
                public = next(name for name in names if not name.startswith("_"))
                assert public.removesuffix("Type") == cell, call


@pytest.mark.parametrize(("kind", "client"), [each for each in PLACES if each[0] != "crdt"])
async def test_the_same_mistake_raises_the_same_error(seeds: str, kind: str, client: str) -> None:
    async with open_client(seeds, client) as db:
        table, key = find_opener(db, kind)(kind), f"mistakes {client}"
        mistakes: list[tuple[type[Exception], str, Callable[[], Any]]] = [
            (KeyTooLarge, "0 bytes", lambda: table.get("")),
            (KeyTooLarge, "sort key", lambda: table.put(key, 1, sort_key="s" * 2000)),
            (InvalidRequest, "int", lambda: table.delete(7)),
            (CannotEncode, "msgpack", lambda: table.put(key, object())),
            (CannotEncode, "msgpack", lambda: table.update(key, lambda _: object())),
            (CannotEncode, "msgpack", lambda: table.batch_put([(key, 1), ("b", object())])),
            (InvalidRequest, "twice", lambda: table.batch_put([(key, 1), (key, 2)])),
            (InvalidRequest, "each write", lambda: table.batch_put([key])),
            (InvalidRequest, "1001", lambda: table.batch_put((f"{n}", 1) for n in range(1001))),
            (InvalidRequest, "timeout_ms", lambda: table.get(key, timeout_ms=0)),
            (InvalidRequest, "limit", lambda: collect(table.query(key, limit=0))),
            (InvalidRequest, "cursor", lambda: collect(table.scan(after=b"nonsense"))),
            (InvalidRequest, "cursor", lambda: take(table.watch(b"nonsense"))),
            (InvalidRequest, "not both", lambda: take(table.watch(b"c", existing=True))),
            (InvalidRequest, "db.strong", lambda: enter(table.group("g", "ledger")).__aenter__()),
            (TypeError, "tll", lambda: table.put(key, 1, tll="1h")),
            (TypeError, "prefx", lambda: collect(table.query(key, prefx="a"))),
        ]
        for error, text, call in mistakes:
            with pytest.raises(error, match=text):
                await settle(call())
        assert await collect(table.query(key)) == []


@pytest.mark.parametrize("kind", KINDS)
def test_a_missing_call_is_still_a_missing_attribute(seeds: str, kind: str) -> None:
    with sync.connect(seeds) as db:
        table = find_opener(db, kind)(kind)
        assert hasattr(table, "query_index") == (kind == "transactional")
        with pytest.raises(InvalidRequest) as refusal:
            table.prepare("k") if kind != "strong" else table.counter("k")
        assert type(pickle.loads(pickle.dumps(refusal.value))) is type(refusal.value)
        assert not table.get("nobody", r=None, blocking_repair=False)


@pytest.mark.parametrize("kind", ["lww", "strong", "transactional"])
def test_the_wrong_opener_names_the_right_one(seeds: str, kind: str) -> None:
    openers = {"lww": "db.table", "strong": "db.strong", "transactional": "db.transactions.table"}
    with sync.connect(seeds) as db:
        for other in openers.keys() - {kind}:
            with pytest.raises(InvalidRequest, match=re.escape(openers[kind])):
                find_opener(db, other)(kind).get("k")


@pytest.mark.parametrize("fields", [{"conflict_rule": "transactional"}, {"change_log": True}])
def test_create_table_names_the_transactional_call(seeds: str, fields: Any) -> None:
    with sync.connect(seeds) as db, pytest.raises(InvalidRequest, match=r"transactions\.create"):
        db.create_table("never", **fields)


@pytest.mark.parametrize("client", ["asyncio Client", "blocking", "nodes"])
@pytest.mark.parametrize("kind", ["lww", "strong", "transactional"])
async def test_drop_table_drops_every_kind(seeds: str, kind: str, client: str) -> None:
    name = f"dropped{next(_numbers)}"
    async with open_client(seeds, client) as db:
        await create(db, kind, name)
        table = find_opener(db, kind)(name)
        changes = table.watch()
        await settle(changes.begin())
        await settle(db.drop_table(name))
        for call in lambda: table.get("k"), lambda: take(changes), lambda: db.drop_table(name):
            with pytest.raises(UnknownTable):
                await settle(call())


def test_drop_table_prefers_the_plain_table_of_a_shared_name(seeds: str) -> None:
    with sync.connect(seeds) as stale, sync.connect(seeds) as db:
        db.transactions.create_table("shared")
        db.create_table("shared")
        stale.drop_table("shared")
        with pytest.raises(InvalidRequest):  # from the node, if the new epoch has not arrived here
            db.drop_table("shared")
        assert "shared" not in db.tables()
        for repeating in stale, db, db:
            with pytest.raises(UnknownTable):
                repeating.drop_table("shared")
        with sync.connect(seeds) as rerun, pytest.raises(InvalidRequest):
            rerun.drop_table("shared")
        assert ("shared" in db.tables(), "shared" in db.transactions.list_tables()) == (False, True)
        db.transactions.drop_table("shared")
        db.transactions.create_table("shared")
        db.drop_table("shared")  # this one never shared its name
        assert "shared" not in db.transactions.list_tables()


def test_a_drop_that_times_out_can_be_finished(seeds: str) -> None:
    with sync.connect(seeds) as db:
        db.transactions.create_table("late", change_log=True)
        with pytest.raises(sync.Unavailable, match=r"db\.transactions\.drop_table"):
            db.drop_table("late", timeout_ms=0.001)
        db.transactions.drop_table("late")
        assert "late" not in db.transactions.list_tables()


async def test_a_queued_update_that_keeps_the_value_reads_it(seeds: str) -> None:
    async with dynamo_client.connect(seeds) as db, dynamo_client.connect(seeds) as other:
        table, seen = db.strong("strong"), []

        async def keep(value: int) -> Any:
            seen.append(value)
            if len(seen) == 1:
                await other.strong("strong").put("queued", 2)
            return KEEP

        _, kept = await asyncio.gather(
            table.update("queued", lambda _: 1), table.update("queued", keep)
        )
        assert (seen, kept.value) == ([1, 2], 2)


@pytest.mark.parametrize("kind", ["strong", "transactional"])
def test_a_write_of_a_batch_fails_alone(seeds: str, kind: str) -> None:
    with sync.connect(seeds) as db:
        table = find_opener(db, kind)(kind)
        table.put("taken", 1)
        taken, _ = table.batch_put([("taken", 2, 0), ("free", 3, 0)])
        assert isinstance(taken, PreconditionFailed)
        assert (taken.value, next(table.query("free")).value) == (1, 3)


@pytest.mark.parametrize(
    "write", [("k", 1, 5), ("k", 1, b"c"), Write("k", 1, ttl="1h"), ("k", None)]
)
def test_a_transactional_batch_ignores_no_field(seeds: str, write: Any) -> None:
    with sync.connect(seeds) as db:
        table = db.transactions.table("transactional")
        with pytest.raises(InvalidRequest, match=r"takes no|None"):
            table.batch_put([("unwritten", 1), write])
        assert table.get("unwritten") is None


@pytest.mark.parametrize("slices", [2, 3, 8])
async def test_a_group_divides_a_change_log_and_resumes_it(seeds: str, slices: int) -> None:
    name, keys = f"log{slices}", [f"k{n}".encode() * (1 + 199 * (n % 2)) for n in range(12)]
    async with dynamo_client.connect(seeds) as db:
        await db.transactions.create_table(name, change_log=True)
        table, seen = db.transactions.table(name, dynamo_client.typed(int)), list[Any]()
        await table.batch_put((key, 0) for key in keys)
        await db.transactions.flush()

        async def consume(changes: int) -> None:
            leases = db.strong("ledger")
            group = table.group("g", leases, slices=slices, existing=True, lease_ms=600_000)
            async with group:
                seen.extend([await anext(group) for _ in range(changes)])
                if len(seen) == len(keys):  # the scans end, which gives each slice a cursor
                    await table.batch_put((key, 1) for key in keys)
                    seen.extend([await anext(group) for _ in keys])

        await consume(len(keys))
        for value in 2, 3:
            await table.batch_put((key, value) for key in keys)
        await consume(5)
        await consume(2 * len(keys) - 5)
        for key in keys:
            own = [(each.old, each.value) for each in seen if each.key == key]
            assert own == [(None, 0), (0, 1), (1, 2), (2, 3)]


def test_a_watch_needs_a_change_log_and_reports_its_end(seeds: str) -> None:
    with sync.connect(seeds) as db:

        def switch(is_on: bool) -> None:
            db.transactions.alter_table("quiet", lambda spec: spec._replace(change_log=is_on))

        table = db.transactions.table(db.transactions.create_table("quiet"))
        with pytest.raises(InvalidRequest, match="alter_table"):
            table.watch().begin()
        switch(True)
        changes = table.watch()
        changes.begin()
        table.batch_put([("a", 1), ("b", 2)])
        switch(False)
        first = next(changes)
        assert (changes.left, first.value + next(changes).value, changes.left) == (1, 3, 0)
        with pytest.raises(CursorTooOld):
            next(changes)
        with pytest.raises(CursorTooOld):
            next(db.transactions.table("transactional").watch(changes.cursor))


def test_the_command_joins_and_lists_a_transactional_group(seeds: str) -> None:
    def dynamo(line: str) -> str:
        return CliRunner().invoke(app, ["--seeds", seeds, *line.split()]).stdout

    dynamo("table create events --kind transactional --stream")
    dynamo("put events k v")
    assert dynamo("watch events --group mailer --existing --limit 1") == "k\t\tv\n"
    assert "mailer" in dynamo("groups events")


async def test_grpc_reports_the_quorums_that_a_strong_table_ignores() -> None:
    async with LocalCluster(3) as cluster:
        me = cluster.config.node("n1")
        async with (
            run_servers(cluster.node("n1"), me),
            grpc.aio.insecure_channel(f"127.0.0.1:{me.grpc_port}") as channel,
        ):
            stub: Any = tables_pb2_grpc.TablesStub(channel)
            fields = tables_pb2.TableFields(conflict_rule="strong", r=1, w=2)
            table = await stub.Create(tables_pb2.TableOrder(name="stock", fields=fields))
            assert (table.fields.r, table.warning.endswith("omit r=1")) == (2, True)
            fields = tables_pb2.TableFields(n=2, r=2)
            assert not (
                await stub.Alter(tables_pb2.TableOrder(name="stock", fields=fields))
            ).warning


def test_quorums_that_a_strong_table_ignores_are_reported(seeds: str) -> None:
    with sync.connect(seeds) as db:
        db.create_table("exact", conflict_rule="strong", r=1, w=1, sloppy=False)
        with pytest.warns(IgnoredSetting, match="omit sloppy=True"):
            db.create_table("loose", conflict_rule="strong", sloppy=True)
    line = "table create noted conflict_rule=strong sloppy=true"
    result = CliRunner().invoke(app, ["--seeds", seeds, *line.split()])
    assert (result.exit_code, "omit sloppy" in result.stderr) == (0, True)
    text = render(builtin(3))
    parse(text)
    with pytest.warns(IgnoredSetting, match="ledger .* omit r=1, w=3"):
        parse(re.sub(r"ledger:.*", "ledger: {id: 8, r: 1, w: 3, conflict_rule: strong}", text))
