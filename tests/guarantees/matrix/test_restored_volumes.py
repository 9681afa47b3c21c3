"""P6: a cluster whose volumes are all restored, from snapshots of different times, serves again."""

from dataclasses import replace
from functools import partialmethod
from random import Random

import pytest
from disk_images import SHORT_DAYS, expect_copies, revert, take_images
from drivers.table_kinds import EVENTUAL_KINDS, Sibling, Strong, TableKind
from simulated_table import SimulatedTable, collect_errors, run_on_table
from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo.config import Limits
from dynamo.kernel.node_core import NodeCore
from dynamo.model.workers import node_of
from dynamo.replica import replica
from dynamo_client import Database, Unavailable
from dynamo_client.cli.member_change import force

pytestmark = pytest.mark.slow

KEPT = [f"kept {number}" for number in range(12)]
shapes = pytest.mark.parametrize(
    "shape", [{"nodes": 3}, {"nodes": 5}, {"nodes": 3, "workers": 2}], ids=["3", "5", "workers"]
)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica, "PAGE_ITEMS_MAX", 2)


async def restore_all(
    table: SimulatedTable, seed: int = 0, last: str = "restored"
) -> tuple[list[str], list[str]]:
    """Image the nodes in turn, with deletes and their collection in between, and revert them all.

    Return the keys whose delete is in some owner's image, and the others that were deleted.
    The volume that is imaged `last` may instead be "empty", or its node stay "down".
    """
    rng, images, gone, undecided = Random(seed), {}, [], []
    nodes = sorted({node_of(name) for name in table.machines})
    rng.shuffle(nodes)
    unread = set() if last == "restored" else {*take_images(table, nodes[-1])}
    for key in KEPT:
        await table.client.put(key, key)
    for node in nodes[:-1]:
        keys = [f"gone {node} {number}" for number in range(8)]
        for key in keys:
            await table.client.put(key, key)
        await expect_copies(table, KEPT + keys)
        images |= take_images(table, node)
        for key in keys:
            (gone if {*table.list_holders(key)} - images.keys() - unread else undecided).append(key)
            await table.client.delete(key)
        await expect_copies(table, KEPT)
        await table.simulation.passing(2000)
    revert(
        table,
        images | take_images(table, nodes[-1]) | dict.fromkeys(unread if last == "empty" else ()),
    )
    for name in rng.sample(sorted(table.machines), len(table.machines)):
        if last != "down" or name not in unread:
            table.machines[name].start()
        await table.simulation.passing(rng.choice((1, 3000)) if seed % 2 else 1)
    await table.simulation.passing(5000)
    if last == "restored":
        await table.wait_for_links()
    return gone, undecided


async def expect_items(table: SimulatedTable, gone: list[str], undecided: list[str]) -> None:
    assert [each for key in gone + KEPT for each in await table.client.get(key)] == KEPT
    for key in undecided:
        await table.client.delete(key)
    await expect_copies(table, KEPT)


async def consent(table: SimulatedTable, keys: list[str], name: str) -> None:
    """Run the command that a strong table's error names."""
    with pytest.raises(Unavailable, match="dynamo member force") as caught:
        _ = [await table.client.db.strong(name).get(key) for key in keys]
    nodes = str(caught.value).split("`")[1].split()[3:]
    assert (await force(table.client.db, nodes, yes=True)).status == 0


@pytest.mark.rotating(2)
@shapes
@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 12))]
)
def test_plain_tables_serve_without_a_command(shape: dict[str, int], seed: int) -> None:
    async def scenario(table: SimulatedTable) -> None:
        await expect_items(table, *await restore_all(table, seed))
        await table.start()
        await table.client.db.create_table("later")

    kind: type[TableKind] = EVENTUAL_KINDS[seed % len(EVENTUAL_KINDS)]
    run_on_table(kind, scenario, seed=seed, sloppy=seed % 4 == 2, **SHORT_DAYS, **shape)


@pytest.mark.rotating
@shapes
def test_only_strong_tables_wait_for_consent(shape: dict[str, int]) -> None:
    async def scenario(table: SimulatedTable) -> None:
        db = table.client.db
        await db.create_table("ledger", conflict_rule="strong")
        for key in KEPT:
            await db.strong("ledger").put(key, key)
        gone, undecided = await restore_all(table)
        await expect_items(table, gone, undecided)
        await table.kill(*table.machines)
        for machine in table.machines.values():
            machine.start()
        await table.simulation.passing(5000)
        await consent(table, KEPT, "ledger")
        while not table.cluster.is_quiet():
            await expect_items(table, gone, [])
        assert [(await db.strong("ledger").get(key)).value for key in KEPT] == KEPT

    run_on_table(Sibling, scenario, **SHORT_DAYS, **shape)


