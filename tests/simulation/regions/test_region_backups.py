"""Backups of a cluster with regions, and restores into clusters of other shapes."""

import json
from collections import defaultdict
from dataclasses import replace
from pathlib import Path
from shutil import copytree
from typing import Any

import pytest
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import CARDS, CART, MAJORITY, THREE_REGIONS, RegionSimulation
from typer.testing import CliRunner

from dynamo.messages.snapshot import SnapshotPage
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, Index, InvalidRequest, Unavailable, backups
from dynamo_client.backups.regions.scope import Scope
from dynamo_client.backups.snapshots.snapshot_writer import SnapshotSources
from dynamo_client.cli import app

pytestmark = pytest.mark.slow

EMPTY = THREE_REGIONS._replace(tables=(CART,))
OTHER_REGIONS = THREE_REGIONS._replace(
    nodes=6, regions=("west", "east"), tables=(replace(CART, regions=(("west", 3),)),)
)
NO_REGIONS = ScenarioConfig(nodes=3, spares=0, tables=(replace(CART, regions=()),))
KEYS = [f"k{number}" for number in range(4)]
PLAIN = ("cart", "session", "alarm", "cards")
Pages = dict[str, bytes]


@pytest.fixture
def pages(monkeypatch: pytest.MonkeyPatch) -> Pages:
    """All that the nodes of each region send to a snapshot's client."""
    sent, read = defaultdict(bytes), SnapshotSources.page

    async def record(self: SnapshotSources, node: Any, *bounds: Any) -> SnapshotPage | None:
        page = await read(self, node, *bounds)
        sent[node[:2]] += b"".join(key + value for key, value in page.items) if page else b""
        return page

    monkeypatch.setattr(SnapshotSources, "page", record)
    return sent


def simulate(scenario: Any, shape: ScenarioConfig = THREE_REGIONS, seed: int = 0) -> None:
    """Run a scenario with a client in the first region that has time for the WAN."""

    async def connected(simulation: RegionSimulation, _: Database) -> None:
        await scenario(simulation, await simulation.connect_in(shape.regions[0], timeout_ms=3000))

    RegionSimulation(seed, shape).run(connected)


async def fill(db: Database) -> None:
    for name in PLAIN:
        await db.table(name).batch_put([(key, f"in {name}") for key in KEYS])
    await db.table("document").counter("k").add(3)
    await db.strong("stock").put("k", "in stock", ttl="30d")


async def create_orders(db: Database, name: str, regions: Any) -> None:
    index = Index("by-kind", "kind")
    await db.transactions.create_table(name, indexes=[index], change_log=True, regions=regions)
    await db.transactions.table(name).put("k", {"kind": f"in {name}"})
    await db.transactions.flush()


async def check(db: Database, names: tuple[str, ...] = PLAIN) -> None:
    for name in names:
        assert [e.value async for e in db.table(name).scan()] == [f"in {name}"] * len(KEYS)
    assert await db.table("document").counter("k").get() == 3
    assert (await db.strong("stock").get("k")).value == "in stock"


async def check_orders(db: Database, name: str = "orders") -> None:
    table = db.transactions.table(name)
    assert [each.value async for each in table.scan()] == [{"kind": "in orders"}]
    await table.put("new", {"kind": "new"})
    await db.transactions.flush()


def list_ids(location: Path) -> list[str]:
    return sorted(each.name for each in location.glob("0*"))


def get_regions(db: Database, name: str) -> dict[str, int]:
    return dict(db.view().table(name).regions)


