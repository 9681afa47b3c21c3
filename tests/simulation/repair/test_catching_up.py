"""Reads that a write can have bypassed avoid an owner that is catching up, on every path."""

import asyncio
from dataclasses import replace

import pytest
from samples.records import item
from simulator.simulated_loop import CLIENT, Simulation
from simulator.simulated_regions import RegionSimulation
from simulator.stale_reads import (
    CATALOG,
    KEYS,
    Fault,
    Read,
    Truth,
    build_simulation,
    cut_off,
    cut_one_link,
    isolate,
    list_behind,
    list_readers,
    pause,
    restart,
    restart_all,
    restart_two,
    wait_until_current,
)

from dynamo.config import TableConfig
from dynamo.coordination.writes.touch import TouchCoordinator
from dynamo.kernel.catch_up import CatchUpMonitor
from dynamo.model.keys import partition_of_key
from dynamo.ring.joint import Rings
from dynamo_client import Database, connect
from dynamo_client.transfer.expiries import read_live_values

pytestmark = pytest.mark.slow
LONG = pytest.mark.long
WRITE_ALL = replace(CATALOG, w=3)


def read_during(
    fault: Fault, table: TableConfig = CATALOG, nodes: int = 3, r: int | None = None
) -> Truth:
    async def scenario(simulation: Simulation, writer: Database) -> Truth:
        """A client that also wrote would avoid a node because its writes fail."""
        seed = simulation.cluster.config.nodes[0].seed
        async with connect(seed) as db, connect(seed, reads="server") as server:
            truth = Truth(simulation, writer.table("catalog").put)
            await truth.run(fault, list_readers(db, r=r) | list_readers(server, "server ", r), 100)
            return truth

    return build_simulation(table, nodes=nodes).run(scenario)


def list_stale_paths(truth: Truth) -> list[str]:
    assert min(map(len, truth.ages_ms.values())) > 10
    return [name for name in truth.ages_ms if truth.measure_share(name, 1000)]


@pytest.mark.parametrize(
    "fault",
    [restart_all, *(pytest.param(each, marks=LONG) for each in (isolate, pause, cut_one_link))],
)
def test_no_read_misses_a_write_that_is_a_second_old(fault: Fault) -> None:
    truth = read_during(fault)
    assert (list_stale_paths(truth), truth.failures) == ([], 0)


@LONG
@pytest.mark.parametrize(
    ("table", "nodes", "r"),
    [
        (CATALOG, 5, None),
        (replace(CATALOG, r=2), 3, 1),
        (replace(CATALOG, w=1), 3, None),
        (replace(WRITE_ALL, r=2), 5, 1),
        (replace(CATALOG, n=5, r=2), 5, None),
    ],
)
def test_other_quorums_and_cluster_sizes(table: TableConfig, nodes: int, r: int | None) -> None:
    truth = read_during(restart, table, nodes, r)
    assert (list_stale_paths(truth), truth.failures) == ([], 0)


@pytest.mark.parametrize(
    "fault", [restart, *(pytest.param(each, marks=LONG) for each in (isolate, pause, restart_two))]
)
def test_no_read_misses_a_write_that_went_to_a_fallback_node(fault: Fault) -> None:
    truth = read_during(fault, WRITE_ALL, 5)
    assert (list_stale_paths(truth), truth.failures) == ([], 0)


@LONG
def test_reads_are_stale_if_fallback_nodes_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Rings, "has_fallbacks", lambda *_: False)
    assert list_stale_paths(read_during(isolate, WRITE_ALL, 5))


async def miss_writes_on_two_owners(
    simulation: Simulation, writer: Database, ttl: str | None = None
) -> tuple[list[str], str]:
    """They return while the fallback nodes are down. Return the keys, and one of them as a seed."""
    cluster = simulation.cluster
    pair = cluster.ring.owners[0][:2]
    keys = [key for key in KEYS if partition_of_key(cluster.item(CATALOG.id, key.encode())) == 0]
    for node in pair:
        cluster.machines[node].kill()
    for node in (*pair, CLIENT):
        cluster.network.route(cluster.ring.owners[0][2], node).wan_ms = 5.0
    await simulation.passing(100)
    for key in keys:
        await writer.table("catalog").put(key, 7, ttl=ttl)
    for node in cluster.ring.owners[0][3:]:
        cluster.machines[node].kill()
    for node in pair:
        cluster.machines[node].start()
    await simulation.until(lambda: all(map(cluster.accepting, pair)))
    return keys, cluster.config.node(pair[0]).seed