@pytest.mark.rotating
@shapes
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 6))]
)
def test_collected_strong_items_stay_deleted(shape: dict[str, int], seed: int) -> None:
    async def scenario(table: SimulatedTable) -> None:
        deleted = await restore_all(table, seed)
        await consent(table, KEPT, "items")
        await table.start()
        await expect_items(table, *deleted)

    run_on_table(Strong, scenario, seed=seed, **SHORT_DAYS, **shape)


@pytest.mark.rotating
@shapes
@pytest.mark.parametrize(
    "seed", [*range(2), *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 8))]
)
def test_plain_tables_serve_beside_one_empty_volume(shape: dict[str, int], seed: int) -> None:
    has_strong_table = seed % 4 in (0, 3)

    async def scenario(table: SimulatedTable) -> None:
        db = table.client.db
        if has_strong_table:
            await db.create_table("ledger", conflict_rule="strong")
            await db.strong("ledger").batch_put([(key, key) for key in KEPT])
        gone, undecided = await restore_all(table, seed, last="empty")
        await table.simulation.passing(5000)
        assert [each for key in gone + KEPT for each in await table.client.get(key)] == KEPT
        await table.client.replace(KEPT[0], KEPT[0])
        if has_strong_table:
            await consent(table, KEPT, "ledger")
        await table.wait_for_links()
        await expect_items(table, gone, undecided)
        if has_strong_table:
            assert [(await db.strong("ledger").get(key)).value for key in KEPT] == KEPT

    kind: type[TableKind] = EVENTUAL_KINDS[seed % len(EVENTUAL_KINDS)]
    run_on_table(kind, scenario, seed=seed, **SHORT_DAYS, **shape)


@pytest.mark.rotating
@shapes
def test_errors_name_the_command_while_a_member_is_down(shape: dict[str, int]) -> None:
    async def scenario(table: SimulatedTable) -> None:
        gone, _ = await restore_all(table, last="down")
        items = table.client.db.table("items")
        errors = await collect_errors(
            [items.get(KEPT[0]), items.put("new", 1), anext(aiter(items.scan()))]
        )
        errors += await items.batch_get(KEPT[:2]) + await items.batch_put([("a", 1), ("b", 2)])
        assert [error for error in errors if "`dynamo member force" not in str(error)] == []
        nodes = str(errors[0]).split("`")[1].split()[3:]
        assert (await force(table.client.db, nodes, yes=True)).status == 0
        await table.simulation.passing(10_000)
        assert [each for key in gone + KEPT for each in await table.client.get(key)] == KEPT

    run_on_table(Sibling, scenario, **SHORT_DAYS, **shape)


@pytest.mark.parametrize("lost", [["n3"], ["n3", "n4"]], ids=["quarantined", "two empty"])
def test_other_lost_disks_are_not_merged_without_consent(
    lost: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    guard = partialmethod(NodeCore.guard_against_rollback, has_quarantined_store=len(lost) == 1)
    monkeypatch.setattr(NodeCore, "guard_against_rollback", guard)

    async def scenario(table: SimulatedTable) -> None:
        images = take_images(table, "n2")
        for key in KEPT:
            await table.client.put(key, key)
        await table.simulation.passing(2000)
        revert(table, images | dict.fromkeys(lost))
        for name in "n2", *lost:
            table.machines[name].start()
        await table.simulation.passing(10_000)
        with pytest.raises(Unavailable, match=f"`dynamo member force n2 {' '.join(lost)}`"):
            await table.client.get(KEPT[0])
        assert table.machines["n2"].process.core.reconfiguration.waits_for_vote

    run_on_table(Sibling, scenario, **SHORT_DAYS, nodes=2 + len(lost))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_every_region_serves_its_plain_tables(seed: int) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        machines, images, cart = simulation.cluster.machines, {}, eu.table("cart")
        deleted = [f"gone {number}" for number in range(8)]
        for key in *KEPT, *deleted:
            await cart.put(key, key)
        members = sorted(simulation.cluster.topology.members)
        if seed:
            Random(seed).shuffle(members)
        for name in members:
            await cart.put(name, name)
            await simulation.passing(3000)
            images[name] = machines[name].disk.image()
            if len(images) == 3:
                for key in deleted:
                    await cart.delete(key, context=(await cart.get(key)).context)
                await simulation.passing(20_000)
                stored = [
                    key for at in members for key, row in machines[at].disk.durable.items() if row
                ]
                assert not [key for key in stored if isinstance(key, bytes) and b"gone" in key]
        for name, image in images.items():
            machines[name].lose_disk(image)
        for name in images:
            machines[name].start()
        await simulation.passing(40_000)
        for region in THREE_REGIONS.regions:
            cart = (await simulation.connect_in(region)).table("cart")
            assert [key for key in (*KEPT, *deleted) if await cart.get(key)] == KEPT

    timing = replace(THREE_REGIONS.timing, tombstone_age_ms=3000)
    limits = Limits(retry_window_ms=2000)
    shape = THREE_REGIONS._replace(partitions=8, limit_ms=300_000, timing=timing, limits=limits)
    RegionSimulation(seed, shape=shape).run(scenario)
