"""Calls that are easy to get wrong either work or fail with an error, on every kind of table."""

import asyncio
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest
from typer.testing import CliRunner

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.transactions.errors import TransactionCancelled
from dynamo_client import (
    Action,
    Client,
    Codec,
    InvalidRequest,
    NotFound,
    PreconditionFailed,
    backups,
    connect,
    sync,
    sync_backups,
)
from dynamo_client.cli import app
from dynamo_node.api.console.views.values import preview_item
from dynamo_node.local.threaded import ThreadedCluster

pytestmark = pytest.mark.slow

OPEN: dict[str, Callable[[Any], Any]] = {
    "siblings": lambda db: db.table("cart"),
    "lww": lambda db: db.table("session"),
    "crdt": lambda db: db.table("document"),
    "strong": lambda db: db.strong("ledger"),
    "transactional": lambda db: db.transactions.table("seats"),
}
CONDITIONAL = ("strong", "transactional")


@pytest.fixture(scope="module")
def seeds() -> Iterator[str]:
    with ThreadedCluster(1) as cluster:
        with sync.connect(cluster.seeds) as db:
            db.transactions.create_table("seats")
        yield cluster.seeds


@pytest.fixture(scope="module")
def db(seeds: str) -> Iterator[sync.Database]:
    with sync.connect(seeds) as db:
        yield db


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    return str(request.node.name)


async def is_free(holder: object) -> bool:
    await asyncio.sleep(0)
    return holder is None


async def increment(count: int | None) -> int:
    await asyncio.sleep(0)
    return (count or 0) + 1


@pytest.mark.parametrize("kind", ["siblings", "lww", "crdt", "strong"])
def test_an_item_is_true_only_while_it_exists(db: sync.Database, kind: str, key: str) -> None:
    table = OPEN[kind](db)
    assert not table.get(key)
    table.counter(key).add(0) if kind == "crdt" else table.put(key, 0)
    assert table.get(key)
    assert [*map(bool, table.batch_get([key, "nobody"]))] == [True, False]
    table.delete(key)
    assert not table.get(key)


@pytest.mark.parametrize("kind", ["lww", "strong"])
def test_the_change_that_reports_a_deletion_is_true(db: sync.Database, kind: str, key: str) -> None:
    table = OPEN[kind](db)
    table.put(key, 1)
    changes = table.watch()
    changes.begin()
    table.delete(key)
    assert next(change for change in changes if not change.found)


@pytest.mark.parametrize("kind", [*CONDITIONAL, "at the nodes"])
def test_async_functions_are_awaited(seeds: str, kind: str, key: str) -> None:
    async def run() -> None:
        async with connect(seeds) as db:
            if kind == "at the nodes":
                db.transactions.use_nodes()
            table = OPEN.get(kind, OPEN["transactional"])(db)
            await table.put(key, 1, condition=is_free)
            for condition in is_free, lambda holder: is_free(holder):
                with pytest.raises(PreconditionFailed) as failed:
                    await table.put(key, 9, condition=condition)
                assert failed.value.value == 1
                with pytest.raises(PreconditionFailed):
                    await table.delete(key, condition=condition)
            await asyncio.gather(*(table.update(key, increment) for _ in range(5)))
            assert [each.value async for each in table.query(key)] == [6]

    asyncio.run(run())


def test_async_actions_and_table_changes_are_awaited(seeds: str, key: str) -> None:
    async def refuse(_: object) -> None:
        raise LookupError

    async def label(spec: Any) -> Any:
        return spec._replace(metadata="labelled")

    async def run() -> None:
        async with connect(seeds) as db:
            manager, seats = db.transactions, db.transactions.table("seats")
            both = [Action(seats, key, increment, sort_key) for sort_key in "ab"]
            await manager.write(both, token=key)
            assert await manager.write(both, token=key) is None
            with pytest.raises(TransactionCancelled) as cancelled:
                await manager.write([both[0], Action(seats, key, refuse, "b")])
            assert isinstance(cancelled.value.reasons[1], LookupError)
            assert [each.value async for each in seats.query(key)] == [1, 1]
            assert (await manager.alter_table("seats", label)).spec.metadata == "labelled"
            with pytest.raises(LookupError):
                await manager.drop_table("seats", check=refuse)
            assert "seats" in await manager.list_tables()

    asyncio.run(run())