@pytest.mark.parametrize("is_planted", [False, pytest.param(True, marks=LONG)])
def test_overlapping_quorums_include_a_current_owner(
    is_planted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, writer: Database) -> set[str]:
        stale = set()
        keys, seed = await miss_writes_on_two_owners(simulation, writer)

        async def check(name: str, read: Read) -> None:
            if set(await read(keys)) != {7}:
                stale.add(name)

        async with connect(seed) as db, connect(seed, reads="server") as server:
            readers = list_readers(db) | list_readers(server, "server ")
            del readers["scan"], readers["server scan"]  # other partitions have lost their quorum
            for _ in range(5):
                await asyncio.gather(*(check(*each) for each in readers.items()))
        return stale

    if is_planted:
        monkeypatch.setattr(Rings, "has_fallbacks", lambda *_: False)
    assert bool(build_simulation(replace(CATALOG, r=2), nodes=5).run(scenario)) == is_planted


@pytest.mark.parametrize("is_planted", [False, pytest.param(True, marks=LONG)])
def test_get_and_touch_includes_a_current_owner(
    is_planted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, writer: Database) -> bool:
        keys, seed = await miss_writes_on_two_owners(simulation, writer, "1h")
        await simulation.passing(30)  # they confirm their restarts, and so can coordinate
        async with connect(seed) as db:
            touches = [db.table("catalog").get_and_touch(key, ttl="2h") for key in keys]
            return all(await asyncio.gather(*touches))

    if is_planted:
        monkeypatch.setattr(TouchCoordinator, "_check_freshness", lambda *_: [])
    assert build_simulation(CATALOG, nodes=5).run(scenario) != is_planted


def test_get_and_touch_does_not_need_a_current_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster, table = simulation.cluster, db.table("catalog")
        owners = cluster.ring.owners[partition_of_key(cluster.item(CATALOG.id, b"k"))]
        await table.put("k", 7, ttl="1h")
        await simulation.passing(100)
        cluster.machines[owners[2]].pause()
        assert (await table.get_and_touch("k", ttl="2h")).value == 7
        cluster.machines[owners[2]].resume()

    monkeypatch.setattr(CatchUpMonitor, "find_tables", lambda *_: frozenset([CATALOG.id]))
    build_simulation(CATALOG, nodes=5).run(scenario)


def test_r_owners_suffice_if_none_is_current(monkeypatch: pytest.MonkeyPatch) -> None:
    """The owners are cut off from each other, so no coordinator could answer."""

    async def scenario(simulation: Simulation, _: Database) -> None:
        cluster = simulation.cluster
        one, two, three = cluster.ring.owners[partition_of_key(cluster.item(CATALOG.id, b"k"))][:3]
        async with connect(cluster.config.nodes[0].seed) as db:
            read = list_readers(db)["get"]
            await db.table("catalog").batch_put([("k", 7)], w=3)
            assert await read(["k"]) == [7]
            async with cut_off(simulation, one, two, three), cut_off(simulation, two, three):
                assert await read(["k"]) == [7]
                exported = await read_live_values(db, CATALOG, cluster.item(CATALOG.id, b"k"))
                assert len(exported.expiries_ms) == 1
                async with cut_off(simulation, CLIENT, three):
                    assert [await read(["k"]) for _ in range(3)] == 3 * [[7]]

    monkeypatch.setattr(CatchUpMonitor, "find_tables", lambda *_: frozenset([CATALOG.id]))
    build_simulation(replace(CATALOG, r=2), nodes=5).run(scenario)


@LONG
@pytest.mark.parametrize("writes_in", ["eu", "us"])
def test_a_restart_in_one_of_two_regions(writes_in: str) -> None:
    async def restart_each(simulation: RegionSimulation) -> None:
        for machine in simulation.regions.list_machines("eu"):
            await restart(simulation, machine.name)
            await simulation.passing(500)

    async def scenario(simulation: RegionSimulation, _: Database) -> Truth:
        db, writer = await simulation.connect_in("eu"), await simulation.connect_in(writes_in)
        truth = Truth(simulation, writer.table("catalog").put)
        await truth.run(restart_each, list_readers(db), 100)
        return truth

    table = replace(CATALOG, regions=(("eu", 3), ("us", 3)))
    truth = build_simulation(table, nodes=6).run(scenario)
    assert (list_stale_paths(truth), truth.failures) == ([], 0)


