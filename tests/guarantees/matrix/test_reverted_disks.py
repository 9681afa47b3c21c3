"""P6: a disk that is reverted to a snapshot revives nothing, whether or not that is detected."""

from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
from disk_images import SHORT_DAYS, expect_copies, revert, take_images
from drivers.table_kinds import (
    EVENTUAL_KINDS,
    REGISTER_KINDS,
    GatewayError,
    Sibling,
    Strong,
    TableKind,
)
from scenarios.recovery_simulation import archiving
from simulated_table import SimulatedTable, run_on_table

from dynamo.repair.passes.records import RecordPasses
from dynamo.repair.recovery.boot import ROLLED_BACK
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.testing.cluster.links import Links
from dynamo.testing.cluster.store import Image
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.faults.scheduler import FaultScheduler
from dynamo_client import Unavailable, backups
from dynamo_client.backups.continuous.replay import open_point
from dynamo_client.backups.snapshots.coverage import EXPOSED, MAY_HAVE_DELETED
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot
from dynamo_client.backups.sources import open_source

pytestmark = pytest.mark.slow

GONE, KEPT = [f"gone {number}" for number in range(6)], ["kept 0", "kept 1"]
KINDS = (*EVENTUAL_KINDS, *REGISTER_KINDS)
both_ways = pytest.mark.parametrize("is_detected", [True, False], ids=["detected", "undetected"])


async def fill_and_take_images(table: SimulatedTable, *nodes: str) -> dict[str, Image]:
    for key in GONE + KEPT:
        await table.client.put(key, key)
    await expect_copies(table, GONE + KEPT)
    return take_images(table, *nodes)


async def delete_and_collect(table: SimulatedTable) -> None:
    for key in GONE:
        await table.client.delete(key)
    await expect_copies(table, KEPT)


async def collect_after_image(table: SimulatedTable, *nodes: str) -> dict[str, Image]:
    images = await fill_and_take_images(table, *(nodes or ["n3"]))
    await delete_and_collect(table)
    return images


def list_incarnations(table: SimulatedTable) -> dict[str, str]:
    return {name: each.disk.image().identity()[0] for name, each in table.machines.items()}


def check_revert(kind: type[TableKind], is_detected: bool, node: str = "n3", **shape: int) -> None:
    async def scenario(table: SimulatedTable) -> None:
        table.cluster.compares_marks = is_detected
        images, before = await collect_after_image(table, node), list_incarnations(table)
        await table.client.put(GONE[0], "again")
        await table.client.replace(KEPT[0], "newer")
        await expect_copies(table, values := ["again", "newer", KEPT[1]])
        revert(table, images)
        assert any(table.list_holders(key) for key in GONE[1:])
        await table.start(*images)
        await expect_copies(table, values)
        assert [each for key in GONE + KEPT for each in await table.client.get(key)] == values
        rebuilt = {name for name, _ in list_incarnations(table).items() - before.items()}
        assert rebuilt == (images.keys() if is_detected else set())

    run_on_table(kind, scenario, **SHORT_DAYS, **shape)


@pytest.mark.rotating(2)
@both_ways
@pytest.mark.parametrize("kind", KINDS)
def test_no_store_keeps_a_deleted_value(kind: type[TableKind], is_detected: bool) -> None:
    check_revert(kind, is_detected)


@pytest.mark.rotating
@both_ways
@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_a_node_with_workers(kind: type[TableKind], is_detected: bool) -> None:
    check_revert(kind, is_detected, "n1", workers=2)


