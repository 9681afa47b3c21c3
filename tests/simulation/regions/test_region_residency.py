"""A table kept in one region appears on no other region's disk, and on no link between regions."""

from dataclasses import replace

import pytest
from simulator.region_repair import (
    ROUND_MS,
    WanTap,
    build_shape,
    get_kernel,
    put_all,
    restart_region,
)
from simulator.simulated_regions import ALARM, CARDS, DOCUMENT, SESSION, STOCK, RegionSimulation

from dynamo.component import AllAgree
from dynamo.config import TableConfig
from dynamo.kernel.due_work import DueWork
from dynamo.kernel.replica_service import ReplicaService
from dynamo.model.types import TableId
from dynamo.records.codec import decode_record, encode_record
from dynamo.repair.anti_entropy import trees
from dynamo.repair.handoff.former_owner import FormerOwnerHandoff
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo.replica.replica import Replica
from dynamo.testing.faults.membership import MemberFaults
from dynamo_client import Database

pytestmark = pytest.mark.slow

CANARY = "canary"
BOTH, TWO_AND_TWO = (("eu", 3), ("us", 3)), (("eu", 2), ("us", 2))
PINS = replace(STOCK, name="pins", id=TableId(7), regions=CARDS.regions)
SHAPE = build_shape(
    replace(SESSION, regions=BOTH),
    replace(STOCK, regions=TWO_AND_TWO),
    replace(ALARM, regions=TWO_AND_TWO),
    CARDS,
    PINS,
    spares=2,
)
SHARED_KEYS = [f"key {number}" for number in range(16)]