async def replace_disk(simulation: Simulation) -> None:
    await simulation.passing(1500)
    machine = simulation.cluster.machines["n3"]
    machine.die()
    await simulation.passing(2000)
    machine.is_dead = False
    machine.start()
    await simulation.until(machine.is_serving)


async def restart_while_another_leaves(simulation: Simulation) -> None:
    cluster = simulation.cluster
    async with connect(cluster.config.nodes[0].seed) as db:
        restarting = asyncio.create_task(restart(simulation))
        await simulation.passing(1500)
        assert (await db.change_members("leave", "n4")).verdict == "won"
        await restarting
    assert "n4" in cluster.topology.members
    await simulation.until(lambda: "n4" not in cluster.topology.members)


@LONG
@pytest.mark.parametrize("fault", [replace_disk, restart_while_another_leaves])
def test_an_owner_that_is_receiving_partitions(fault: Fault) -> None:
    truth = read_during(fault, nodes=4)
    assert (list_stale_paths(truth), truth.failures) == ([], 0)


@LONG
def test_every_path_is_stale_if_nodes_claim_to_be_current(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CatchUpMonitor, "find_tables", lambda *_: frozenset())
    monkeypatch.setattr("dynamo_client._cluster.catching_up.REDIAL_MS", 0)  # new links are trusted
    truth = read_during(restart_all)
    assert list_stale_paths(truth) == list(truth.ages_ms)


def test_a_restart_leaves_a_current_owner_and_an_epoch_causes_no_doubt() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await wait_until_current(simulation)
        restarting = asyncio.create_task(restart(simulation))
        while (behind := list_behind(simulation)) or not restarting.done():
            assert len(behind) < 3
            await simulation.passing(25)
        await db.alter_table("catalog", r=2)
        assert list_behind(simulation) == []

    build_simulation(CATALOG).run(scenario)


@pytest.mark.parametrize("path", ["get", "gather", "batch", "query"])
def test_the_node_answers_when_no_other_can(path: str) -> None:
    async def scenario(simulation: Simulation, _: Database) -> None:
        async with connect(simulation.cluster.config.nodes[0].seed) as db:
            read = list_readers(db)[path]
            await db.table("catalog").batch_put([(key, 7) for key in KEYS[:4]], w=3)
            await wait_until_current(simulation)
            async with cut_off(simulation, "n3", "n1", "n2"):
                await simulation.until(lambda: list_behind(simulation) == ["n3"])
                await read(KEYS[:4])
                async with cut_off(simulation, CLIENT, "n1", "n2"):
                    assert set(await read(KEYS[:4])) == {7}

    build_simulation(CATALOG).run(scenario)


@pytest.mark.parametrize("earlier_reads", [1, 20])
def test_a_strong_read_of_one_replica_avoids_the_node(earlier_reads: int) -> None:
    """This is the path of DynamoDB's eventually consistent reads.

    The first asks a majority. The second subscribes to notices, so it is sent before any arrives.
    """

    async def scenario(simulation: Simulation, db: Database) -> None:
        table, network = db.strong("catalog"), simulation.cluster.network
        # As the coordinator, n3 would accept the second write and have no stale vote to offer.
        ring = simulation.cluster.topology.ring
        key = next(
            each
            for each in KEYS
            if ring.owners[partition_of_key(item(ring.partitions, each.encode()))][0] != "n3"
        )
        await table.put(key, 1)
        await wait_until_current(simulation)
        for node in "n1", "n2":  # n3 is the nearest
            network.route(node, CLIENT).wan_ms = 1.0

        async def read() -> int:
            deadline_ms = db._operations.deadline_ms(1000)
            (found,) = await db._operations.read_registers(
                CATALOG.id, [(key, b"")], deadline_ms, True
            )
            return 2 if found is None else found[1]  # None sends the caller to a coordinator

        for _ in range(20):  # so that the client knows the nearest node
            await table.get(key)
        assert {await read() for _ in range(earlier_reads)} == {1}
        async with cut_off(simulation, "n3", "n1", "n2"):
            await simulation.until(lambda: list_behind(simulation) == ["n3"])
            await table.put(key, 2)
            assert {await read() for _ in range(20)} == {2}

    build_simulation(replace(CATALOG, conflict_rule="strong")).run(scenario)
