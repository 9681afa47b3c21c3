"""Anti-entropy between regions: its speed and its WAN bytes, in virtual time."""

from dataclasses import replace
from itertools import count, cycle

import pytest
from simulator.region_repair import (
    ROUND_MS,
    WanTap,
    build_shape,
    get_kernel,
    put_all,
    restart_region,
    writing,
)
from simulator.simulated_regions import SESSION, RegionSimulation

from dynamo.testing.cluster.store import OPTIONS
from dynamo_client import Database
from dynamo_client.cli.commands.repair import repair

pytestmark = pytest.mark.slow

BOTH = replace(SESSION, regions=(("eu", 3), ("us", 3)))
ROOMY = OPTIONS._replace(memory_bytes_max=32 << 20, log_bytes_max=16 << 20, group_bytes_max=1 << 20)
THREE = build_shape(SESSION, nodes=9, regions=("eu", "us", "ap"), partitions=64, options=ROOMY)
KIB = "x" * 1024


def read_trees(simulation: RegionSimulation, name: str) -> list[int]:
    forest = get_kernel(simulation, name).state.store.forest
    return [forest.combined_root(each) for each in range(simulation.cluster.ring.partitions)]


async def converge(simulation: RegionSimulation) -> None:
    def agree() -> bool:
        first, *others = (read_trees(simulation, name) for name in simulation.cluster.machines)
        return all(each == first for each in others)

    await simulation.until(agree)


def count_record_bytes(simulation: RegionSimulation, keys: list[str]) -> int:
    store = get_kernel(simulation, "eu1").state.store
    items = [simulation.cluster.item(SESSION.id, key.encode()) for key in keys]
    return sum(len(item) + len(store.get(item)) for item in items)


@pytest.mark.parametrize(
    ("size", "backlog"),
    [
        (400, "inserts"),
        pytest.param(6000, "inserts", marks=pytest.mark.long),
        pytest.param(6000, "updates", marks=pytest.mark.long),
        pytest.param(6000, "half in the shipper", marks=pytest.mark.long),
    ],
)
def test_a_backlog_crosses_the_wan_once(monkeypatch, size: int, backlog: str) -> None:
    lost = size // 2 if backlog == "half in the shipper" else size
    keys = [f"key {number}" for number in range(size)]

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        if backlog == "updates":
            await put_all(eu.table("session"), keys, KIB.upper())
            await converge(simulation)
        heal = simulation.regions.isolate("us")
        await simulation.passing(1000)
        await put_all(eu.table("session"), keys[:lost], KIB)
        await restart_region(simulation, "eu")
        await put_all(eu.table("session"), keys[lost:], KIB)
        await simulation.passing(6 * ROUND_MS)
        tap, healed_ms = WanTap(monkeypatch, simulation), simulation.world.now
        heal()
        await converge(simulation)
        rate = 1000 * size / (simulation.world.now - healed_ms)
        await simulation.passing(2 * ROUND_MS)
        copies = tap.bytes.total() / count_record_bytes(simulation, keys)
        print(f"{rate:.0f} keys/s from the end of the outage, {copies:.2f} copies: {tap.bytes}")
        assert 1 <= copies <= 1.2
        assert rate >= 2000 or size < 2000

    shape = THREE if size > 400 else build_shape(BOTH, options=ROOMY)
    RegionSimulation(0, shape).run(scenario)


@pytest.mark.long
def test_a_new_region_copies_a_table_once(monkeypatch) -> None:
    keys = [f"key {number}" for number in range(3000)]

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await put_all(eu.table("session"), keys, KIB)
        await simulation.passing(3 * ROUND_MS)
        tap = WanTap(monkeypatch, simulation)
        await eu.alter_table("session", regions={"eu": 3, "us": 3}, timeout_ms=30_000)
        await simulation.until(lambda: not simulation.cluster.topology.schema.before)
        assert read_trees(simulation, "us3") == read_trees(simulation, "eu1")
        assert 1 <= tap.count_pass_bytes() / count_record_bytes(simulation, keys) <= 1.1

    shape = build_shape(replace(SESSION, regions=(("eu", 3),)), options=ROOMY)
    RegionSimulation(0, shape).run(scenario)


@pytest.mark.long
@pytest.mark.parametrize("keys", [map(str, count()), cycle(["hot"])], ids=["spread", "hot"])
def test_comparisons_under_load_resend_nothing(monkeypatch, keys) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await simulation.passing(3 * ROUND_MS)
        tap = WanTap(monkeypatch, simulation)
        resent: list[str] = []
        tap.on_message = lambda _, __, name, packed: (
            resent.append(name) if name == "PulledItems" and b"0" * 1000 in packed else None
        )
        async with writing(eu.table("session"), keys, 200) as written:
            await simulation.passing(9 * ROUND_MS)
            assert get_kernel(simulation, "us1").status()["in_sync_age_ms"] < 7 * ROUND_MS
        print(f"{len(written)} writes: {tap.bytes}")
        assert not resent
        assert tap.count_pass_bytes() < 0.1 * 1024 * len(written)

    RegionSimulation(0, build_shape(BOTH, options=ROOMY)).run(scenario)


@pytest.mark.long
def test_an_idle_pass_is_one_small_round_trip(monkeypatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await put_all(eu.table("session"), [*"abcdefgh"], KIB)
        await converge(simulation)
        await simulation.passing(3 * ROUND_MS)
        tap = WanTap(monkeypatch, simulation)
        await simulation.passing(3 * ROUND_MS)
        assert 0 < tap.count_pass_bytes() < 18 * 100  # 18 ordered pairs

    RegionSimulation(0, build_shape(BOTH)).run(scenario)


@pytest.mark.long
def test_repair_command_finishes_under_load_and_repairs_other_regions() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await simulation.passing(3 * ROUND_MS)
        await eu.table("session").put("lost", KIB)
        await eu.repair()
        await converge(simulation)
        for name in ("us1", "us2", "us3"):
            item = simulation.cluster.item(SESSION.id, b"lost")
            get_kernel(simulation, name).state.store.delete(item, None)
        async with writing(eu.table("session"), cycle(["hot"]), 200):
            result = await repair(eu, 10_000, lambda _: None)
        assert result.status == 0
        assert len(simulation.list_holders(BOTH, b"lost")) == 6

    shape = build_shape(BOTH)
    timing = replace(shape.timing, exchange_interval_ms=60_000)
    RegionSimulation(0, shape._replace(timing=timing)).run(scenario)