@pytest.mark.parametrize("kind", EVENTUAL_KINDS)
def test_the_rebuild_alone_deletes_them(
    kind: type[TableKind], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        revert(table, await collect_after_image(table))
        monkeypatch.setattr(RecordPasses, "_find_delay_ms", lambda *_: 1000)
        await table.start("n3")
        assert table.list_values("n3") == KEPT

    run_on_table(kind, scenario, **SHORT_DAYS)


def test_a_rebuild_keeps_a_value_that_no_peer_has_seen() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await collect_after_image(table)
        await table.kill("n1", "n2")
        await table.client.db.table("items").put(GONE[0], "only copy", w=1)
        table.machines["n3"].process.store.engine.put_meta(ROLLED_BACK, b"1")
        table.machines["n3"].stop()
        before = list_incarnations(table)
        await table.expect(lambda: list_incarnations(table) == before, False)
        await table.start("n1", "n2")
        await expect_copies(table, [*KEPT, "only copy"])

    run_on_table(Sibling, scenario, **SHORT_DAYS)


def test_a_strong_read_waits_for_the_owner_that_can_outvote_an_undetected_image() -> None:
    async def scenario(table: SimulatedTable) -> None:
        table.cluster.compares_marks = False
        revert(table, await collect_after_image(table))
        await table.kill("n2")
        table.machines["n3"].start()
        await table.simulation.passing(2000)
        assert await table.client.get(KEPT[0]) == KEPT[:1]
        with pytest.raises(Unavailable):
            await table.client.get(GONE[0])
        assert table.list_values("n1") == KEPT
        await table.start("n2")
        await expect_copies(table, KEPT)

    run_on_table(Strong, scenario, **SHORT_DAYS)


def test_a_node_hears_a_slow_witness_before_it_votes() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.client.put("key", "old")
        await table.expect_everywhere(["old"])
        await table.kill("n1")
        images = take_images(table, "n3")
        await table.client.put("key", "new")
        await table.simulation.passing(1000)
        revert(table, images)
        table.cluster.network.route("n2", "n3").delay_ms = 600
        for node in "n1", "n3":
            table.machines[node].start()
        process = table.machines["n3"].process
        await table.expect(lambda: process.kernel and process.kernel.state.peers.up, {"n1"})
        await table.simulation.passing(100)
        assert process.accepts()
        assert not process.kernel.components.readable.ready
        table.cluster.network.route("n2", "n3").delay_ms = 0
        await table.expect(lambda: process.alive, False)
        await table.expect_everywhere(["new"])

    run_on_table(Strong, scenario, **SHORT_DAYS)


def test_a_node_that_is_waiting_to_join_confirms_no_start() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.client.put("key", "old")
        await table.simulation.passing(1000)
        images = take_images(table, "n3")
        await table.client.put("key", "new")
        await table.client.db.create_table("later")  # n4 links in order to pass this epoch on.
        await table.expect(
            lambda: table.machines["n4"].process.core.epoch, table.cluster.topology.epoch
        )
        for node in "n1", "n2", "n4":
            await table.kill(node)
        revert(table, images)
        for node in "n3", "n4":
            table.machines[node].start()
        process = table.machines["n3"].process
        await table.expect(lambda: process.kernel and process.kernel.state.peers.up, {"n4"})
        await table.simulation.passing(3000)
        assert not process.kernel.components.readable.ready

    run_on_table(Sibling, scenario, nodes=3, spares=1)


def test_a_node_does_not_wait_for_a_witness_that_has_left(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(table: SimulatedTable) -> None:
        cluster, members = table.cluster, MemberFaults(table.cluster)
        members.send_command(cluster.accepting("n1"), "leave", "n4")
        while not table.machines["n3"].process.core.topology.is_joint:
            await table.simulation.passing(1)
        images = take_images(table, "n3")
        await table.expect(lambda: len(cluster.topology.members), 3)
        await table.kill("n4")
        cluster.compares_marks = False
        revert(table, images)  # As if n3 had stopped before the change ended.
        monkeypatch.setattr(Links, "_check_reachable", lambda *_: None)  # Dialing hangs.
        table.machines["n3"].start()
        process = table.machines["n3"].process
        await table.expect(lambda: process.core and process.core.epoch, cluster.topology.epoch)
        assert "n4" not in process.core.witness_wait.awaited

    run_on_table(Sibling, scenario, nodes=4)


def test_images_of_all_nodes_from_about_the_same_time_start_as_after_a_power_loss() -> None:
    async def scenario(table: SimulatedTable) -> None:
        images, before = {}, list_incarnations(table)
        for node in table.machines:
            images |= take_images(table, node)
            await table.client.put(node, node)
            await table.simulation.passing(100)
        revert(table, images)
        await table.start(*images)
        assert list_incarnations(table) == before

    run_on_table(Sibling, scenario, **SHORT_DAYS)


@both_ways
def test_replacing_the_other_disks_in_turn_loses_no_evidence(is_detected: bool) -> None:
    async def scenario(table: SimulatedTable) -> None:
        table.cluster.compares_marks = is_detected
        images = await collect_after_image(table)
        for node in "n1", "n2":
            table.machines[node].lose_disk()
            await table.start(node)
        revert(table, images)
        await table.start("n3")
        await expect_copies(table, KEPT)

    run_on_table(Sibling, scenario, **SHORT_DAYS)


@both_ways
def test_a_change_of_n_loses_no_evidence(is_detected: bool) -> None:
    async def scenario(table: SimulatedTable) -> None:
        table.cluster.compares_marks = is_detected
        await table.client.db.create_table("other", n=2)
        images = await collect_after_image(table)
        await table.client.db.alter_table("other", n=3)
        await table.simulation.passing(4000)
        revert(table, images)
        await table.start("n3")
        await expect_copies(table, KEPT)

    run_on_table(Sibling, scenario, **SHORT_DAYS)


@pytest.mark.rotating
@both_ways
@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_an_image_from_before_a_ring_change(kind: type[TableKind], is_detected: bool) -> None:
    async def scenario(table: SimulatedTable) -> None:
        cluster = table.cluster
        cluster.compares_marks = is_detected
        images = await collect_after_image(table)
        MemberFaults(cluster).join()
        await table.expect(lambda: len(cluster.topology.ring.members), 4)
        await expect_copies(table, KEPT)
        revert(table, images)
        await table.start("n3")
        await expect_copies(table, KEPT)

    run_on_table(kind, scenario, **SHORT_DAYS, spares=1)


@pytest.mark.rotating
@both_ways
@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(each, marks=pytest.mark.long) for each in range(6, 48))]
)
def test_a_revert_amid_requests_and_faults(seed: int, is_detected: bool) -> None:
    rng = Random(seed)

    async def scenario(table: SimulatedTable) -> None:
        table.cluster.compares_marks = is_detected
        images = await collect_after_image(table, rng.choice(sorted(table.machines)))
        kinds = ("partition", "delay", "loss", "duplication", "crash", "slow disk")
        faults = FaultScheduler(table.cluster, 2, kinds)
        revert(table, images)
        for name in images:
            table.machines[name].start()
        faults.begin([])
        for _ in range(30):
            with suppress(Unavailable, GatewayError):
                found = await table.client.get(rng.choice(GONE))
                assert not found or (not is_detected and isinstance(table.client, EVENTUAL_KINDS))
            await table.simulation.passing(rng.choice((5, 100)))
        faults.stop()
        await expect_copies(table, KEPT)

    shape = {"nodes": rng.choice((3, 5)), "sloppy": rng.random() < 0.5}
    run_on_table(KINDS[seed % len(KINDS)], scenario, seed=seed, **SHORT_DAYS, **shape)


