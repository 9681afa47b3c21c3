"""An incremental backup reads little, and yet has what a snapshot of the same views has."""

import asyncio
import os
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import pytest
from drivers.backup_checks import flip_bit
from simulator.simulated_loop import AS_OVER_TCP, Simulation

from dynamo.messages.snapshot import SnapshotHashes
from dynamo.model.keys import table_of_key
from dynamo.records.fingerprint import fingerprint
from dynamo.repair.backup import pages
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, DynamoError, Unavailable, backups
from dynamo_client.backups.incremental import comparison
from dynamo_client.backups.incremental.holdings import UNSETTLED, Holding, find_settled_roots
from dynamo_client.backups.repository import streams, verification, writer
from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.snapshots.runs import Area
from dynamo_client.backups.snapshots.views import ViewReader
from dynamo_client.backups.sources import open_source

pytestmark = pytest.mark.slow

FIVE = ScenarioConfig(nodes=5, spares=0, partitions=8, limit_ms=900_000)
KINDS = ("siblings", "lww", "crdt", "strong", "transactional")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "PART_BYTES", 4096)
    monkeypatch.setattr(pages, "ROWS_AT_ONCE", 3)
    monkeypatch.setattr(pages, "PAGE_ITEMS_MAX", 4)
    monkeypatch.setattr("dynamo.repair.backup.snapshot.PAGE_ITEMS_MAX", 4)


async def create(db: Database, kind: str) -> None:
    if kind == "transactional":
        await db.transactions.create_table(kind)
    else:
        await db.create_table(kind, conflict_rule=kind)


async def write(db: Database, kind: str, number: int, value: int | None) -> None:
    opener = {"strong": db.strong, "transactional": db.transactions.table}.get(kind, db.table)
    table, key = opener(kind), f"k{number}"
    if kind == "crdt":
        await table.map(key).counter("total").add(value or 1)
    else:
        await (table.delete(key) if value is None else table.put(key, value))


async def restart_all(simulation: Simulation) -> None:
    for machine in simulation.cluster.machines.values():
        machine.kill()
        machine.start()
    await simulation.passing(4000)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", KINDS)
