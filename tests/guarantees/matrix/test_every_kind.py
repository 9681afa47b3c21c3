"""Each guarantee on each table kind that has it, checked on the disks of simulated nodes."""

import asyncio
from dataclasses import replace
from itertools import product
from math import inf

import pytest
from drivers.table_kinds import (
    EVENTUAL_KINDS,
    KINDS,
    REGISTER_KINDS,
    DynamoDB,
    GatewayError,
    LastWriteWins,
    Strong,
    Transactional,
)
from guarantee_matrix import GUARANTEES, NOT_APPLICABLE, TESTED, cells
from simulated_table import SHAPE, SimulatedTable, collect_errors
from simulator.simulated_loop import CLIENT, ClientProcess

from dynamo.config import Limits, NodeLimits
from dynamo.membership.reconfiguration.epochs import EPOCH_STATE, EpochState
from dynamo.model.keys import partition_of_key
from dynamo.testing.checkers.linearizability import Call, is_linearizable
from dynamo.testing.faults.membership import MemberFaults
from dynamo_client import OutcomeUnknown, Overloaded, Unavailable, connect

KEYS = [f"key-{number:02}" for number in range(12)]
"""Unless a test says otherwise, an item's value is its key."""
W = 2
TOMBSTONE_AGE_MS = 3000
IN_FLIGHT_MAX = 4


def is_unknown(error: BaseException) -> bool:
    """Classify a failed write. Any other error than a failure to serve fails the test."""
    assert isinstance(error, Unavailable | GatewayError), repr(error)
    return (
        error.is_unknown if isinstance(error, GatewayError) else isinstance(error, OutcomeUnknown)
    )


@cells("P1")
async def test_an_acknowledged_write_is_on_w_disks(table: SimulatedTable) -> None:
    async def put_and_check(key: str) -> None:
        await table.client.put(key, key)
        assert len(table.list_holders(key)) >= W

    # With one fast disk, an acknowledgement after the first sync would come far too early.
    with table.slow_disks(60):
        table.machines["n1"].disk.slowness = 1.0
        await asyncio.gather(*map(put_and_check, KEYS))
        for node in ("n2", "n3"):
            table.machines[node].lose_power()
        table.machines["n1"].lose_disk()
    await table.start(*table.machines)
    assert all(table.list_holders(key) for key in KEYS)
    assert [await table.client.get(key) for key in KEYS] == [[key] for key in KEYS]


@cells("P2", EVENTUAL_KINDS, nodes=5, sloppy=True)
async def test_any_w_nodes_take_a_write(table: SimulatedTable) -> None:
    await table.simulation.passing(2 * SHAPE.timing.skew_ms_max)  # Since the nodes started.
    await table.kill("n1", "n2", "n3")
    for key in KEYS:
        await table.client.put(key, key)
        assert table.list_holders(key, hints=True) == ["n4", "n5"]
    assert any(len(table.list_holders(key)) < W for key in KEYS), "no fallback node was needed"
    await table.start("n1", "n2", "n3")
    await table.expect(lambda: {len(table.list_holders(key)) for key in KEYS}, {3})


@cells("P11", EVENTUAL_KINDS, nodes=5, sloppy=True)
async def test_one_owner_and_a_fallback_node_serve_a_read(table: SimulatedTable) -> None:
    await table.simulation.passing(SHAPE.timing.reconnect_delay_ms_max)  # Since the nodes started.
    for key in KEYS:
        await table.client.put(key, key)
    await table.expect(lambda: {len(table.list_holders(key)) for key in KEYS}, {3})
    await table.kill("n1", "n2")
    assert any({"n1", "n2"} < {*table.list_holders(key)} for key in KEYS), "no item lost two owners"
    for key in KEYS:
        assert await table.client.get(key) == [key]


async def change_items(table: SimulatedTable) -> list[str]:
    """Of KEYS[:6], replace two and delete two; add the other keys. Return the values."""
    for key in KEYS[:2]:
        await table.client.replace(key, f"new {key}")
    for key in KEYS[2:4]:
        await table.client.delete(key)
    for key in KEYS[6:]:
        await table.client.put(key, key)
    return [*(f"new {key}" for key in KEYS[:2]), *KEYS[4:]]


async def write_everywhere(table: SimulatedTable, keys: list[str]) -> None:
    for key in keys:
        await table.client.put(key, key)
    await table.expect_everywhere(keys)


@cells("P3")
async def test_a_restarted_node_gets_what_it_missed(table: SimulatedTable) -> None:
    await write_everywhere(table, KEYS[:6])
    await table.kill("n3")
    values = await change_items(table)
    table.machines["n3"].start()
    await table.expect_everywhere(values)