@pytest.mark.parametrize("fn", [is_free, lambda value: is_free(value)], ids=["def", "lambda"])
def test_the_blocking_client_refuses_async_functions(db: sync.Database, fn: Any, key: str) -> None:
    cart, ledger, seats = (OPEN[kind](db) for kind in ("siblings", *CONDITIONAL))
    calls: list[Callable[[], object]] = [
        lambda: cart.update(key, fn),
        lambda: ledger.update(key, fn),
        lambda: ledger.put(key, 1, condition=fn),
        lambda: ledger.delete(key, condition=fn),
        lambda: seats.update(key, fn),
        lambda: seats.put(key, 1, condition=fn),
        lambda: seats.delete(key, condition=fn),
        lambda: db.transact(fn),
        lambda: db.transactions.write([sync.Action(seats, key, fn)]),
        lambda: db.transactions.alter_table("seats", fn),
        lambda: db.transactions.drop_table("seats", check=fn),
        lambda: db.table("cart", Codec("mine", bytes, is_free)),
    ]
    for call in calls:
        with pytest.raises((InvalidRequest, TransactionCancelled), match="is async"):
            call()
    assert not any(table.get(key) for table in (cart, ledger, seats))


@pytest.mark.parametrize("keys", ["alice", b"alice"])
@pytest.mark.parametrize("kind", OPEN)
def test_a_string_is_no_list_of_keys(db: sync.Database, seeds: str, kind: str, keys: Any) -> None:
    async def read() -> None:
        async with connect(seeds) as db:
            await OPEN[kind](db).batch_get(keys)

    for call in (lambda: OPEN[kind](db).batch_get(keys), lambda: asyncio.run(read())):
        with pytest.raises(InvalidRequest, match="must be a list"):
            call()


@pytest.mark.parametrize("reads", ["client", "server"])
@pytest.mark.parametrize("kind", ["siblings", "lww", "strong"])
def test_a_write_can_keep_the_expiry(seeds: str, kind: str, reads: Any, key: str) -> None:
    with sync.connect(seeds, reads=reads) as db:
        table = OPEN[kind](db)
        with pytest.raises(NotFound):
            table.expires_at(key)
        table.put(key, 1, ttl="2h")
        expiry = table.expires_at(key)
        assert timedelta(hours=1) < expiry - datetime.now(UTC) < timedelta(hours=3)
        table.update(key, lambda _: 2)
        table.put(key, 3, ttl="keep")
        table.update(key, lambda _: 4, ttl="keep")
        assert (table.get(key).value, table.expires_at(key)) == (4, expiry)
        with pytest.raises(InvalidRequest, match="keep"):
            table.touch(key, ttl="keep")
        table.update(key, lambda _: 5, ttl="never")
        assert table.expires_at(key) is None
        table.update(key, lambda _: 6, ttl="1h")
        table.delete(key)
        table.update(key, lambda _: 7)
        assert table.expires_at(key) is None


@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_the_ttl_of_a_table_applies_unless_the_expiry_is_kept(db: sync.Database, rule: str) -> None:
    db.create_table(rule, conflict_rule=rule, ttl="30d")
    table: Any = db.strong(rule) if rule == "strong" else db.table(rule)
    soon = datetime.now(UTC) + timedelta(days=1)
    table.put("new", 1, ttl="keep")
    assert table.expires_at("new") > soon
    table.put("k", 1, ttl="1h")
    table.update("k", lambda _: 2, ttl="keep")
    assert table.expires_at("k") < soon
    table.update("k", lambda _: 3)
    assert table.expires_at("k") < soon
    table.update("k", lambda _: 3, ttl="30d")
    assert table.expires_at("k") > soon
    table.put("k", 4, ttl="never")
    table.put("k", 5, ttl="keep")
    assert table.expires_at("k") is None


@pytest.mark.parametrize("rule", ["lww", "strong"])
def test_a_recorded_codec_is_used(db: sync.Database, seeds: str, rule: str, tmp_path: Path) -> None:
    def dynamo(*words: str) -> str:
        result = CliRunner().invoke(app, ["--seeds", seeds, *words])
        assert result.exit_code == 0, result.output
        return result.stdout

    name, file = f"json-{rule}", tmp_path / "rows.jsonl"
    db.create_table(name, conflict_rule=rule, codec="json")
    open_table: Any = db.strong if rule == "strong" else db.table
    table, raw = open_table(name), open_table(name, sync.RAW)
    raw.put("k", b"7")
    assert (table.codec, table.get("k").value, dynamo("get", name, "k")) == (sync.JSON, 7, "7\n")
    dynamo("export", name, str(file))
    assert "55" not in file.read_text()
    table.delete("k")
    file.write_text(file.read_text() + '{"key": "imported", "value": [1]}\n')
    dynamo("import", name, str(file))
    dynamo("put", name, "typed", "a")
    assert [raw.get(k).value for k in ("k", "imported", "typed")] == [b"7", b"[1]", b'"a"']
    for codec in sync.MSGPACK, sync.typed(int):
        with pytest.raises(InvalidRequest, match="records the codec json"):
            open_table(name, codec)
    db.alter_table(name, codec="raw")
    dynamo("put", name, "k", "7")
    assert open_table(name).get("k").value == b"7"
    assert preview_item(TableConfig(name, TableId(1), codec="json"), [b"7"]) == "7"