def test_only_changed_records_are_read(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask, read = ViewReader.ask, Counter[str]()

    async def count(*arguments: Any) -> Any:
        page = await ask(*arguments)
        read.update(records=len(getattr(page, "items", ())), keys=len(getattr(page, "keys", ())))
        return page

    async def scenario(simulation: Simulation, db: Database) -> None:
        async def back_up(numbers: range, value: int) -> int:
            for number in numbers:
                await write(db, kind, number, value)
            await simulation.passing(3000)
            read.clear()
            return (await backups.create_backup(db, tmp_path)).changes

        await create(db, kind)
        items = await back_up(range(100), 1)
        assert read["records"] == 3 * items
        assert (await back_up(range(0), 1), read.total()) == (0, 0)
        assert (await back_up(range(90, 110), 2), read["records"]) == (20, 3 * 20)
        assert read["keys"] <= items + 10
        if kind == "siblings":
            await backups.create_backup(db, tmp_path / "another location")
            await restart_all(simulation)
            assert (await back_up(range(0), 1), read["records"]) == (0, 0)

    monkeypatch.setattr(ViewReader, "ask", count)
    Simulation(0, FIVE).run(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 10))]
)
def test_a_chain_equals_its_views_under_faults(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, store, seen = Random(seed), writer._BackupWriter.store_items, []
    monkeypatch.setattr(comparison, "FEW_KEYS", 256 if seed % 2 else 2)

    async def store_and_read(self: Any, db: Database, snapshot: Any, *more: Any) -> None:
        await store(self, db, snapshot, *more)
        seen[:] = snapshot, [row async for row in snapshot.read_records()]

    def list_versions(rows: Any) -> list[Any]:
        strong = {id for id, table in seen[0].merger.tables.items() if table.is_strong}
        return [(k, v if table_of_key(k) in strong else fingerprint(k, v)) for k, v in rows]

    async def change(db: Database) -> None:
        with suppress(DynamoError):
            value = rng.choice([None, rng.randrange(99), rng.randrange(99)])
            await write(db, rng.choice(KINDS), rng.randrange(40), value)

    async def scenario(simulation: Simulation, db: Database) -> None:
        for kind in KINDS:
            await create(db, kind)
        simulation.hurt()
        compared = 0
        while compared < 12:
            with suppress(DynamoError):
                if rng.random() < 0.1:
                    await db.drop_table("lww")
                if "lww" not in db.view().by_name:
                    await db.create_table("lww", conflict_rule="lww", n=4, r=2, w=3)
            await simulation.passing(200)
            await asyncio.gather(*(change(db) for _ in range(rng.choice([0, 3, 40]))))
            try:
                made = await backups.create_backup(db, tmp_path)
            except Unavailable:
                continue
            catalog = Catalog(open_location(str(tmp_path)))
            verification.verify_backup(catalog, made, None)
            rows = [*catalog.read(made, "records", None)]
            assert made.snapshot.bytes == sum(len(key) + len(record) for key, record in rows)
            if not seen[0].nodes.unreadable:  # Otherwise the two have read different replicas.
                assert list_versions(rows) == list_versions(seen[1])
                compared += made.parent is not None

    monkeypatch.setattr(writer._BackupWriter, "store_items", store_and_read)
    shape = FIVE._replace(spares=1, kinds=AS_OVER_TCP, tracks=1, cold_disks=seed % 3 == 1)
    shape = shape._replace(timing=replace(shape.timing, tombstone_age_ms=5000))
    Simulation(seed, shape).run(scenario)


def test_a_listing_that_contradicts_its_root_is_not_trusted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ask = ViewReader.ask

    async def lose_listed_keys(*arguments: Any) -> Any:
        page = await ask(*arguments)
        return page._replace(keys=(), hashes=b"") if isinstance(page, SnapshotHashes) else page

    async def scenario(simulation: Simulation, db: Database) -> None:
        await create(db, "siblings")
        for number in range(2):
            await write(db, "siblings", number, 1)
            await simulation.passing(3000)
            made = await backups.create_backup(db, tmp_path)
        assert made.parent is not None
        assert len([*open_source(str(tmp_path), None, None).read_records()]) == 2

    monkeypatch.setattr(ViewReader, "ask", lose_listed_keys)
    Simulation(0, FIVE).run(scenario)


def test_a_root_that_only_a_failed_node_has_is_not_saved() -> None:
    holdings = [Holding(Area("n1", b""), (1,), 7)]
    assert find_settled_roots(holdings, ()) == {7}
    assert find_settled_roots(holdings, {"n1"}) == {UNSETTLED}


def test_restored_registers_differ_although_their_ballots_are_equal(tmp_path: Path) -> None:
    async def save(_: Simulation, db: Database) -> None:
        await create(db, "strong")
        for value in (1, 2):
            await write(db, "strong", 0, value)
            await backups.snapshot(db, tmp_path / str(value))

    async def restore_both(simulation: Simulation, db: Database) -> None:
        for value in (1, 2):
            await backups.restore(db, tmp_path / str(value), discard_existing=True)
            await simulation.passing(2000)
            await backups.create_backup(db, tmp_path / "chain")
        await backups.restore_table(db, tmp_path / "chain", "strong", as_table="copy")
        assert (await db.strong("copy").get("k0")).value == 2

    (old := Simulation(0, FIVE)).run(save)
    Simulation(1, FIVE, begins_ms=old.world.now).run(restore_both)


@pytest.mark.parametrize(("file", "backups_max"), [("records.000003", 4), ("index.000000", 1)])
def test_damage_in_a_large_chain_starts_a_new_one(
    file: str, backups_max: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verification, "SAMPLE_BYTES", 1)
    monkeypatch.setattr(verification, "PERIODS", (1, 4))
    for module in verification, writer:  # Bit rot changes no modification time.
        monkeypatch.setattr(module, "digest_stamps", lambda *_: "unchanged")

    async def scenario(_: Simulation, db: Database) -> None:
        async def back_up(value: int) -> Any:
            await db.table("session").batch_put([(f"k{n}", value) for n in range(120)])
            return await backups.create_backup(db, tmp_path)

        first = await back_up(0)
        flip_bit(tmp_path, f"*/{file}")
        assert None in [(await back_up(1 + number)).parent for number in range(backups_max)]
        assert first.id in Catalog(open_location(str(tmp_path))).damaged
        assert open_source(str(tmp_path), None, None).manifest.items == 120

    Simulation(0, FIVE).run(scenario)


def test_a_modified_ancestor_is_read_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verification, "SAMPLE_BYTES", 1)

    async def scenario(_: Simulation, db: Database) -> None:
        await db.table("session").batch_put([(f"k{n}", n) for n in range(200)])
        full = await backups.create_backup(db, tmp_path)
        (file := tmp_path / full.id / "records.000005").touch()
        assert (await backups.create_backup(db, tmp_path)).check.read_bytes == full.stored_bytes
        sampled = (await backups.create_backup(db, tmp_path)).check
        assert 0 < sampled.read_bytes < sampled.listed_bytes / 4
        before = file.stat()
        flip_bit(tmp_path, f"*/{file.name}")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        assert (await backups.create_backup(db, tmp_path)).parent is None

    Simulation(0, FIVE).run(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", ["siblings", "strong"])
@pytest.mark.parametrize("restarts", [False, True])
def test_machines_that_were_reverted_with_their_memory_are_read_again(
    kind: str, restarts: bool, tmp_path: Path
) -> None:
    """Two runs with one seed have the same memory and disks up to their first difference."""
    places = tmp_path / "hourly", tmp_path / "daily"

    async def scenario(value: str, simulation: Simulation, db: Database) -> None:
        await create(db, kind)
        await (db.strong if kind == "strong" else db.table)(kind).put("key", value)
        await simulation.passing(2000)
        if restarts and value == "latest":
            await restart_all(simulation)
        for place in places:
            await backups.create_backup(db, place)
            ((_, record),) = open_source(str(place), None, None).read_records()
            assert value.encode() in record

    for value in "undone", "latest":
        Simulation(0, FIVE).run(partial(scenario, value))