@cells("P3")
async def test_a_partitioned_node_gets_what_it_missed(table: SimulatedTable) -> None:
    await write_everywhere(table, KEYS[:6])
    with table.partitioned(["n3"], ["n1", "n2", CLIENT]):
        await table.simulation.passing(20)
        values = await change_items(table)
        assert table.list_values("n3") == KEYS[:6]
    await table.expect_everywhere(values)


@cells("P4", EVENTUAL_KINDS)
async def test_concurrent_writes_stay_and_a_retry_adds_none(table: SimulatedTable) -> None:
    await table.client.put("key", "superseded")
    await table.client.replace("key", "first")
    with table.slow_disks(60):
        retried = asyncio.create_task(table.client.put("key", "second"))
        await table.simulation.passing(10)  # The coordinator has it, and cannot have responded.
        for connection in table.cluster.network.of(CLIENT):
            connection.break_("reset", (0.0, 0.0))
        await retried
    values = ["second"] if isinstance(table.client, LastWriteWins) else ["first", "second"]
    await table.expect_everywhere(values)
    await table.client.replace("key", "merged")
    await table.expect_everywhere(["merged"])


@cells("P5")
async def test_a_read_is_current_beside_a_stale_replica(table: SimulatedTable) -> None:
    await write_everywhere(table, KEYS[:6])
    with table.partitioned(["n3"], ["n1", "n2"]):
        with table.partitioned(["n3"], [CLIENT]):
            await table.simulation.passing(20)
            values = await change_items(table)
        # A new client has cached nothing. It reaches the stale node, and one other more slowly.
        table.cluster.network.route("n2", CLIENT).delay_ms = 10
        with table.partitioned(["n1"], [CLIENT]):
            async with connect(*table.seeds[1:], timeout_ms=1000) as db:
                assert table.list_values("n3") == KEYS[:6]
                reader = type(table.client)(db)
                found = [value for key in KEYS for value in await reader.get(key)]
    assert found == values


@cells(
    "P6",
    limits=Limits(retry_window_ms=1000),
    timing=replace(SHAPE.timing, tombstone_age_ms=TOMBSTONE_AGE_MS),
)
async def test_a_node_that_missed_a_delete_revives_nothing(table: SimulatedTable) -> None:
    await write_everywhere(table, KEYS[:4])
    await table.kill("n3")
    for key in KEYS[1:4]:
        await table.client.delete(key)
    await table.simulation.passing(3 * TOMBSTONE_AGE_MS)
    assert table.list_values("n3") == KEYS[:4]
    table.machines["n3"].start()

    def count_entries() -> list[int]:
        assert table.list_values("n1") == table.list_values("n2") == KEYS[:1]
        return [len(table.read_disk(node)) for node in table.machines]

    await table.expect(count_entries, [1, 1, 1])  # The tombstones are gone too.
    await table.expect_everywhere(KEYS[:1])
    assert [await table.client.get(key) for key in KEYS[:4]] == [KEYS[:1], [], [], []]


@cells("P7", REGISTER_KINDS)
async def test_one_order_explains_all_reads_and_writes(table: SimulatedTable) -> None:
    world, calls = table.simulation.world, list[Call[str | None, str]]()
    await table.client.put("key", "first")

    async def work(name: str) -> None:
        async with connect(*table.seeds, timeout_ms=1000) as db:
            client, rng = type(table.client)(db), world.rng(name)
            for number in range(20):
                await table.simulation.passing(rng.uniform(0, 30))
                began_ms, value = world.now, rng.choice([None, f"{name} {number}"])
                try:
                    if value is None:
                        (result,) = await client.get("key")
                    else:
                        await client.put("key", result := value)
                    calls.append(Call(began_ms, world.now, value, result))
                except (Unavailable, GatewayError) as error:
                    if value is not None and is_unknown(error):
                        calls.append(Call(began_ms, inf, value, None))

    async def isolate_each_node() -> None:
        for node in table.machines:
            with table.partitioned([node], table.machines.keys() - {node}):
                await table.simulation.passing(150)
            await table.simulation.passing(100)

    def step(state: str, call: Call[str | None, str]) -> str | None:
        return call.request or (state if call.result == state else None)

    clients = [ClientProcess(f"c{number}") for number in (2, 3, 4)]
    workers = [asyncio.create_task(work(each.name), context=each.context) for each in clients]
    await asyncio.gather(isolate_each_node(), *workers)
    await table.start()
    assert sum(call.result is not None for call in calls) >= 40
    (last,) = await table.client.get("key")
    assert len(table.list_holders(last)) >= W
    calls.append(Call(world.now, world.now, None, last))
    assert is_linearizable(calls, "first", step)


