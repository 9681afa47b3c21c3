"""Tombstone GC, TTL reaping, history gaps and moves, under load and with a region away."""

from dataclasses import replace
from itertools import count, cycle, islice

import pytest
from simulator.region_repair import (
    ROUND_MS,
    build_shape,
    get_kernel,
    put_all,
    restart_region,
    writing,
)
from simulator.simulated_regions import CARDS, CART, SESSION, STOCK, RegionSimulation

from dynamo.model.keys import partition_of_key, register_key
from dynamo.records.codec import decode_record
from dynamo.repair.anti_entropy.sync_status import SyncStatus
from dynamo.repair.gc.stable_vectors import StableVectors
from dynamo.repair.passes.puller import Puller
from dynamo.repair.recovery.rebuild import Rebuild
from dynamo_client import Database
from dynamo_client.backups.snapshots.coverage import MAY_HAVE_DELETED
from dynamo_client.backups.snapshots.snapshot_writer import read_snapshot

pytestmark = pytest.mark.slow

BOTH = (("eu", 3), ("us", 3))
CARTS, SESSIONS = replace(CART, regions=BOTH), replace(SESSION, regions=BOTH)
SHAPE = build_shape(CARTS, SESSIONS, CARDS)
WITH_FALLBACKS = SHAPE._replace(nodes=8)


def find_neighbours(simulation: RegionSimulation, size: int) -> list[str]:
    """Return keys of sessions that share a Merkle tree with the cart `k`."""

    def locate(table, key: str) -> int:
        return partition_of_key(simulation.cluster.item(table.id, key.encode()))

    keys, partition = map("beside {}".format, count()), locate(CARTS, "k")
    return list(islice((key for key in keys if locate(SESSIONS, key) == partition), size))


async def put_everywhere(simulation: RegionSimulation, db: Database, table, key: str, **options):
    await db.table(table.name).put(key, "tea", **options)
    owners = simulation.list_owners(table, key.encode())
    await simulation.until(lambda: simulation.list_holders(table, key.encode()) == owners)


@pytest.mark.long
@pytest.mark.parametrize("shape", [SHAPE, WITH_FALLBACKS], ids=["owners only", "with fallbacks"])
@pytest.mark.parametrize("keys", [1, 200], ids=["hot key", "many keys"])
def test_gc_takes_at_most_five_rounds_at_100_writes_per_partition(shape, keys: int) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await put_everywhere(simulation, eu, CARTS, "k")
        busy = find_neighbours(simulation, keys)
        async with (
            writing(eu.table("session"), cycle(busy), 70),
            writing(us.table("session"), cycle(busy[::-1]), 70),
        ):
            await simulation.passing(3 * ROUND_MS)
            await eu.table("cart").delete("k")
            nodes = [get_kernel(simulation, each) for each in simulation.list_owners(CARTS, b"k")]
            await simulation.until(lambda: all(n.status()["tombstones_waiting"] for n in nodes))
            found_ms = simulation.world.now
            await simulation.until(lambda: not simulation.list_holders(CARTS, b"k"))
            print(f"{(simulation.world.now - found_ms) / round_ms:.1f} rounds")
            assert simulation.world.now - found_ms <= 5 * round_ms

    round_ms = 3000  # longer than a pass, as in production
    timing = replace(shape.timing, exchange_interval_ms=round_ms)
    RegionSimulation(0, shape._replace(timing=timing)).run(scenario)


def delete_during_an_outage(shape) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await put_everywhere(simulation, eu, CARTS, "k")
        await put_everywhere(simulation, eu, CARDS, "k")
        await simulation.passing(2 * ROUND_MS)
        heal = simulation.regions.isolate("us")
        await eu.table("cart").delete("k")
        await eu.table("cards").delete("k")
        await simulation.passing(1000)
        await restart_region(simulation, "eu")
        await simulation.until(lambda: not simulation.list_holders(CARDS, b"k"))
        await simulation.passing(3 * ROUND_MS)
        assert len(simulation.list_holders(CARTS, b"k")) == 6, "collected too early"
        heal()
        await simulation.until(lambda: not simulation.list_holders(CARTS, b"k"))
        await simulation.passing(4 * ROUND_MS)
        assert not simulation.list_holders(CARTS, b"k")
        assert not (await us.table("cart").get("k")).found

    RegionSimulation(0, shape).run(scenario)


def test_a_delete_outlasts_an_outage_and_a_table_of_one_region_is_still_collected() -> None:
    delete_during_an_outage(WITH_FALLBACKS)


