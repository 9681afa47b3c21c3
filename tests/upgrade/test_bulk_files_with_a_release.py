"""Exports and backups of every table kind have the content that the last release's command writes.

This needs the git history.
"""

import os
import zlib
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest
from drivers.backup_checks import dynamo
from plugins.stages import RELEASE
from processes.cluster_process import ClusterProcess, run

from dynamo_bench.harness.releases import build_python_command, extract_release
from dynamo_client import RAW, Database, backups, connect
from dynamo_node import Embedded

pytestmark = [pytest.mark.integration, pytest.mark.long]

VALUES = [
    {"text": "plain", "numbers": [1e16, 1e-7, -0.0, 2**64 - 1]},
    "\x00\x7f\x85 café \u202e 😀 \\u",
    {1: Decimal("1.5"), "at": datetime(2030, 1, 2, tzinfo=UTC)},
    float("inf"),
    b"\xff",
    None,
]
TTLS = (None, "1h", "30d", "never")
RULES = ("siblings", "lww", "strong", "crdt")
TABLES = [*RULES, *(f"expiring-{rule}" for rule in RULES), "transactional", "raw"]
LARGE_ITEMS = 3000
"""Several pages on each node, and two parts of a backup."""


async def fill(db: Database) -> None:
    for name in TABLES[:-2]:
        rule, ttl = name.removeprefix("expiring-"), "7d" if "expiring" in name else None
        await db.create_table(name, conflict_rule=rule, ttl=ttl)
        table = db.strong(name) if rule == "strong" else db.table(name)
        for number in range(48):
            key, ttl = f"k{number % 36}", TTLS[number % 4 - number // 36]  # a third get siblings
            if rule == "crdt":
                await table.map(key, ttl=ttl).register(f"field{number}").put(number)
            else:
                await table.put(key, VALUES[number % 6 - number // 36], ttl=ttl)
        await table.delete("k20")
        await table.touch("k21", ttl="60d")
    await db.transactions.create_table("transactional")
    await db.transactions.table("transactional").batch_put(
        [(f"k{number}", {"value": value}) for number, value in enumerate(VALUES)]
    )
    await db.create_table("raw", conflict_rule="lww")
    for batch in range(LARGE_ITEMS // 500):
        await db.table("raw", RAW).batch_put(
            [(f"{batch}-{n}", os.urandom(1000).hex().encode()) for n in range(500)]
        )


def read_parts(location: Path) -> dict[str, bytes]:
    paths = [*location.glob("*/records.*"), *location.glob("*/index.*")]
    return {path.name: zlib.decompress(path.read_bytes()) for path in paths}


async def test_the_files_are_the_same_and_the_backup_restores(tmp_path: Path) -> None:
    (directory := tmp_path / "release").mkdir()
    release = extract_release(RELEASE, directory, Path(__file__).parents[2])
    cluster = ClusterProcess(tmp_path / "data", 4)
    async with cluster, connect(cluster.seeds, timeout_ms=20_000) as db:
        await fill(db)

        async def run_release(*words: str) -> None:
            options = "-m", "dynamo_client.cli", "--seeds", cluster.seeds, "--timeout-ms", "20000"
            command = await run(*build_python_command(release), *options, *words)
            assert command.status == 0, command.all_output()

        async def write_both(*words: str) -> tuple[Path, Path]:
            old, new = (tmp_path / f"{version}-{words[1]}" for version in ("old", "new"))
            await run_release(*words, str(old))
            assert (await dynamo(cluster.seeds, *words, new)).exit_code == 0
            return old, new

        for table in TABLES:
            old, new = await write_both("export", table)
            assert new.read_bytes() == old.read_bytes() != b"", table
        old, new = await write_both("backup", "create")
        assert len(read_parts(old)) == 3
        assert read_parts(new) == read_parts(old)
        await run_release("backup", "verify", str(new), "--trial")
    async with connect(Embedded(tmp_path / "target"), timeout_ms=20_000) as target:
        assert not (await backups.restore(target, new)).differing
        for table in TABLES:
            await backups.export_table(target, table, restored := tmp_path / f"restored-{table}")
            exported = (tmp_path / f"new-{table}").read_bytes()
            assert sorted(restored.read_bytes().splitlines()) == sorted(exported.splitlines())
