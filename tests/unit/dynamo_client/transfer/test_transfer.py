"""Import and export: users' own files, file formats, types and expiry times."""

import csv
import gzip
import json
import os
import time
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from decimal import Decimal
from itertools import pairwise
from pathlib import Path
from typing import Any
from uuid import UUID

import pyarrow.parquet
import pytest
from fakes.cluster import FakeCluster, fake_cluster, reply, silent

from dynamo.codecs.json_view import format_value
from dynamo.errors import InvalidRequest, Unavailable
from dynamo.messages.kv import REPLICA_GET, REPLICA_REFUSED
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST
from dynamo.records.expiry_times import NEVER
from dynamo.toolkit.process.files import UNSYNCED_BYTES
from dynamo_client import MSGPACK, Database, connect
from dynamo_client.backups import export_table, import_table
from dynamo_client.transfer import export_files
from dynamo_client.transfer.rows import ExactBytes, Row, format_line, parse_line

TYPED = {
    ("shirt", 2): [Decimal("19.90"), UUID(int=1), datetime(2030, 1, 2, tzinfo=UTC)],
    "other": {"$decimal": b"\xff"},
}


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    async with fake_cluster() as cluster:
        yield cluster


@pytest.fixture
async def db(cluster: FakeCluster) -> AsyncIterator[Database]:
    async with connect(cluster.seeds) as db:
        yield db


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "data"


def write(file: Path, *records: Any) -> Path:
    file.write_text("\n".join(r if isinstance(r, str) else json.dumps(r) for r in records))
    return file


def read_expiries(file: Path) -> dict[Any, int]:
    (row,) = map(parse_line, file.read_bytes().splitlines())
    return dict(zip(map(MSGPACK.decode, row.payloads), row.expiries_ms, strict=True))


def write_export(file: Path, rows: list[Row], resume: bool = False) -> bytes:
    with export_files.open_export(str(file), resume=resume) as output:
        for row in rows:
            output.write(row)
    return file.read_bytes()


@pytest.mark.slow
async def test_parquet_columns(db: Database, file: Path) -> None:
    pyarrow.parquet.write_table(pyarrow.table({"key": [17], "value": [Decimal("1.50")]}), file)
    assert await import_table(db, "cart", file) == 1
    assert (await db.table("cart").get("17")).values == [Decimal("1.50")]
    pyarrow.parquet.write_table(pyarrow.table({"key": ["a"], "price": [1]}), file)
    with pytest.raises(InvalidRequest, match="row 1: unknown fields: price"):
        await import_table(db, "cart", file)


@pytest.mark.parametrize("in_memory", [0, 100])
@pytest.mark.parametrize("options", [{}, {"skip": 2}, {"skip_invalid": True}, {"dry_run": True}])
async def test_a_row_does_not_replace_another_of_the_file(
    db: Database, file: Path, monkeypatch: pytest.MonkeyPatch, options: Any, in_memory: int
) -> None:
    monkeypatch.setattr("dynamo.toolkit.inputs.seen_keys.KEYS_IN_MEMORY_MAX", in_memory)
    write(file, "user,order", "ann,tea", "bob,jam", "bob,jam", "ann,ham")
    with pytest.raises(InvalidRequest, match=r"line 5: .*'ann' is not unique.*--keep-last"):
        await import_table(db, "cart", file, key="user", **options)
    assert (await db.table("cart").get("ann")).values in ([], [{"user": "ann", "order": "tea"}])
    assert await import_table(db, "cart", file, key="user", sort_key="order") == 4


async def test_the_last_repeat_wins_on_request(db: Database, file: Path) -> None:
    write(file, *[{"key": "k", "value": number} for number in range(150)])
    for table in (db.table("cart"), db.table("session"), db.strong("ledger")):
        await import_table(db, table.name, file, keep_last=True)
        assert (await table.get("k")).value == 149


async def test_own_records(db: Database, file: Path) -> None:
    write(file, "Day;User Name;Zip", "2;ann;007")
    await import_table(db, "cart", file, key="user_name", sort_key="day")
    item = await db.table("cart").get("ann", sort_key="2")
    assert item.value == {"Day": "2", "User Name": "ann", "Zip": "007"}