@pytest.mark.parametrize("rule", ["lww", "strong"])
async def test_a_restore_keeps_the_bytes_of_a_table_with_a_codec(
    seeds: str, rule: str, tmp_path: Path
) -> None:
    name, saved = f"saved-{rule}", {"number": b"7", "list": b"[1]"}
    async with connect(seeds) as db:
        await db.create_table(name, conflict_rule=rule, codec="json")
        raw = (db.strong if rule == "strong" else db.table)(name, sync.RAW)
        for key, payload in saved.items():
            await raw.put(key, payload)
        await backups.create_backup(db, tmp_path)
        await raw.put("number", b"8")
        await backups.restore_table(db, tmp_path, name, overwrite=True)
        assert {key: (await raw.get(key)).value for key in saved} == saved


@pytest.mark.parametrize(
    ("name", "codec"), [("cart", "xml"), ("document", "json"), ("seats", "json")]
)
def test_a_codec_that_would_not_be_used_is_refused(
    db: sync.Database, name: str, codec: str
) -> None:
    with pytest.raises(InvalidRequest, match="codec"):
        db.alter_table(name, codec=codec)


def test_create_table_takes_a_timedelta_and_reports_a_taken_name(db: sync.Database) -> None:
    db.create_table("visits", ttl=timedelta(days=1))
    assert db.tables()["visits"]["ttl"] == "86400s"
    with pytest.raises(sync.TableExists):
        db.create_table("visits")


def test_no_python_option_is_ignored(db: sync.Database, seeds: str) -> None:
    misspelt: Any = {"tll": "1h"}
    listed: Any = [seeds]
    calls: list[Callable[[], object]] = [
        lambda: db.table("document").counter("k", **misspelt).add(),
        lambda: db.transactions.table("seats").query("k", **misspelt),
        lambda: db.transactions.table("seats").query_index("i", "k", **misspelt),
        lambda: db.strong("ledger").watch(timeout_ms=0),
        lambda: db.status(timeout_ms=0),
        lambda: db.transact(lambda _: 1, timeout_ms=0),
        lambda: Client(listed),
    ]
    for call in calls:
        with pytest.raises(InvalidRequest, match=r"tll|timeout_ms|seed"):
            call()


@pytest.mark.parametrize("table", ["ledger", "seats"])
@pytest.mark.parametrize(
    "command",
    [
        "get {} k --r 9",
        "query {} k --r 9",
        "scan {} --r 9",
        "put {} k v --w 9",
        "put {} k v --context AAAA",
        "put {} k --json-value --raw-file -",
        "delete {} k --w 9",
        "watch {} --leases other",
    ],
)
def test_no_command_option_is_ignored(seeds: str, table: str, command: str) -> None:
    result = CliRunner().invoke(app, ["--seeds", seeds, *command.format(table).split()])
    option = next(word for word in command.split() if word.startswith("--"))
    assert (result.exit_code, option in result.stderr) == (2, True), result.output


@pytest.mark.parametrize("table", ["ledger", "seats"])
def test_commands_accept_the_quorum_that_is_used(seeds: str, table: str, key: str) -> None:
    for words in (
        ["put", table, key, "v", "--w", "1", "--blind"],
        ["get", table, key, "--r", "1", "--strict"],
    ):
        assert CliRunner().invoke(app, ["--seeds", seeds, *words]).exit_code == 0


@pytest.mark.parametrize(
    "call",
    [
        lambda db: db.strong("ledger").put("k", 1, condition=True),
        lambda db: db.transactions.table("seats").delete("k", condition=False),
        lambda db: db.table("document").map("k").remove(UUID(int=1)),
        lambda db: db.table("document").map("k").set("\ud800").clear(),
    ],
)
def test_a_wrong_argument_is_not_taken_for_an_interrupt(
    db: sync.Database, call: Callable[[Any], Any]
) -> None:
    """Any error but a DynamoError would make the blocking client drop its links."""
    with pytest.raises(InvalidRequest):
        call(db)


def test_a_backup_takes_false_for_no_progress_reports(db: sync.Database, tmp_path: Path) -> None:
    sync_backups.snapshot(db, tmp_path / "snapshot", progress=False)
    assert any((tmp_path / "snapshot").iterdir())


@pytest.mark.parametrize("kind", ["siblings", "lww", *CONDITIONAL])
def test_a_batch_names_its_repeated_item(db: sync.Database, kind: str) -> None:
    with pytest.raises(InvalidRequest, match="pears"):
        OPEN[kind](db).batch_put([("tea", 1), ("pears", 1), (b"pears", 2)])