@pytest.mark.long
def test_tombstones_that_wait_for_a_region_do_not_delay_others() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        simulation.regions.isolate("us")
        for key in map(str, range(20)):
            await eu.table("cart").put(key, "tea")
            await eu.table("cart").delete(key)
        await simulation.passing(3 * ROUND_MS)
        assert get_kernel(simulation, "eu1").status()["tombstones_waiting"]
        await put_everywhere(simulation, eu, CARDS, "k")
        await eu.table("cards").delete("k")
        await simulation.until(lambda: not simulation.list_holders(CARDS, b"k"))

    RegionSimulation(0, SHAPE).run(scenario)


@pytest.mark.long
def test_the_outage_test_fails_if_gc_ignores_the_absent_region(monkeypatch) -> None:
    def list_local(in_sync: SyncStatus, name) -> list[str]:
        return [peer for peer in list_all(in_sync, name) if peer.startswith("eu")]

    list_all = SyncStatus.co_owners_of
    monkeypatch.setattr(SyncStatus, "co_owners_of", list_local)
    monkeypatch.setattr(SyncStatus, "has_matched_all", lambda *_: True)
    with pytest.raises(AssertionError, match="collected too early"):
        delete_during_an_outage(SHAPE)


def write_during_a_pass() -> None:
    """A write that the peer takes after a pass began must not count as seen."""

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await put_everywhere(simulation, eu, CARTS, "k")
        keys = find_neighbours(simulation, 300)
        async with writing(eu.table("session"), keys, 40) as written:
            await eu.table("cart").delete("k")
            await simulation.until(lambda: not simulation.list_holders(CARTS, b"k"))
        await simulation.passing(5 * ROUND_MS)
        lacking = [k for k in written if len(simulation.list_holders(SESSIONS, k.encode())) < 6]
        assert not lacking

    RegionSimulation(0, SHAPE).run(scenario)


@pytest.mark.long
def test_gc_under_load_drops_no_write_in_flight() -> None:
    write_during_a_pass()


@pytest.mark.long
def test_writes_are_lost_if_a_pass_adopts_the_vector_from_its_end(monkeypatch) -> None:
    complete = Puller._complete

    def adopt_latest(puller: Puller, names) -> None:
        names = list(names)
        for name in puller.vectors.keys() & names:
            puller.vectors[name] = vectors[puller.peer].taken(name) | {
                actors[puller.peer].actor: actors[puller.peer].issued(name[0])
            }
        complete(puller, names)

    def remember(self, host, *arguments) -> None:
        vectors[host.state.writer.node] = host.state.stable_vectors
        actors[host.state.writer.node] = host.state.writer
        create(self, host, *arguments)

    vectors: dict[str, StableVectors] = {}
    actors, create = {}, Puller.__init__
    monkeypatch.setattr(Puller, "__init__", remember)
    monkeypatch.setattr(Puller, "_complete", adopt_latest)
    with pytest.raises(AssertionError, match="beside"):
        write_during_a_pass()


@pytest.mark.long
def test_gc_of_a_moved_table_waits_for_the_region_that_it_left() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await put_everywhere(simulation, eu, CARTS, "k")
        await eu.alter_table("cart", regions={"eu": 3}, timeout_ms=30_000)
        await simulation.until(lambda: not simulation.cluster.topology.schema.before)
        heal = simulation.regions.isolate("us")
        await eu.table("cart").delete("k")
        await simulation.passing(10 * ROUND_MS)
        assert simulation.list_holders(CARTS, b"k") >= {"eu1", "eu2", "eu3"}
        heal()
        await simulation.until(lambda: not simulation.list_holders(CARTS, b"k"))

    RegionSimulation(0, SHAPE).run(scenario)


@pytest.mark.long
def test_a_touch_in_an_isolated_region_saves_the_item_and_reaping_works_under_load() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        us = await simulation.connect_in("us")
        await put_everywhere(simulation, eu, CARTS, "touched", ttl="5s")
        await put_everywhere(simulation, eu, CARTS, "k", ttl="5s")
        heal = simulation.regions.isolate("us")
        assert await us.table("cart").touch("touched", ttl="1h", w=1)
        await simulation.passing(1000)
        await restart_region(simulation, "us")
        await simulation.passing(10 * ROUND_MS)
        async with writing(eu.table("session"), cycle(find_neighbours(simulation, 1)), 100):
            heal()
            await simulation.until(lambda: not simulation.list_holders(CARTS, b"k"))
        assert (await eu.table("cart").get("touched")).found

    RegionSimulation(0, SHAPE).run(scenario)


@pytest.mark.long
def test_a_move_finishes_under_a_hot_key() -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        keys = [f"key {number}" for number in range(20)]
        await put_all(eu.table("session"), keys, "tea")
        async with writing(eu.table("session"), cycle(["hot"]), 2000):
            began_ms = simulation.world.now
            await eu.alter_table("session", regions=dict(BOTH), timeout_ms=30_000)
            await simulation.until(lambda: not simulation.cluster.topology.schema.before)
        assert simulation.world.now - began_ms < 8 * ROUND_MS
        assert all(len(simulation.list_holders(SESSIONS, key.encode())) == 6 for key in keys)

    RegionSimulation(0, build_shape(replace(SESSION, regions=BOTH[:1]))).run(scenario)


