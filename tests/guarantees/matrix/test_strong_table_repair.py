"""Anti-entropy of strong tables with vanished or corrupt registers, and with partial partitions."""

import asyncio

import pytest
from drivers.table_kinds import Strong
from simulated_table import SimulatedTable, run_on_table

from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey
from dynamo.toolkit.health.stopping import assess_stop
from dynamo_client.cli.cluster_report import fetch_cluster

pytestmark = pytest.mark.slow

KEYS = [f"k{number:02}" for number in range(16)]


async def write_all(table: SimulatedTable, keys: list[str]) -> None:
    await asyncio.gather(*(table.client.put(key, key) for key in keys))


async def checkpoint(table: SimulatedTable, node: str, value: str) -> ItemKey:
    """Restart a node cleanly, so that only its table has the value; return the register's key."""
    machine = table.machines[node]
    await table.expect(lambda: value in table.list_values(node), True)
    machine.stop()
    await table.expect(lambda: machine.process, None)
    machine.start()
    await table.simulation.passing(500)
    (item,) = [item for item, values in table.read_disk(node).items() if values == [value]]
    return register_key(item)


async def corrupt(table: SimulatedTable, node: str, value: str) -> None:
    key, disk = await checkpoint(table, node, value), table.machines[node].disk
    stored = disk.table.values[key]
    disk.table.values[key] = bytes([stored[0] ^ 1]) + stored[1:]
    disk.lose_record(key)


def test_a_register_that_vanishes_behind_its_saved_hash_is_copied_again() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await write_all(table, KEYS)
        key, disk = await checkpoint(table, "n3", KEYS[0]), table.machines["n3"].disk
        disk.table.write([(key, None)], {})
        disk.lose_record(key)
        await table.expect_everywhere(KEYS)

    run_on_table(Strong, scenario)


def test_one_intact_copy_heals_a_corrupt_owner_and_one_that_missed_the_write() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.kill("n3")
        await write_all(table, KEYS)
        await corrupt(table, "n1", KEYS[0])
        table.machines["n3"].start()
        await table.expect_everywhere(KEYS)

    run_on_table(Strong, scenario)


def test_a_register_beyond_repair_does_not_stop_the_repair_of_its_partition() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.kill("n3")
        await write_all(table, KEYS)
        for node in "n1", "n2":
            await corrupt(table, node, KEYS[0])
        table.machines["n3"].start()
        await table.expect_everywhere(KEYS[1:])

    run_on_table(Strong, scenario, partitions=1)


def test_writes_succeed_and_converge_while_two_owners_cannot_reach_each_other() -> None:
    async def scenario(table: SimulatedTable) -> None:
        with table.partitioned(["n1"], ["n2"]):
            await write_all(table, KEYS)
            await table.expect_everywhere(KEYS)

    run_on_table(Strong, scenario)


def test_a_node_cannot_stop_while_the_others_are_cut_off_from_each_other() -> None:
    async def scenario(table: SimulatedTable) -> None:
        await table.simulation.passing(3000)
        assert not assess_stop(await fetch_cluster(table.client.db), "n3").blockers
        with table.partitioned(["n1"], ["n2"]):
            await table.simulation.passing(5000)
            blockers = assess_stop(await fetch_cluster(table.client.db), "n3").blockers
            assert "n1 cannot reach n2" in blockers

    run_on_table(Strong, scenario)