class Watch:
    """Collects the places where the canary, in a key or a value, was seen outside eu."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, simulation: RegionSimulation) -> None:
        self._simulation, self.leaks = simulation, set[str]()
        self.tap = WanTap(monkeypatch, simulation)
        self.tap.on_message = self._inspect
        self.copied_local_table = False

    def _inspect(self, sender: str, receiver: str, name: str, packed: bytes) -> None:
        if CANARY.encode() in packed:
            self.leaks.add(name)
        self.copied_local_table |= name == "ReplicaPage" and b"of a session" in packed

    async def settle(self) -> None:
        simulation = self._simulation
        await simulation.passing(300)
        await simulation.until(
            lambda: simulation.cluster.is_quiet() and not simulation.cluster.topology.schema.before
        )
        await simulation.passing(2 * ROUND_MS)
        for machine in simulation.regions.list_machines("us"):
            if CANARY in repr(machine.disk.durable):
                self.leaks.add(f"the disk of {machine.name}")
        assert not self.leaks, f"leaks: {sorted(self.leaks)}"


async def fill(db: Database, cards: int) -> None:
    await put_all(db.table("cards"), [f"{CANARY} {number}" for number in range(cards)], CANARY)
    await put_all(db.table("session"), SHARED_KEYS, "of a session")
    await db.table("alarm").put("k", 1)
    await db.strong("stock").put("k", 1)
    for number in range(8):
        await db.strong("pins").put(f"{CANARY} {number}", CANARY)


async def lose_disk(simulation: RegionSimulation, name: str) -> None:
    simulation.cluster.machines[name].lose_disk()
    simulation.cluster.machines[name].start()


def rebuild(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        watch = Watch(monkeypatch, simulation)
        await fill(eu, 16)
        await simulation.passing(2 * ROUND_MS)
        await lose_disk(simulation, "us1")
        await watch.settle()
        assert not watch.copied_local_table
        assert watch.tap.bytes["ReplicaPage"]
        for key in SHARED_KEYS:
            assert "us1" in simulation.list_holders(SESSION, key.encode())

    RegionSimulation(0, SHAPE).run(scenario)


def test_a_rebuild_copies_only_global_tables_from_another_region(monkeypatch) -> None:
    rebuild(monkeypatch)


@pytest.mark.long
def test_the_canary_is_found_if_scans_are_not_filtered(monkeypatch) -> None:
    monkeypatch.setattr(ReplicaService, "_list_copyable", lambda *_: None)
    with pytest.raises(AssertionError, match="ReplicaPage"):
        rebuild(monkeypatch)


@pytest.mark.long
def test_the_canary_stays_home_through_faults_ring_changes_and_moves(monkeypatch) -> None:
    monkeypatch.setattr(trees, "ROWS_MAX", 2)  # so that pages of sessions end among the cards

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        watch, cluster = Watch(monkeypatch, simulation), simulation.cluster
        members, cards = MemberFaults(cluster), eu.table("cards")

        async def change(action: str, *fields: object) -> None:
            epoch = cluster.topology.epoch
            members.send_command(cluster.accepting("eu2"), action, *fields)
            await simulation.until(lambda: cluster.topology.epoch > epoch)
            await watch.settle()

        await fill(eu, 80)
        for name in ("eu4", "us4"):
            await change("join", *members.describe_joiner(name))

        # A backlog for the passes; history gaps, hints, expiry and tombstones among the cards.
        heal = simulation.regions.isolate("us")
        await put_all(eu.table("session"), SHARED_KEYS, "changed")
        for _ in range(3):
            await restart_region(simulation, "eu")
            await put_all(eu.table("cards"), [f"{CANARY} {number}" for number in range(4)], CANARY)
        heal()
        await watch.settle()
        await put_all(cards, [f"{CANARY} {number}" for number in range(4)], CANARY)
        cluster.machines["eu3"].kill()
        await put_all(cards, [f"{CANARY} hinted {number}" for number in range(8)], CANARY)
        await cards.put(f"{CANARY} expiring", CANARY, ttl="1s")
        await cards.delete(f"{CANARY} 9")
        assert cluster.has_hints()
        cluster.machines["eu3"].start()
        await change("leave", "eu3")
        await simulation.until(lambda: not simulation.list_holders(CARDS, b"canary expiring"))

        for name in ("us2", "eu1"):
            await lose_disk(simulation, name)
            await watch.settle()
        for table, regions in (
            ("stock", {"eu": 1, "us": 3}),
            ("alarm", {"eu": 1, "us": 3}),
            ("session", {"eu": 3}),
            ("session", {"eu": 3, "us": 3}),
            ("cards", {"eu": 2}),
        ):
            await eu.alter_table(table, regions=regions, timeout_ms=30_000)
            await watch.settle()
        await eu.repair()
        await watch.settle()
        assert list((await cards.get(f"{CANARY} 20")).values) == [CANARY]
        assert (await eu.strong("pins").get(f"{CANARY} 1")).value == CANARY

    RegionSimulation(0, SHAPE._replace(limit_ms=300_000)).run(scenario)


@pytest.mark.long
def test_a_table_that_leaves_a_region_is_deleted_there() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await put_all(eu.table("session"), SHARED_KEYS, CANARY)
        await simulation.until(lambda: "us1" in simulation.list_holders(SESSION, b"key 1"))
        await eu.alter_table("session", regions={"eu": 3}, timeout_ms=30_000)
        disks = [machine.disk for machine in simulation.regions.list_machines("us")]
        await simulation.until(lambda: all(CANARY not in repr(each.durable) for each in disks))
        assert simulation.list_holders(SESSION, b"key 1") == {"eu1", "eu2", "eu3"}

    RegionSimulation(0, SHAPE).run(scenario)


@pytest.mark.long
def test_a_lost_disk_of_a_table_with_one_replica_per_region_is_refilled() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await eu.table("session").put("k", "tea")
        await simulation.until(lambda: len(simulation.list_holders(SESSION, b"k")) == 2)
        await lose_disk(simulation, "us1")
        await simulation.passing(500)
        await simulation.until(simulation.cluster.is_quiet)
        await simulation.until(lambda: len(simulation.list_holders(SESSION, b"k")) == 2)
        assert list((await us.table("session").get("k")).values) == ["tea"]

    table = replace(SESSION, r=1, w=1, regions=(("eu", 1), ("us", 1)))
    shape = build_shape(table, nodes=3, regions=("eu", "us", "ap"), limit_ms=20_000)
    RegionSimulation(0, shape).run(scenario)


@pytest.mark.long
def test_hot_keys_are_named_only_to_clients_in_the_tables_regions() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us", regions=["us"])
        context = None
        for _ in range(1500):
            context = await eu.table("cards").put(CANARY, 1, context)
        kernel = get_kernel(simulation, "eu1")
        assert CANARY in repr(await eu.status())
        assert CANARY not in repr(await us.status())
        assert [each["table"] for each in kernel.status()["hottest"]] == ["cards"]
        assert CANARY not in repr(kernel.status())

    RegionSimulation(0, SHAPE).run(scenario)


def test_expiry_ignores_a_region_that_only_another_table_has_left(monkeypatch) -> None:
    """Both tables end with one placement, so tombstone GC asks that region about both."""

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        watch = Watch(monkeypatch, simulation)
        await eu.alter_table("session", regions={"eu": 3}, timeout_ms=30_000)
        await eu.table("cards").put(CANARY, 1, ttl="3s")
        await simulation.until(lambda: not simulation.list_holders(CARDS, b"canary"))
        assert not watch.leaks

    RegionSimulation(0, build_shape(replace(SESSION, regions=BOTH), CARDS)).run(scenario)


async def leave_us(simulation: RegionSimulation, eu: Database, table: TableConfig) -> None:
    await eu.alter_table(table.name, regions={"eu": 3}, timeout_ms=30_000)
    await simulation.until(lambda: not simulation.cluster.topology.schema.before)
    await simulation.passing(ROUND_MS)


async def put_canary(eu: Database, table: TableConfig) -> None:
    if table is DOCUMENT:
        await eu.table(table.name).counter(CANARY).add(1)
    else:
        await eu.table(table.name).put(CANARY, 1)


def build_expiring_shape(table: TableConfig, **changes):
    return build_shape(replace(table, regions=BOTH, ttl="3s"), partitions=8, **changes)


def pause_handoff(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(FormerOwnerHandoff, "_send", lambda *_: ())


def count_expired(simulation: RegionSimulation) -> int:
    kernels = [get_kernel(simulation, name) for name in ("eu1", "eu2", "eu3")]
    return sum(kernel.state.metrics.values_expired for kernel in kernels)


@pytest.mark.parametrize("table", [SESSION, DOCUMENT], ids=["value", "document"])
def test_expiry_sends_no_key_to_a_region_that_the_table_has_left(table, monkeypatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await leave_us(simulation, eu, table)
        watch = Watch(monkeypatch, simulation)
        await put_canary(eu, table)
        await simulation.passing(3000 + ROUND_MS)
        assert count_expired(simulation) == 1
        await simulation.until(lambda: not simulation.list_holders(table, b"canary"))
        assert not watch.leaks

    RegionSimulation(0, build_expiring_shape(table)).run(scenario)


@pytest.mark.parametrize("table", [SESSION, DOCUMENT], ids=["value", "document"])
def test_an_extension_that_only_a_former_region_has_is_kept(table, monkeypatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await leave_us(simulation, eu, table)
        watch, item = Watch(monkeypatch, simulation), simulation.cluster.item(table.id, b"canary")
        await put_canary(eu, table)
        await simulation.passing(100)
        record = decode_record(get_kernel(simulation, "eu1").state.store.get(item))
        later = {operation: at_ms + 60_000 for operation, at_ms in record.expiries.items()}
        with monkeypatch.context() as patch:
            pause_handoff(patch)
            touched = encode_record(record._replace(expiries=later))  # as if it had arrived late
            get_kernel(simulation, "us2").components.repair.trees.put(item, touched, None)
            await simulation.passing(3000 + 3 * ROUND_MS)
            assert not count_expired(simulation)
            assert not watch.leaks
        await simulation.until(lambda: "us2" not in simulation.list_holders(table, b"canary"))
        await simulation.passing(2 * ROUND_MS)
        if table is DOCUMENT:
            assert await eu.table(table.name).counter(CANARY).get() == 1
        else:
            assert list((await eu.table(table.name).get(CANARY)).values) == [1]

    RegionSimulation(0, build_expiring_shape(table)).run(scenario)


def test_a_former_region_lets_a_document_expire_during_a_ring_change(monkeypatch) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await leave_us(simulation, eu, DOCUMENT)
        watch, cluster = Watch(monkeypatch, simulation), simulation.cluster
        await put_canary(eu, DOCUMENT)
        monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
        members = MemberFaults(cluster)
        members.send_command(cluster.accepting("eu2"), "join", *members.describe_joiner("eu4"))
        await simulation.passing(2000)
        assert cluster.topology.is_joint
        assert not count_expired(simulation)
        await simulation.until(lambda: count_expired(simulation) > 0)
        assert cluster.topology.is_joint
        assert not watch.leaks

    RegionSimulation(0, build_expiring_shape(DOCUMENT, spares=2, limit_ms=20_000)).run(scenario)


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_gap_check_asks_a_former_region_without_the_key(has_copy, monkeypatch) -> None:
    closed, injected, advance = [], {}, DueWork.advance
    monkeypatch.setattr(Replica, "close_gaps", lambda _, key, record: closed.append(key))
    monkeypatch.setattr(
        DueWork, "advance", lambda self, *rest: advance(self, *rest) + injected.pop(self, [])
    )

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await leave_us(simulation, eu, SESSION)
        watch, item = Watch(monkeypatch, simulation), simulation.cluster.item(SESSION.id, b"canary")
        await put_canary(eu, SESSION)
        await simulation.passing(100)
        owner = get_kernel(simulation, "eu1")
        record = owner.state.store.get(item)
        if has_copy:
            pause_handoff(monkeypatch)
            get_kernel(simulation, "us2").components.repair.trees.put(item, record, None)
        injected[owner.components.collection.work] = [AllAgree(item, record)]
        await simulation.passing(ROUND_MS)
        assert not injected
        assert closed == ([] if has_copy else [item])
        assert not watch.leaks

    RegionSimulation(0, build_expiring_shape(SESSION)).run(scenario)