@pytest.fixture(scope="module")
def saved(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A backup of every kind of table."""
    location = tmp_path_factory.mktemp("regions") / "backups"

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await fill(eu)
        await create_orders(eu, "orders", dict(MAJORITY))
        made = await backups.create_backup(eu, location)
        assert made.snapshot.regions == Scope(
            names=[*THREE_REGIONS.regions], skipped={}, watermarks={}
        )
        assert (await backups.create_backup(eu, location)).changes < made.changes / 2

    simulate(scenario)
    return location


def test_a_snapshot_reads_nearby_leaves_foreign_tables_and_restores_without_regions(
    tmp_path: Path, pages: Pages, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await fill(eu)  # The last writes have not been shipped when the snapshot begins.
        await eu.table("cart").put("last", "just written")
        made = await simulation.start_in("us", backups.snapshot(us, tmp_path / "us"))
        assert made.regions["skipped"] == {"cards": "elsewhere"}
        assert not made.regions["watermarks"]
        assert "cards: left out" in caplog.text
        assert b"just written" in pages["us"]
        assert b"in stock" in pages["eu"]
        assert b"in cart" not in pages["eu"] + pages["ap"]
        assert b"in cards" not in b"".join(pages.values())
        await eu.table("cart").delete("last", (await eu.table("cart").get("last")).context)
        with pytest.raises(InvalidRequest, match="--from-regions"):
            await backups.snapshot(us, tmp_path / "typo", from_regions="ue")
        await simulation.start_in("us", backups.snapshot(us, tmp_path / "all", from_regions="all"))
        assert b"in cards" in (tmp_path / "all" / "records").read_bytes()

    async def flatten(simulation: Simulation, db: Database) -> None:
        assert not (await backups.restore(db, tmp_path / "all")).differing
        assert "`dynamo table alter alarm regions=eu:2,us:2,ap:1 quorum=global`" in caplog.text
        await check(db)
        await backups.snapshot(db, tmp_path / "flat")

    simulate(scenario)
    Simulation(1, NO_REGIONS).run(flatten)
    manifest = json.loads((tmp_path / "flat" / "manifest.json").read_text())
    assert [*manifest] == [
        *("taken", "cluster", "partitions", "tables", "writers", "lacking"),
        *("items", "bytes", "sha256", "format", "check"),
    ]
    assert [*manifest["tables"][0]] == [
        *("name", "id", "n", "r", "w", "conflict_rule", "sloppy"),
        *("value_bytes_max", "siblings_max", "ttl", "compression"),
    ]


@pytest.mark.long
def test_a_restore_reaches_every_region(saved: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        assert not (await backups.restore(eu, saved)).differing
        assert "table alter" not in caplog.text
        assert simulation.list_holders(eu.view().table("cards"), b"k0") == {"eu1", "eu2", "eu3"}
        assert len(simulation.list_holders(eu.view().table("cart"), b"k0")) == 9
        us = await simulation.connect_in("us", timeout_ms=5000)
        simulation.regions.destroy("eu")
        await simulation.passing(1000)
        await check(us, PLAIN[:-1])
        await check_orders(us)

    simulate(scenario, EMPTY, seed=1)


@pytest.mark.long
def test_a_backup_without_regions_goes_to_the_region_of_the_client(
    saved: Path, tmp_path: Path
) -> None:
    async def flatten(simulation: Simulation, db: Database) -> None:
        await backups.restore(db, saved)
        await backups.snapshot(db, tmp_path / "flat")
        await check_orders(db)

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us", timeout_ms=5000)
        assert not (await backups.restore(us, tmp_path / "flat")).differing
        assert get_regions(us, "stock") == get_regions(us, "tx.orders") == {"us": 3}
        assert get_regions(us, "cart") == dict(CART.regions)
        await check(us)
        await check_orders(us)
        await backups.restore_table(us, tmp_path / "flat", "orders", as_table="copy")
        await check_orders(us, "copy")

    Simulation(1, NO_REGIONS).run(flatten)
    simulate(scenario, EMPTY, seed=2)


@pytest.mark.long
def test_other_regions_need_a_mapping(saved: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(simulation: RegionSimulation, db: Database) -> None:
        epoch = db.ring().epoch
        for renames in (None, "us=east", "eu", "eu=north", "sa=west", "eu=west,eu=east"):
            with pytest.raises(InvalidRequest, match=r"--map-regions|no region"):
                await backups.restore(db, saved, map_regions=renames)
        assert db.ring().epoch == epoch
        assert not (await backups.restore(db, saved, map_regions="eu=west,us=east")).differing
        assert get_regions(db, "cards") == {"west": 3}
        assert get_regions(db, "stock") == get_regions(db, "tx.orders") == {"west": 2, "east": 2}
        assert "add nodes in ap, then run `dynamo table alter stock regions=west:2" in caplog.text
        await check(db)
        await check_orders(db)

    simulate(scenario, OTHER_REGIONS, seed=1)


@pytest.mark.long
def test_single_tables_are_restored_in_their_regions(
    saved: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        ap = await simulation.connect_in("ap", timeout_ms=5000)
        await backups.restore_table(eu, saved, "orders", as_table="copy")
        await backups.restore_table(eu, saved, "cart", as_table="basket")
        assert len(simulation.list_holders(eu.view().table("basket"), b"k3")) == 9
        await ap.tables()
        assert len([each async for each in ap.table("basket").scan()]) == len(KEYS)
        assert get_regions(ap, "tx.copy") == dict(MAJORITY)
        await check_orders(ap, "copy")
        assert "may miss items" not in caplog.text
        heal = simulation.regions.isolate("ap")
        with pytest.raises(Unavailable, match="region evict ap"):
            await backups.restore(eu, saved, discard_existing=True)
        with pytest.raises(Unavailable, match="--map-regions ap="):
            await backups.restore_table(eu, saved, "cards", map_regions={"eu": "ap"})
        for name in ("session", "document", "stock", "alarm", "cards"):
            await backups.restore_table(eu, saved, name)
        assert "reads in ap may miss items" in caplog.text
        heal()
        await simulation.until(
            lambda: len(simulation.list_holders(eu.view().table("session"), b"k0")) == 9
        )
        await simulation.passing(10_000)
        await ap.tables()
        await check(ap, PLAIN[1:])

    simulate(scenario, EMPTY._replace(limit_ms=600_000), seed=1)


@pytest.mark.long
def test_a_lost_region_leaves_a_watermark_and_its_last_backup(tmp_path: Path) -> None:
    options: dict[str, Any] = {"keep": 1, "full_every": 1, "from_regions": "all"}

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us", timeout_ms=3000)

        async def back_up() -> Any:
            return await simulation.start_in("us", backups.create_backup(us, tmp_path, **options))

        await fill(eu)
        await create_orders(eu, "orders", dict(MAJORITY))
        await create_orders(eu, "invoices", {"eu": 3})
        whole = await back_up()
        router = eu._require_router()
        await eu.table("cart").put("shipped", "before")
        shipped_ms = router.clock.wall_ms(router.calls.now_ms())
        await simulation.passing(2000)
        await eu.strong("stock").put("last", "acknowledged")
        simulation.regions.isolate("eu")
        await eu.table("cart").put("stranded", "after")
        stranded_ms = router.clock.wall_ms(router.calls.now_ms())
        scope = (await back_up()).snapshot.regions
        assert scope["skipped"].keys() >= {"cards", "tx.invoices", "tx-log.invoices"}
        assert scope["watermarks"].keys() == {"cart", "session", "document"}
        assert shipped_ms < scope["watermarks"]["cart"]["eu"] < stranded_ms
        listing = CliRunner().invoke(app, ["backup", "list", str(tmp_path)]).stdout
        assert "cards, tx.invoices: left out" in listing
        assert "cart, session, document: may lack what was written in eu from" in listing
        simulation.regions.destroy("eu")
        await us.evict_region("eu", force=True)
        while any(table["settling"] for table in (await us.tables()).values()):
            await simulation.passing(500)
        partial = tmp_path / list_ids(tmp_path)[-1]
        copytree(partial, tmp_path / "partial" / partial.name)
        newest = await back_up()
        assert list_ids(tmp_path) == [whole.id, newest.id]
        with pytest.raises(InvalidRequest, match="--map-regions eu="):
            await backups.restore_table(us, tmp_path, "cards")
        restoring = backups.restore_table(us, tmp_path, "cards", map_regions="eu=us")
        done = await simulation.start_in("us", restoring)
        assert (done.items, get_regions(us, "cards")) == (len(KEYS), {"us": 3})

    async def restore(simulation: RegionSimulation, db: Database) -> None:
        with pytest.raises(InvalidRequest, match=r"cards.*--backup"):
            await backups.restore(db, tmp_path)
        assert not (await backups.restore(db, tmp_path / "partial")).differing
        assert await db.transactions.list_tables() == ["orders"]
        await check(db, ("session", "alarm"))
        await check_orders(db)
        assert (await db.strong("stock").get("last")).value == "acknowledged"
        assert (await db.table("cart").get("shipped")).value == "before"

    simulate(scenario, THREE_REGIONS._replace(limit_ms=600_000))
    simulate(restore, EMPTY, seed=1)


@pytest.mark.long
def test_a_region_that_lags_is_read_over_the_wan(tmp_path: Path, pages: Pages) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        del simulation.cluster.network.regions["c-ap"]  # outside all regions, so it reaches both
        observer = await simulation.connect_in("ap")
        simulation.regions.isolate("us")
        await us.table("cart").put("k", "only in us")
        made = await simulation.start_in("ap", backups.snapshot(observer, tmp_path / "all"))
        assert not made.regions["watermarks"]
        assert b"only in us" in (tmp_path / "all" / "records").read_bytes()
        assert not pages["eu"]

    simulate(scenario, THREE_REGIONS._replace(tables=(CART, CARDS)))


@pytest.mark.long
def test_export_and_import_work_from_another_region(tmp_path: Path) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await fill(eu)
        await create_orders(eu, "orders", dict(MAJORITY))
        await simulation.passing(1000)
        for name, count in {"cart": 4, "alarm": 4, "cards": 4, "stock": 1, "orders": 1}.items():
            ap, file = (
                await simulation.connect_in("ap", timeout_ms=5000),
                tmp_path / f"{name}.jsonl",
            )
            assert await backups.export_table(ap, name, file) == count
            assert await backups.import_table(ap, name, file) == count
        assert await backups.export_table(ap, "document", tmp_path / "document.jsonl") == 1
        await check(ap)

    simulate(scenario)
