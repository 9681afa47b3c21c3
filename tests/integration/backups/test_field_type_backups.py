"""Indexes on times, UUIDs and booleans, and a datetime expiry, survive each kind of copy."""

from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from samples.typed_fields import ITEMS, SPEC, check_typed, create_typed

from dynamo.transactions.table_model.native import TableModel
from dynamo_client import Database, Field, InvalidRequest, backups, connect
from dynamo_node import Embedded

pytestmark = pytest.mark.slow


@pytest.fixture
async def db(tmp_path: Path) -> AsyncIterator[Database]:
    async with connect(Embedded(tmp_path / "source"), timeout_ms=20_000) as db:
        await create_typed(db, "typed")
        await db.transactions.table("typed").batch_put(list(ITEMS.items()))
        yield db


@pytest.mark.parametrize("kind", ["snapshot", "create_backup"])
async def test_a_restore_keeps_indexes_and_expiry(db: Database, tmp_path: Path, kind: str) -> None:
    await getattr(backups, kind)(db, saved := tmp_path / "saved")
    await backups.restore_table(db, saved, "typed", as_table="copy")
    await check_typed(db, "copy")
    await backups.restore_table(db, saved, "typed", as_table="kept", ignore_ttl=True)
    assert (await db.transactions.describe_table("kept")).spec == SPEC._replace(expiry=None)
    async with connect(Embedded(tmp_path / "target"), timeout_ms=20_000) as target:
        assert not (await backups.restore(target, saved)).differing
        await check_typed(target, "typed")


@pytest.mark.rotating
@pytest.mark.parametrize("extension", ["jsonl", "json", "csv", "parquet"])
async def test_an_import_fills_the_indexes(db: Database, tmp_path: Path, extension: str) -> None:
    await backups.export_table(db, "typed", file := tmp_path / f"items.{extension}")
    await create_typed(db, "copy")
    assert await backups.import_table(db, "copy", file) == len(ITEMS)
    await check_typed(db, "copy")


async def test_an_import_names_the_line_of_an_unusable_expiry(db: Database, tmp_path: Path) -> None:
    (file := tmp_path / "own.csv").write_text(
        "id,boolean,until\na,TRUE,2100-01-01T00:00:00Z\nb,false,2100-01-01T00:00:00\n"
    )
    with pytest.raises(InvalidRequest, match=r"line 3.*until"):
        await backups.import_table(db, "typed", file, key="id")
    assert await db.transactions.table("typed").expires_at("a") == datetime(2100, 1, 1, tzinfo=UTC)


async def test_a_restore_keeps_items_that_predate_the_expiry(db: Database, tmp_path: Path) -> None:
    tables, items = db.transactions, {"fits": ITEMS["0"], "odd": {"until": "soon"}}
    await tables.table(await tables.create_table("mixed")).batch_put(list(items.items()))
    await tables.alter_table("mixed", lambda spec: spec._replace(expiry=Field("until", "datetime")))
    await backups.snapshot(db, tmp_path / "saved")
    await backups.restore_table(db, tmp_path / "saved", "mixed", as_table="copy")
    assert {each.key.decode(): each.value async for each in tables.table("copy").scan()} == items


async def test_commands_take_a_json_boolean_in_a_composite_key(db: Database) -> None:
    parse = TableModel(await db.transactions.describe_table("typed")).parse_index_key
    assert parse("joined", '["north", true]') == parse("joined", '["north", "true"]')
    with pytest.raises(InvalidRequest):
        parse("joined", "[true, true]")
