"""After most hosts are lost, `force` and `replace` end with all that the survivors had."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.config import TableConfig
from dynamo.membership.reconfiguration.losses import describe_losses, find_losses
from dynamo.membership.topology import initial_topology
from dynamo.model.schema import founding_schema
from dynamo.model.types import TableId
from dynamo.ring.hashing import partition_of, token_of
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, Unavailable

pytestmark = pytest.mark.slow

TABLES = (
    TableConfig("plain", TableId(1), 3, 2, 2, "lww"),
    TableConfig("ledger", TableId(2), 3, 2, 2, "strong"),
    TableConfig("single", TableId(3), 1, 1, 1, "strong"),
)
SHAPE = ScenarioConfig(nodes=3, spares=3, tracks=0, partitions=16, tables=TABLES, limit_ms=30_000)
KEYS = [f"k{number}" for number in range(24)]


def open_table(db: Database, table: TableConfig) -> Any:
    return db.strong(table.name) if table.is_strong else db.table(table.name)


async def fill(world: Simulation, db: Database, lost: list[str]) -> dict[str, list[bool]]:
    """Write KEYS, and return whether each has a copy outside `lost`."""
    surviving, ring = {}, db.ring()
    for table in TABLES:
        await open_table(db, table).batch_put([(key, 1) for key in KEYS])
        places = [partition_of(token_of(table.id, key.encode()), ring.partitions) for key in KEYS]
        surviving[table.name] = [
            not set(ring.preference_list(at, table.n)) <= set(lost) for at in places
        ]
    await world.passing(100)
    return surviving


async def command(world: Simulation, db: Database, action: str, *fields: Any) -> None:
    if action in ("join", "replace"):
        node = world.cluster.config.node(fields[-1])
        fields = (*fields, "", "", 1.0, node.address, node.port)
    response = await db.change_members(action, *fields)
    assert response.verdict == "won", response


async def lose(world: Simulation, lost: list[str]) -> None:
    for name in lost:
        world.cluster.machines[name].kill()
    await world.passing(100)


async def check(world: Simulation, db: Database, surviving: dict[str, list[bool]]) -> None:
    def is_settled(name: str) -> bool:
        core = getattr(world.cluster.accepting(name), "core", None)
        is_voter = core is not None and core.reconfiguration.is_voter
        return is_voter and not core.topology.is_joint and not core.kernel.missing()

    members = (db.target() or db.ring()).names
    await world.until(lambda: all(map(is_settled, members)))
    await world.passing(300)
    for table in TABLES:
        items = await open_table(db, table).batch_get(KEYS)
        assert [item.found for item in items] == surviving[table.name], table.name
        written = await open_table(db, table).batch_put([(key, 2) for key in KEYS])
        assert not any(isinstance(each, Exception) for each in written)


@pytest.mark.parametrize(("nodes", "pause_ms"), [(3, 0), (3, 1500), (5, 0), (5, 1500)])
def test_replacements_finish_without_the_lost_members(nodes: int, pause_ms: int) -> None:
    lost = [f"n{number}" for number in range(nodes // 2 + 1, nodes + 1)]

    async def scenario(world: Simulation, db: Database) -> None:
        surviving = await fill(world, db, lost)
        await lose(world, lost)
        await command(world, db, "force", *lost)
        for number, dead in enumerate(lost, nodes + 1):
            await command(world, db, "replace", dead, f"n{number}")
            await world.passing(pause_ms)
        await check(world, db, surviving)

    Simulation(1, SHAPE._replace(nodes=nodes)).run(scenario)


def test_a_join_that_was_under_way_still_copies_from_the_survivor() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        surviving = await fill(world, db, ["n2", "n3"])
        await lose(world, ["n4"])
        await command(world, db, "join", "n4")
        await world.passing(100)
        await lose(world, ["n2", "n3"])
        await command(world, db, "force", "n2", "n3")
        assert db.target() is not None
        world.cluster.machines["n4"].start()
        await command(world, db, "replace", "n2", "n5")
        await command(world, db, "replace", "n3", "n6")
        await check(world, db, surviving)

    Simulation(1, SHAPE).run(scenario)


def test_new_owners_do_not_wait_for_each_other_after_a_forced_end() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        surviving = await fill(world, db, ["n2", "n3"])
        await lose(world, ["n2", "n3", "n4", "n5"])
        await command(world, db, "force", "n2", "n3")
        await command(world, db, "replace", "n2", "n4")
        await command(world, db, "replace", "n3", "n5")
        await command(world, db, "force")
        assert db.target() is None
        for name in "n4", "n5":
            world.cluster.machines[name].start()
        await check(world, db, surviving)

    Simulation(1, SHAPE).run(scenario)


def describe_table_losses(ring, tables, lost):
    topology = initial_topology(ring)._replace(schema=founding_schema(tables))
    return describe_losses(topology, find_losses(topology, topology, lost, ()))


def test_the_losses_are_listed_by_table() -> None:
    ring = Simulation(1, SHAPE).cluster.ring
    emptied = 16 - len(ring.primaries_of("n1", 1))
    assert describe_table_losses(ring, TABLES, ["n2", "n3"]) == [
        "plain, ledger: 16 of 16 partitions may lose their latest writes",
        f"single: {emptied} of 16 partitions lose every item",
    ]
    assert describe_table_losses(ring, TABLES[:2], ["n2"]) == []
    stored = [replace(TABLES[1], name=name) for name in ("tx.orders", "tx-catalog", "tx-log")]
    (line,) = describe_table_losses(ring, stored, ["n2", "n3"])
    assert line.startswith("orders, the transactional tables' metadata: 16 of 16")


@pytest.mark.parametrize("name", ["plain", "ledger"])
def test_the_majority_is_lost_while_a_table_changes_its_n(name: str) -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        surviving = await fill(world, db, ["n2", "n3"])
        await lose(world, ["n3"])
        await db.alter_table(name, n=2)
        await lose(world, ["n2"])
        await command(world, db, "force", "n2", "n3")
        await command(world, db, "replace", "n2", "n4")
        await command(world, db, "replace", "n3", "n5")
        await check(world, db, surviving)

    Simulation(1, SHAPE).run(scenario)


def test_a_member_command_without_a_response_has_an_unknown_outcome() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        for node in simulation.cluster.machines:
            simulation.cluster.network.silence(node, CLIENT)
        with pytest.raises(Unavailable) as raised:
            await db.change_members("weight", "n1", 2.0, timeout_ms=300)
        assert simulation.cluster.topology.epoch > 1
        assert raised.value.outcome == "unknown"

    Simulation(1, SHAPE).run(scenario)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_member_command_is_repeated_unless_the_target_has_changed(is_cancelled: bool) -> None:
    """The change under way ends, or is cancelled, before the client has heard of it."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        cluster = simulation.cluster
        await db.change_members("weight", "n1", 2.0)
        for node in cluster.machines:
            cluster.network.route(node, CLIENT).wan_ms = 500
        if is_cancelled:
            cancel = asyncio.ensure_future(db.change_members("cancel"))
        await simulation.until(lambda: cluster.topology.target is None)
        assert db.target() is not None
        response = await db.change_members("weight", "n2", 2.0, timeout_ms=20_000)
        assert response.verdict == ("refused" if is_cancelled else "won")
        if is_cancelled:
            assert (await cancel).verdict == "won"

    Simulation(1, SHAPE).run(scenario)