@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_a_backup_during_the_rebuild_has_no_deleted_value(
    kind: type[TableKind], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        revert(table, await collect_after_image(table))
        monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
        table.machines["n3"].start()
        await table.simulation.passing(5000)
        async with read_snapshot(table.client.db) as (manifest, records):
            saved = b"".join([record async for _, record in records])
        assert "rebuilding" in manifest.lacking["n3"]
        assert [key for key in GONE + KEPT if key.encode() in saved] == KEPT

    run_on_table(kind, scenario, **SHORT_DAYS)


@pytest.mark.parametrize(
    ("sloppy", "started"), [(False, ["n2", "n5"]), (True, ["n2", "n5"]), (True, ["n2"])]
)
def test_a_backup_during_the_rebuild_of_a_zone_has_no_deleted_value(
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    sloppy: bool,
    started: list[str],
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        revert(table, await collect_after_image(table, "n2", "n5"))
        monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
        for node in started:
            table.machines[node].start()
        await table.simulation.passing(5000)
        async with read_snapshot(table.client.db) as (manifest, records):
            saved = b"".join([record async for _, record in records])
        assert all("rebuilding" in manifest.lacking[node] for node in started)
        assert [key for key in GONE + KEPT if key.encode() in saved] == KEPT

    run_on_table(Sibling, scenario, nodes=5, zones=("a", "b", "c"), sloppy=sloppy, **SHORT_DAYS)
    assert EXPOSED in caplog.text or not sloppy
    assert MAY_HAVE_DELETED not in caplog.text


@pytest.mark.rotating
@pytest.mark.parametrize("kind", [Sibling, Strong])
def test_no_restore_point_across_a_revert_has_a_deleted_value(
    kind: type[TableKind], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        db, images = table.client.db, await collect_after_image(table)
        async with archiving(db, tmp_path) as archiver:
            revert(table, images)
            with monkeypatch.context() as patch:
                patch.setattr(Rebuild, "_pick_source", lambda *_: None)
                table.machines["n3"].start()
                await table.simulation.passing(8000)
                for key in GONE:
                    await table.client.put(key, "again")
                times = [await archiver.flush()]
            await expect_copies(table, KEPT + ["again"] * len(GONE))
            await table.simulation.passing(4000)
            await table.kill("n1")  # The next point needs the log of n3.
            times.append(await archiver.flush())
        for at in times:
            source = await open_point(db, str(tmp_path), at, None)
            saved = b"".join([row[1] async for rows in source.batches(100) for row in rows])
            assert [key for key in GONE + KEPT if key.encode() in saved] == KEPT
            assert saved.count(b"again") == len(GONE)

    run_on_table(kind, scenario, **SHORT_DAYS)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", [Sibling, Strong])
@pytest.mark.parametrize("is_witness_reverted", [False, True])
def test_one_witness_suffices_if_most_owners_are_reverted(
    kind: type[TableKind], is_witness_reverted: bool
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        images, before = await collect_after_image(table, "n2", "n3"), list_incarnations(table)
        if is_witness_reverted:
            await table.simulation.passing(2000)
            images |= take_images(table, "n1")
        revert(table, images)
        for node in images:
            table.machines[node].start()
        await table.expect(lambda: len(list_incarnations(table).items() - before.items()), 2)
        await table.simulation.passing(2000)
        if kind is Strong:
            with pytest.raises(Unavailable):
                await table.client.get(GONE[0])
            await table.client.db.change_members("force", "n2", "n3")
        await table.start()
        assert [each for key in GONE + KEPT for each in await table.client.get(key)] == KEPT
        await expect_copies(table, KEPT)

    run_on_table(kind, scenario, **SHORT_DAYS)


@pytest.mark.parametrize("kind", [Sibling, Strong])
@pytest.mark.parametrize("is_holder_down", [False, True])
def test_a_revert_within_one_mark_loses_one_copy_of_the_last_writes(
    kind: type[TableKind], is_holder_down: bool
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.client.put("key", "old")
        await table.expect_everywhere(["old"])
        await table.kill("n1")
        images, before = take_images(table, "n3"), list_incarnations(table)
        await table.client.delete("key")
        revert(table, images)
        if is_holder_down:
            await table.kill("n2")
            for node in "n1", "n3":
                table.machines[node].start()
            await table.simulation.passing(3000)
            assert await table.client.get("key") == ["old"]
        await table.start(*(["n2"] if is_holder_down else ["n1", "n3"]))
        await expect_copies(table, [])
        assert list_incarnations(table) == before

    run_on_table(kind, scenario, **SHORT_DAYS)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", [Sibling, Strong])
@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_an_image_of_a_former_owner(kind: type[TableKind], is_deleted_first: bool) -> None:
    async def scenario(table: SimulatedTable) -> None:
        images = await fill_and_take_images(table, "n3")
        if is_deleted_first:
            await delete_and_collect(table)
        for size in 4, 5:
            MemberFaults(table.cluster).join()
            await table.expect(lambda: len(table.cluster.topology.ring.members), size)
            await table.expect(table.cluster.is_quiet, True)
        if not is_deleted_first:
            await delete_and_collect(table)
        revert(table, images)
        await table.start("n3")
        assert [each for key in GONE + KEPT for each in await table.client.get(key)] == KEPT
        await expect_copies(table, KEPT)

    run_on_table(kind, scenario, **SHORT_DAYS, spares=2)


def test_an_image_with_hints() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.kill("n1")
        for key in GONE + KEPT:
            await table.client.put(key, key)
        await table.simulation.passing(500)
        node = next(
            node
            for node in table.machines
            if set(GONE) & {*table.list_values(node, hints=True)} - {*table.list_values(node)}
        )
        images = take_images(table, node)
        await table.start("n1")
        await delete_and_collect(table)
        revert(table, images)
        await table.start(node)
        await table.expect(lambda: any(table.list_holders(key, hints=True) for key in GONE), False)
        await expect_copies(table, KEPT)

    run_on_table(Sibling, scenario, **SHORT_DAYS, sloppy=True, nodes=4)


@pytest.mark.parametrize("kind", EVENTUAL_KINDS)
def test_an_undetected_image_keeps_no_deleted_value_beside_a_new_one(kind: type[TableKind]) -> None:
    async def scenario(table: SimulatedTable) -> None:
        table.cluster.compares_marks = False
        revert(table, await collect_after_image(table))
        await table.kill("n1", "n2")
        await table.start("n1", "n2", "n3")
        for key in GONE:
            await table.client.put(key, "again")
        await expect_copies(table, KEPT + ["again"] * len(GONE))

    run_on_table(kind, scenario, **SHORT_DAYS)


@pytest.mark.parametrize("witness", ["running", "crashed", "rebuilt"])
def test_the_other_of_two_owners_detects_a_revert_across_a_collection(witness: str) -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.client.db.alter_table("items", n=2)
        await table.start()
        await table.client.put("key", "gone")
        reverted, other = table.list_holders("gone")
        images = take_images(table, reverted)
        await table.client.delete("key")
        await expect_copies(table, [])
        if witness == "rebuilt":
            table.machines[other].lose_disk()
            await table.start(other)
        revert(table, images)
        if witness == "crashed":
            await table.kill(other)
            table.machines[other].start()
        await table.start(reverted)
        assert await table.client.get("key") == []
        await expect_copies(table, [])

    run_on_table(Strong, scenario, **SHORT_DAYS)


@pytest.mark.parametrize("kind", [Sibling, Strong])
@pytest.mark.parametrize("is_down", [False, True], ids=["writer up", "writer down"])
def test_an_incremental_backup_has_the_values_whose_versions_were_issued_again(
    kind: type[TableKind], is_down: bool, tmp_path: Path
) -> None:
    async def scenario(table: SimulatedTable) -> None:
        async def write_and_back_up(value: str) -> None:
            for key in GONE + KEPT:
                await table.client.put(key, value)
            await expect_copies(table, [value] * len(GONE + KEPT))
            if is_down:
                await table.kill("n1")
            await backups.create_backup(table.client.db, tmp_path)

        images = take_images(table, *table.machines)
        await table.kill("n1")
        await table.start("n1")
        await write_and_back_up("undone")
        revert(table, images)
        await table.start(*images)
        await write_and_back_up("current")
        records = open_source(str(tmp_path), None, None).read_records()
        assert [b"current" in record for _, record in records] == [True] * len(GONE + KEPT)

    run_on_table(kind, scenario)
