"""`restore_table` for a transactional table, on simulated nodes."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from fakes.memory_registers import read_whole_log
from simulator.simulated_loop import Simulation

from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.transactions.engine import edits
from dynamo_client import (
    DELETE,
    KEEP,
    Action,
    Database,
    Field,
    Index,
    InvalidRequest,
    TransactionCancelled,
    backups,
)

pytestmark = pytest.mark.slow

BY_PRICE = Index("by-price", "kind", Field("price", "number"))


def simulate(scenario: Callable[[Database], Awaitable[None]]) -> None:
    Simulation(0, ScenarioConfig(nodes=3, spares=0)).run(lambda _, db: scenario(db))


async def read_items(db: Database, name: str) -> dict[bytes, Any]:
    return {record.key: record.value async for record in db.transactions.table(name).scan()}


def refuse(_: object) -> None:
    raise ValueError("refused")


@pytest.mark.parametrize("partner", ["orders", "stock"], ids=["one table", "two tables"])
def test_intents_are_decided_by_the_snapshot(partner: str, tmp_path: Path) -> None:
    async def scenario(db: Database) -> None:
        tx = db.transactions
        tables = {name: tx.table(await tx.create_table(name)) for name in ("orders", "stock")}
        orders = tables["orders"]
        for key in ("changed", "deleted", "tested", "not changed", "not deleted"):
            await orders.put(key, "old")
        committed = {"changed": "new", "deleted": DELETE, "tested": KEEP, "inserted": "new"}
        aborted = {"not changed": "new", "not deleted": DELETE, "not inserted": "new"}
        with pytest.MonkeyPatch.context() as patch:  # as if the client died before its cleanup
            patch.setattr(edits, "release", lambda _, envelope, **__: envelope)
            patch.setattr(edits, "retire_marks", lambda envelope, finished: envelope)
            for values, key, fn in ((committed, "a", lambda _: KEEP), (aborted, "b", refuse)):
                actions = [Action(orders, k, lambda _, new=new: new) for k, new in values.items()]
                with suppress(TransactionCancelled):
                    await tx.write([Action(tables[partner], key, fn), *actions])
            await tx.flush()
            await backups.snapshot(db, tmp_path / "all")
        restored = await backups.restore_table(db, tmp_path / "all", "orders", as_table="copy")
        assert (restored.table, restored.items, restored.created) == ("copy", 5, True)
        assert await read_items(db, "copy") == {
            **dict.fromkeys([b"changed", b"inserted"], "new"),
            **dict.fromkeys([b"tested", b"not changed", b"not deleted"], "old"),
        }

    simulate(scenario)


def test_a_dropped_table_returns_with_its_settings_and_indexes(tmp_path: Path) -> None:
    name, long_key = "n" * 200, b"k" * 2000
    items = {
        b"older than the index": {"kind": "book", "price": "free"},
        b"a": {"kind": "book", "price": 2},
        long_key: {"kind": "book", "price": 1},
    }

    async def scenario(db: Database) -> None:
        tx = db.transactions
        await tx.create_table(name, change_log=True, expiry=Field("until", "number"), metadata=[1])
        for key, value in items.items():
            await tx.table(name).put(key, value, sort_key="s")
        saved = await tx.create_index(name, BY_PRICE)
        await backups.snapshot(db, tmp_path / "all")
        await tx.drop_table(name)
        await backups.restore_table(db, tmp_path / "all", name)
        info, table = await tx.describe_table(name), tx.table(name)
        assert (info.spec, info.building) == (saved.spec, frozenset())
        assert await read_items(db, name) == items
        found = [record[:2] async for record in table.query_index("by-price", "book")]
        assert found == [(long_key, b"s"), (b"a", b"s")]
        assert info.log is not None
        assert {each.key: each.new for each in await read_whole_log(tx, info.log)} == items

        await table.put("a", "changed", sort_key="s")
        await table.put("b", "added")
        with pytest.raises(InvalidRequest, match="not empty"):
            await backups.restore_table(db, tmp_path / "all", name)
        await backups.restore_table(db, tmp_path / "all", name, overwrite=True)
        assert await read_items(db, name) == {**items, b"b": "added"}

    simulate(scenario)


def test_names_of_other_tables(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(db: Database) -> None:
        tx, snapshot = db.transactions, tmp_path / "all"
        await tx.table(await tx.create_table("twin", indexes=[BY_PRICE])).put("k", "transactional")
        for name in ("twin", "tx.mine"):
            await db.create_table(name, conflict_rule="strong")
            await db.strong(name).put("k", "plain")
        await backups.snapshot(db, snapshot)
        for name, copy in (("twin", "first"), ("tx.mine", "second")):
            await backups.restore_table(db, snapshot, name, as_table=copy)
            assert (await db.strong(copy).get("k")).value == "plain"
        assert "--table tx.twin" in caplog.text
        await backups.restore_table(db, snapshot, "tx.twin", as_table="third")
        assert await read_items(db, "third") == {b"k": "transactional"}
        for name in ("tx-catalog", "tx-index.twin", "absent"):
            with pytest.raises(InvalidRequest, match=r"choose one of .*tx\.twin"):
                await backups.restore_table(db, snapshot, name)

    simulate(scenario)
