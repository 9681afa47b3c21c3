"""Helpers of the backup tests."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from dynamo.config import builtin
from dynamo_client import Database, backups, connect
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.cli import app
from dynamo_node import LocalCluster


@asynccontextmanager
async def one_node(id: str = "a", name: str = "local") -> AsyncIterator[tuple[str, Database]]:
    """Run a new cluster whose id repeats a hex digit, and yield its seeds and a client."""
    config = replace(builtin(1, id=id * 16), name=name, partitions=16)
    async with LocalCluster(config=config) as new, connect(new.seeds, timeout_ms=20_000) as db:
        yield new.seeds, db


def find_files(location: Path, pattern: str) -> list[Path]:
    return sorted(location.glob(pattern))


def flip_bit(location: Path, pattern: str) -> bytes:
    """Damage a file, and return its former content."""
    (path,) = find_files(location, pattern)
    intact = path.read_bytes()
    path.write_bytes(intact[:20] + bytes([intact[20] ^ 1]) + intact[21:])
    return intact


async def dynamo(seeds: str, *words: object) -> Any:
    arguments = ["--seeds", seeds, "--timeout-ms", "20000", *map(str, words)]
    return await asyncio.to_thread(CliRunner().invoke, app, arguments)


async def content(db: Database, table: str) -> dict[Any, list[str]]:
    return {entry.key: sorted(map(repr, entry.values)) async for entry in db.table(table).scan()}


def numbers(location: Path | str) -> list[int]:
    return [int(backup.id[:6]) for backup in Catalog(open_location(str(location))).intact()]


async def back_up_and_restore(db: Database, location: str, key_file: Path | None) -> None:
    """Every backup of a chain restores the state of its time, tables included."""
    await db.create_table("extra", conflict_rule="lww", ttl="30d", compression="zstd")
    await db.create_table("doomed")
    await db.table("doomed").put("key", "value")
    await db.table("extra").batch_put([(f"k{n}", os.urandom(200)) for n in range(100)])
    full = await backups.create_backup(db, location, key_file=key_file)
    first = await content(db, "extra")
    await db.table("extra").put("k5", "changed")
    await db.table("extra").delete("k6")
    await db.drop_table("doomed")
    second = await backups.create_backup(db, location, key_file=key_file)
    assert (full.parent, second.parent, second.changes) == (None, full.id, 3)
    assert second.stored_bytes < full.stored_bytes / 20
    for backup, expected in (("1", first), (None, await content(db, "extra"))):
        async with LocalCluster(2) as new, connect(new.seeds, timeout_ms=20_000) as other:
            restored = await backups.restore(other, location, backup=backup, key_file=key_file)
            assert restored.differing == []
            assert await content(other, "extra") == expected
            tables = await other.tables()
            assert ("doomed" in tables) == (backup == "1")
            assert (tables["extra"]["ttl"], tables["extra"]["compression"]) == ("30d", "zstd")