@cells("P8", (*EVENTUAL_KINDS, Strong))
async def test_the_outcome_of_an_unknown_write_is_what_the_disks_hold(
    table: SimulatedTable,
) -> None:
    async def look_up(operation_id: str) -> str:
        async with connect(*table.seeds, timeout_ms=1000) as db:
            return await db.outcome(operation_id)

    for value, outcome in (("delivered", "applied"), ("delayed", "not applied")):
        is_delivered = outcome == "applied"
        with table.silenced(to_client=is_delivered):
            with pytest.raises(OutcomeUnknown) as caught:
                await table.client.put(value, value)
            lookup = look_up(caught.value.operation_id)
            assert await asyncio.create_task(lookup, context=ClientProcess("c2").context) == outcome
        await table.simulation.passing(500)  # The delayed request arrives.
        await table.wait_for_links()
        assert await look_up(caught.value.operation_id) == outcome
        await table.expect_everywhere(["delivered"])


@cells("P8", (Transactional, DynamoDB))
async def test_a_token_settles_an_unknown_transaction(table: SimulatedTable) -> None:
    """Responses are lost from a later moment each time, until the commit is among them."""
    client = table.client
    assert isinstance(client, Transactional)
    await write_everywhere(table, keys := KEYS[:2])
    appended, unknown, delay_ms = "", 0, -10
    for attempt in range(60):
        token, delay_ms = f"+{attempt}.", delay_ms + 10
        with table.slow_disks(24):
            write = asyncio.create_task(client.append(keys, token))
            await table.simulation.passing(delay_ms)
            if write.done():
                await write
                appended += token
                if unknown:
                    break
                delay_ms -= 25  # syncs vary, so a step can skip the commit
                continue
            with table.silenced(to_client=True):
                (error,) = await collect_errors([write])
        await table.wait_for_links()
        if error is not None and not is_unknown(error):
            assert not any(token in value for value in table.list_values("n1"))
        unknown += error is not None and is_unknown(error)
        await client.append(keys, token)
        appended += token
    assert unknown, "no commit lost its response"
    await table.expect_everywhere(key + appended for key in keys)


@cells(
    "P9",
    node_limits=NodeLimits(
        operations_in_flight_max=IN_FLIGHT_MAX, operations_per_client_max=IN_FLIGHT_MAX
    ),
)
async def test_a_node_admits_a_bounded_number_and_refuses_the_rest(table: SimulatedTable) -> None:
    keys, peak = [f"key-{number:02}" for number in range(40)], 0
    await table.client.put("warm", "warm")
    with table.slow_disks(3000):
        burst = asyncio.create_task(collect_errors(table.client.put(key, key) for key in keys))
        while not burst.done():
            await table.simulation.passing(10)
            kernels = (machine.process.kernel for machine in table.machines.values())
            peak = max(peak, *(each.status()["operations_in_flight"] for each in kernels))
    assert peak == IN_FLIGHT_MAX
    refused = {
        key
        for key, error in zip(keys, burst.result(), strict=True)
        if isinstance(error, Overloaded) or (isinstance(error, GatewayError) and error.is_throttled)
    }
    assert refused
    await table.simulation.passing(10_000)
    await table.client.put("later", "later")
    for node in table.machines:
        assert refused.isdisjoint(table.list_values(node))


@cells("P10", spares=2)
async def test_concurrent_joins_leave_one_ring_whose_owners_have_the_items(
    table: SimulatedTable,
) -> None:
    cluster, commands = table.cluster, MemberFaults(table.cluster)
    for key in KEYS[:6]:
        await table.client.put(key, key)
    for member, spare in (("n1", "n4"), ("n2", "n5")):
        joiner = commands.describe_joiner(spare)
        commands.send_command(table.machines[member].process, "join", *joiner)
    for key in KEYS[6:]:
        await table.client.put(key, key)
        assert await table.client.get(key) == [key]
    await table.expect(lambda: (len(cluster.topology.members), cluster.is_quiet()), (4, True))

    def read_topologies() -> set[bytes]:
        states = (machine.disk.durable[EPOCH_STATE] for machine in cluster.members())
        return {EpochState.decoded(state).topology.encoded() for state in states}

    await table.expect(read_topologies, {cluster.topology.encoded()})
    owners = {
        value: sorted(cluster.topology.ring.preference_list(partition_of_key(item), 3))
        for node in table.machines
        for item, values in table.read_disk(node).items()
        for value in values
    }
    assert sorted(owners) == KEYS
    await table.expect(lambda: {key: table.list_holders(key) for key in KEYS}, owners)


def test_each_cell_has_a_test_or_a_reason() -> None:
    assert set(product(GUARANTEES, KINDS)) - NOT_APPLICABLE.keys() == TESTED