async def test_dynamodb_export_directory(db: Database, tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    for key in "ab":
        item = {"id": {"S": key}, "n": {"NS": ["31", "0.1"]}, "l": {"L": [{"B": "/w=="}]}}
        content = gzip.compress(json.dumps({"Item": item}).encode())
        (tmp_path / "data" / f"{key}.json.gz").write_bytes(content)
    assert await import_table(db, "cart", tmp_path) == 2
    stored = await db.table("cart").get("b")
    assert stored.value == {"id": "b", "n": [31, Decimal("0.1")], "l": [b"\xff"]}


async def test_rows_that_would_lose_data_are_refused(db: Database, file: Path) -> None:
    for text, problem in {
        '{"key": "k", "values": [1, 2]}': "line 1: .* keeps no siblings",
        '{"key": "k", "values": []}': "line 1: .* at least one",
        '{"values": [1]}': "line 1: `key` is missing",
        '{"key": 1e30, "value": 1}': "line 1: .* exact number",
        '{"key": "k", "value": 1, "expires_at": "2030-01-01"}': "line 1: .* with a zone",
        "id,n\nk,1\nk,2": "line 3: .* not unique",
        "user,n\nk,1": "--key FIELD",
        f"key,value\nk,1\n{'k' * 2000},2": "line 3: the key has 2000 bytes",
    }.items():
        with pytest.raises(InvalidRequest, match=problem):
            await import_table(db, "session", write(file, text))
        stored = await db.table("session").get("k")
        if problem.startswith("line 3"):  # the good row before it is imported
            assert stored.value in ("1", {"id": "k", "n": "1"})
            await db.table("session").delete("k", stored.context)
        else:
            assert not stored.found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "start"),
    [
        ("x.jsonl", b'{"key": "k", "typed_values"'),
        ("x.json", b"[\n{"),
        ("x.CSV", b"\xef\xbb\xbfkey,"),
        ("x.tsv.gz", b"\x1f\x8b"),
        ("x.parquet", b"PAR1"),
    ],
)
async def test_formats_keep_types_and_expiries(
    db: Database, tmp_path: Path, name: str, start: bytes
) -> None:
    row = Row(b"k", b"", (MSGPACK.encode(TYPED), MSGPACK.encode("expired")), (NEVER, 1000))
    assert write_export(tmp_path / name, [row]).startswith(start)
    await import_table(db, "cart", tmp_path / name)
    assert (await db.table("cart").get("k")).values == [TYPED]


@pytest.mark.parametrize("name", ["cart", "ledger"])
async def test_ttl_survives_export_and_import(db: Database, tmp_path: Path, name: str) -> None:
    table = db.strong(name) if db.is_strong(name) else db.table(name)
    await table.put("k", "short", ttl="1h")
    expected = {"short": pytest.approx((time.time() + 3600) * 1000, abs=60_000)}
    if name == "cart":
        await table.put("k", "permanent")
        expected["permanent"] = NEVER
    await export_table(db, name, tmp_path / "first")
    assert read_expiries(tmp_path / "first") == expected
    await table.touch("k", ttl="30d")
    await import_table(db, name, tmp_path / "first")
    await export_table(db, name, tmp_path / "second")
    assert read_expiries(tmp_path / "second") == expected


async def test_documents_are_exported_with_their_ttl(db: Database, file: Path) -> None:
    await db.table("document").counter("k", ttl="1h").add(3)
    await export_table(db, "document", file)
    assert read_expiries(file) == {3: pytest.approx((time.time() + 3600) * 1000, abs=60_000)}


async def test_expired_rows_are_skipped_unless_ttl_is_ignored(db: Database, file: Path) -> None:
    write(file, {"key": "k", "value": 1, "expires_at": "2001-01-01T00:00Z"})
    assert await import_table(db, "cart", file) == 0
    assert not (await db.table("cart").get("k")).found
    assert await import_table(db, "cart", file, ignore_ttl=True) == 1
    assert (await db.table("cart").get("k")).value == 1