@pytest.mark.long
def test_history_gaps_close_only_once_every_region_has_the_record() -> None:
    def count_gaps(simulation: RegionSimulation) -> int:
        item = simulation.cluster.item(SESSIONS.id, b"k")
        return len(decode_record(get_kernel(simulation, "eu1").state.store.get(item)).history.gaps)

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        await put_everywhere(simulation, eu, SESSIONS, "k")
        heal = simulation.regions.isolate("us")
        for _ in range(3):
            await restart_region(simulation, "eu")
            await eu.table("session").put("k", "milk")
        await simulation.passing(3 * ROUND_MS)
        assert count_gaps(simulation)
        heal()
        await simulation.passing(3 * ROUND_MS)
        await eu.table("session").put("k", "milk")
        await simulation.until(lambda: not count_gaps(simulation))

    shape = SHAPE._replace(
        nodes=2, tables=(replace(SESSION, r=1, w=1, regions=(("eu", 1), ("us", 1))),)
    )
    RegionSimulation(0, shape).run(scenario)


@pytest.mark.parametrize("is_detected", [True, False], ids=["detected", "undetected"])
def test_another_region_deletes_what_a_sole_local_owner_reverts_to(is_detected: bool) -> None:
    table = replace(CART, n=1, r=1, w=1, regions=(("eu", 1), ("us", 1)))

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        simulation.cluster.compares_marks = is_detected
        await put_everywhere(simulation, eu, table, "k")
        machine = simulation.cluster.machines[max(simulation.list_owners(table, b"k"))]
        image = machine.disk.image()
        await eu.table("cart").delete("k")
        await simulation.until(lambda: not simulation.list_holders(table, b"k"))
        machine.lose_disk(image)
        machine.start()
        item = simulation.cluster.item(table.id, b"k")
        assert machine.disk.durable[item]
        await simulation.until(lambda: not machine.disk.durable[item])
        assert not simulation.list_holders(table, b"k")
        assert machine.disk.is_rolled_back != is_detected

    RegionSimulation(0, build_shape(table, partitions=8)).run(scenario)


@pytest.mark.parametrize("reverted", [["us1"], ["us1", "us2"]], ids=["a node", "a region"])
def test_a_revert_in_one_region_revives_nothing_in_any(reverted: list[str]) -> None:
    cart = replace(CART, n=2, r=1, regions=(("eu", 2), ("us", 2)))
    stock = replace(STOCK, regions=(("eu", 2), ("us", 1)))

    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        machines, item = simulation.cluster.machines, simulation.cluster.item

        def count_copies(key: bytes) -> int:
            rows = item(cart.id, key), register_key(item(stock.id, key))
            return sum(bool(each.disk.durable.get(r)) for each in machines.values() for r in rows)

        tables = eu.table("cart"), eu.strong("stock")
        for table in tables:
            await table.put("gone", 1)
            await table.put("kept", 1)
        await simulation.until(lambda: count_copies(b"gone") == count_copies(b"kept") == 7)
        images = {node: machines[node].disk.image() for node in reverted}
        for table in tables:
            await table.delete("gone")
        await simulation.until(lambda: not count_copies(b"gone"))
        for node, image in images.items():
            machines[node].lose_disk(image)
            machines[node].start()
        assert count_copies(b"gone")
        await simulation.until(lambda: not count_copies(b"gone"))
        await simulation.until(simulation.cluster.is_quiet)
        await simulation.until(lambda: count_copies(b"kept") == 7)
        assert not count_copies(b"gone")

    RegionSimulation(0, build_shape(cart, stock, nodes=4, partitions=8)).run(scenario)


def test_a_backup_warns_if_it_must_read_reverted_nodes(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(simulation: RegionSimulation, eu: Database) -> None:
        machines = [simulation.cluster.machines[node] for node in ("eu1", "us1")]
        await eu.table("cart").put("gone", 1)
        images = [machine.disk.image() for machine in machines]
        await eu.table("cart").delete("gone")
        await simulation.passing(4000)
        monkeypatch.setattr(Rebuild, "_pick_source", lambda *_: None)
        for machine, image in zip(machines, images, strict=True):
            machine.lose_disk(image)
            machine.start()
        await simulation.passing(5000)
        async with read_snapshot(eu) as (manifest, _):
            assert "rebuilding" in manifest.lacking["eu1"]

    cart = replace(CART, regions=(("eu", 3), ("us", 3)))
    RegionSimulation(0, build_shape(cart, nodes=6, partitions=8)).run(scenario)
    assert MAY_HAVE_DELETED in caplog.text
