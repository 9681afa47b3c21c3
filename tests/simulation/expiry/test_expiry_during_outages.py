"""Clients, backups, workers and regions while expired values cannot be deleted.

See design/records.md#deleting-expired-values.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulator.region_repair import build_shape
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import RegionSimulation

from dynamo.config import TableConfig
from dynamo.model.types import TableId
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo_client import Database, Field, backups

pytestmark = pytest.mark.slow

FIVE = ScenarioConfig(nodes=5, spares=0, partitions=16, timing=replace(TIMING, skew_ms_max=200))
EXPIRING = "expiring payload"


def count_payloads(simulation: Simulation, prefix: str = "") -> int:
    """Count the records, registers and hints with the payload on some running nodes."""
    return sum(
        EXPIRING.encode() in data
        for name, machine in simulation.cluster.machines.items()
        if name.startswith(prefix) and machine.process and machine.process.alive
        for _, data in machine.process.store.engine.real.scan(b"", b"\xff" * 7, 9999)
    )


@pytest.mark.rotating
@pytest.mark.parametrize(("rule", "workers"), [("siblings", 2), ("lww", 1)])
def test_readers_and_backups_skip_stripped_values(rule: str, workers: int, tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async def check(name: str) -> None:
            table = db.table(name)
            assert [item.value async for item in table.scan()] == ["kept"] * 8
            assert [item.value async for item in table.query("k0", limit=1)] == ["kept"]
            assert not (await table.get("k0", sort_key="a")).found

        await db.create_table("items", conflict_rule=rule)
        table = db.table("items")
        for number in range(8):
            await table.put(f"k{number}", EXPIRING, sort_key="a", ttl="5s")
            await table.put(f"k{number}", "kept", sort_key="z", ttl="5s")
        await backups.create_backup(db, tmp_path)
        dead = [each for name, each in simulation.cluster.machines.items() if name[:2] == "n3"]
        for machine in dead:
            machine.kill()
        for number in range(8):
            await table.put(f"k{number}", EXPIRING, sort_key="b", ttl="2s")
            assert await table.touch(f"k{number}", sort_key="z", ttl="1h", w=1)
        assert count_payloads(simulation)
        await simulation.passing(9000)
        assert count_payloads(simulation) == 0
        await check("items")
        watched = []
        with suppress(TimeoutError):
            async with asyncio.timeout(2):
                async for change in table.watch(existing=True):
                    watched += change.values
        assert watched == ["kept"] * 8
        await backups.create_backup(db, tmp_path)
        for machine in dead:
            machine.start()
        await simulation.passing(3000)
        await backups.restore_table(db, tmp_path, "items", as_table="copy")
        await check("items")
        await check("copy")

    Simulation(0, FIVE._replace(workers=workers)).run(scenario)


def test_a_cut_off_region_loses_no_extension() -> None:
    cart = TableConfig("cart", TableId(1), regions=(("eu", 3), ("us", 3)))
    documents = replace(cart, name="documents", id=TableId(2), conflict_rule="crdt")

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        for key in "touched", "left":
            await eu.table("cart").put(key, EXPIRING, ttl="8s")
        await simulation.passing(500)
        heal = simulation.regions.isolate("eu")
        assert await eu.table("cart").touch("touched", ttl="1h", w=1)
        await us.table("documents").map("k", ttl="8s").counter("total").add(1)
        await eu.table("documents").map("k", ttl="1h").counter("total").add(2)
        await us.table("documents").map("left", ttl="8s").counter(EXPIRING).add(1)
        await simulation.passing(16_000)
        assert (count_payloads(simulation, "eu"), count_payloads(simulation, "us")) == (3, 3)
        heal()
        await simulation.passing(10_000)
        assert count_payloads(simulation) == 6
        for db in eu, us:
            assert (await db.table("cart").get("touched")).value == EXPIRING
            assert await db.table("documents").map("k").counter("total").get() == 3

    RegionSimulation(shape=build_shape(cart, documents)).run(scenario)


def test_transactional_items_expire_during_a_ring_change(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.transactions.create_table("items", expiry=Field("until", "number"))
        table = db.transactions.table("items")
        async with run_upkeep(simulation, Counter()):
            until = db.transactions._engines.renew_local().engine.store.wall_ms() // 1000 + 5
            for number in range(20):
                await table.put(f"k{number}", {"until": until, "text": EXPIRING * number})
            monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
            assert (await db.change_members("leave", "n3")).verdict == "won"
            await table.put("k0", {"until": until + 3600})
            assert count_payloads(simulation)
            await simulation.passing(20_000)
            assert simulation.cluster.machines["n1"].process.kernel.state.rings.target
            assert count_payloads(simulation) == 0
            assert [item.key async for item in table.scan()] == [b"k0"]

    Simulation(0, FIVE).run(scenario)