@pytest.mark.parametrize("name", ["cart", "session", "ledger", "document"])
async def test_an_item_with_one_value_is_not_read_again(
    cluster: FakeCluster, db: Database, file: Path, name: str
) -> None:
    for key, ttl in ("a", "1h"), ("b", None), ("c", "never"):
        if name == "document":
            await db.table(name).counter(key, ttl=ttl).add(1)
        else:
            await (db.strong if db.is_strong(name) else db.table)(name).put(key, 1, ttl=ttl)
    for node in cluster.nodes.values():
        node.asked.clear()
    assert await export_table(db, name, file) == 3
    kinds = REPLICA_GET, ACCEPTOR_STATE_REQUEST
    assert not any(node.requests(kind) for node in cluster.nodes.values() for kind in kinds)


async def test_no_sibling_is_exported_without_its_expiry(
    cluster: FakeCluster, db: Database, tmp_path: Path
) -> None:
    file = tmp_path / "out"
    for value in 1, 2:
        await db.table("cart").put("k", value, ttl="1h")
    for node in cluster.nodes.values():
        node.rule(REPLICA_GET, reply(REPLICA_REFUSED, "rebuilding"))
    with pytest.raises(Unavailable, match="expiry could not be read"):
        await export_table(db, "cart", file)
    assert not file.exists()
    for node in cluster.nodes.values():
        node.clear()
    assert await export_table(db, "cart", file, resume=True) == 1
    assert NEVER not in read_expiries(file).values()


@pytest.mark.parametrize("text", ["=1+1", "@x", "-1", "\t=1", "007", "1E5", "SEPT2", "true", "'a"])
def test_csv_keeps_text_as_text(tmp_path: Path, text: str) -> None:
    data = write_export(tmp_path / "x.csv", [Row(text.encode(), b"plain", (MSGPACK.encode(text),))])
    _, cells = csv.reader(data.decode().splitlines())
    assert cells[:3] == [f"'{text}", "plain", f"'{text}"]


def test_a_converted_format_resumes(tmp_path: Path) -> None:
    rows = [Row(key, b"", (b"\x01",)) for key in (b"a", b"b")]
    (tmp_path / "x.json.partial").write_bytes(format_line(rows[0]) + b'{"ke')
    assert export_files.recover_last_row(str(tmp_path / "x.json")) == rows[0]
    data = write_export(tmp_path / "x.json", rows[1:], resume=True)
    assert [record["key"] for record in json.loads(data)] == ["a", "b"]
    assert [path.name for path in tmp_path.iterdir()] == ["x.json"]


def test_the_directory_is_synced_after_the_rename(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced: list[Path] = []
    monkeypatch.setattr(export_files, "sync_path", lambda path: synced.extend(path.iterdir()))
    write_export(file, [])
    assert synced == [file]


def test_a_large_export_is_synced_as_it_grows(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes = [0]
    monkeypatch.setattr(os, "fsync", lambda descriptor: sizes.append(os.fstat(descriptor).st_size))
    written = write_export(file, [Row(b"k", b"", (ExactBytes(b"v" * 500_000),))] * 20)
    assert len(written) == max(sizes) > 2 * UNSYNCED_BYTES
    assert max(b - a for a, b in pairwise(sizes)) < UNSYNCED_BYTES + 600_000


def test_typed_values_are_printed_as_text() -> None:
    assert format_value(Decimal("19.90")) == "19.90"
    printed = json.loads(format_value(TYPED))['["shirt", 2]']
    assert printed == ["19.90", str(UUID(int=1)), "2030-01-02T00:00:00+00:00"]


@pytest.mark.slow
async def test_export_waits_for_paused_replicas(
    cluster: FakeCluster, db: Database, file: Path
) -> None:
    await db.table("cart").put("k", 1, ttl="1h")
    await db.table("cart").put("k", 2)  # with a sibling, the page's expiry does not suffice
    await cluster["n3"].stop()
    cluster["n2"].rule(REPLICA_GET, silent, times=1)
    await export_table(db, "cart", file)
    assert read_expiries(file)[1] < NEVER
