"""Backups in several processes, in chains that earlier releases have begun."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from drivers.backup_checks import content, dynamo, one_node

from dynamo.config import builtin
from dynamo.encryption.key_file import create_key_file
from dynamo_client import backups, connect
from dynamo_client.backups.incremental.index import DIGEST_BYTES, build_entry
from dynamo_client.backups.repository import ranges, streams, writer
from dynamo_node import LocalCluster

pytestmark = pytest.mark.slow


async def test_processes_extend_an_old_encrypted_chain_while_a_node_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, key_file, run_jobs = tmp_path / "backups", tmp_path / "key", writer.run_jobs
    create_key_file(key_file)
    async with (
        LocalCluster(config=replace(builtin(5), partitions=16)) as cluster,
        connect(cluster.seeds, timeout_ms=20_000) as db,
    ):

        async def back_up(value: int, numbers: range, processes: int) -> Any:
            for table in (db.table("cart"), db.strong("ledger")):
                await table.batch_put([(f"k{n}", value) for n in numbers])
            return await backups.create_backup(db, location, key_file=key_file, processes=processes)

        async def stop_node_and_run(*arguments: Any, **options: Any) -> Any:
            await cluster.stop("n2")
            return await run_jobs(*arguments, **options)

        async def store_without_roots(self: Any, db: Any, snapshot: Any, _: Any, report: Any):
            await snapshot.read_floors()
            await self._store_ranges(db, snapshot, None, 1, report)

        with monkeypatch.context() as released:  # no roots, no extents, and only digests
            released.setattr(writer._BackupWriter, "store_items", store_without_roots)
            released.setattr(streams, "PART_BYTES", 4096)
            released.setattr(ranges, "build_entry", lambda *item: build_entry(*item)[:DIGEST_BYTES])
            old = await back_up(0, range(200), 1)
            (location / old.id / "backup.json").write_bytes(replace(old, extents={}).encode())
        second = await back_up(1, range(190, 210), 2)
        assert (second.parent, second.changes, second.snapshot.lacking) == (old.id, 40, {})
        monkeypatch.setattr(writer, "run_jobs", stop_node_and_run)
        third = await back_up(2, range(205, 220), 2)
        assert (third.parent, third.changes, [*third.snapshot.lacking]) == (second.id, 30, ["n2"])
        expected = await content(db, "cart")
    assert (await dynamo("", "backup", "verify", location, "--key-file", key_file)).exit_code == 0
    async with one_node() as (_, db):
        await backups.restore(db, location, key_file=key_file)
        assert await content(db, "cart") == expected
        found = await db.strong("ledger").batch_get([f"k{n}" for n in range(220)])
        assert [item.value for item in found] == [0] * 190 + [1] * 15 + [2] * 15
