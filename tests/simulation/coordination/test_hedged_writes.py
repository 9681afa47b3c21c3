"""A slow put goes to a second owner, within a budget, and still takes effect once."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.config import TableConfig
from dynamo.model.types import NodeId, TableId
from dynamo.records.codec import decode_record
from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo_client import MSGPACK, Database, Write
from dynamo_client._cluster import calls
from dynamo_client._requests.coordinated import CoordinatedCall

pytestmark = pytest.mark.slow

DOCUMENT = TableConfig("document", TableId(5), 3, 2, 2, "crdt")
LEDGER = TableConfig("ledger", TableId(6), conflict_rule="strong")
CONFIG = ScenarioConfig(nodes=5, spares=0, tables=(*TABLES, DOCUMENT, LEDGER))
SHORT_MEMORY = CONFIG._replace(limits=replace(CONFIG.limits, operations_max=1))
"""Even after a retry, an item forgets an unmarked id within 30 writes."""


def list_owners(db: Database, table: str, key: bytes = b"k") -> list[NodeId]:
    router, config = db._router, db.view().by_name[table]
    partition = db._operations.place(config.id, key, b"").partition
    return [peer.node for peer in router.owners(partition, config.n)]


def count_hedges(db: Database) -> int:
    return db._router.calls.hedging.hedges


@pytest.mark.parametrize("name", ["cart", "visit"])
def test_a_frozen_coordinator_costs_one_hedge_delay(name: str) -> None:
    """More puts follow than the budget could hedge, so they have to avoid the node."""

    async def scenario(simulation: Simulation, db: Database) -> None:
        table = db.table(name)
        await simulation.passing(50)
        frozen = simulation.cluster.machines[list_owners(db, name)[0]]
        frozen.pause()

        async def write(sort_key: str) -> float:
            context, slowest_ms = None, 0.0
            for number in range(6):
                started_ms = simulation.world.now
                context = await table.put("k", number, context, sort_key=sort_key, ttl="1h")
                slowest_ms = max(slowest_ms, simulation.world.now - started_ms)
            return slowest_ms

        sort_keys = [str(number) for number in range(12)]
        assert 25 < max(await asyncio.gather(*map(write, sort_keys))) <= 60
        assert count_hedges(db) == len(sort_keys)
        await table.delete("k", sort_key="0")
        frozen.resume()
        await simulation.healed()
        found = [(await table.get("k", sort_key=each, r=3)).values for each in sort_keys]
        assert found == [[]] + [[5]] * 11

    Simulation(0, CONFIG).run(scenario)


def test_the_hedge_is_early_enough_when_puts_take_several_milliseconds() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, owners = db.table("visit"), list_owners(db, "visit")
        await simulation.passing(50)
        for owner in owners:
            simulation.cluster.network.route(CLIENT, owner).wan_ms = 6.5
        for number in range(40):
            await table.put("k", number)
        assert 6.5 < db._router.calls.median_ms < 11
        simulation.cluster.machines[owners[0]].pause()
        started_ms = simulation.world.now
        await table.put("k", 40)
        assert simulation.world.now - started_ms <= 60

    Simulation(0, CONFIG).run(scenario)


@asynccontextmanager
async def hedge_on_isolated_owner(
    simulation: Simulation, db: Database, table: str, write: Callable[[], Awaitable[Any]]
) -> AsyncIterator[Any]:
    """The second owner applies the hedge while cut off, and the first one acknowledges."""
    network = simulation.cluster.network
    await simulation.passing(50)
    first, second, _ = list_owners(db, table)
    routes = [(second, node) for node in simulation.cluster.machines if node != second]
    routes += [(node, second) for _, node in routes]
    network.silence(CLIENT, first)
    put = asyncio.ensure_future(write())
    await simulation.passing(24)  # the second owner has passed its probe
    for route in routes:
        network.silence(*route)
    await simulation.passing(11)
    assert count_hedges(db) == 1
    network.unsilence(CLIENT, first)
    routes.append((CLIENT, second))  # or a read would see the hedge
    network.silence(CLIENT, second)
    yield await put
    await simulation.passing(1000)  # the links time out, and lose what they have buffered
    for route in routes:
        network.unsilence(*route)
    await simulation.healed()


async def overwrite_before_the_hedge_returns(simulation: Simulation, db: Database) -> set[int]:
    """Return the values on all replicas, because a quorum read would hide a sibling on some."""
    put = partial(db.table("cart").put, "k")
    async with hedge_on_isolated_owner(simulation, db, "cart", partial(put, 0)) as context:
        for number in range(1, 30):
            context = await put(number, context)
    key, machines = simulation.cluster.item(TABLES[0].id, b"k"), simulation.cluster.machines
    stored = [machines[at].process.kernel.state.store.get(key) for at in list_owners(db, "cart")]
    return {MSGPACK.decode(at.payload) for data in stored for at in decode_record(data).values}


def test_a_late_hedge_does_not_revive_an_overwritten_value() -> None:
    assert Simulation(0, SHORT_MEMORY).run(overwrite_before_the_hedge_returns) == {29}


def test_it_would_without_the_mark(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(CoordinatedCall, "_mark_first_attempt", lambda *_: None)
    assert Simulation(0, SHORT_MEMORY).run(overwrite_before_the_hedge_returns) == {0, 29}


@pytest.mark.parametrize("is_marked", [True, False])
def test_a_late_hedge_revives_a_removed_element_only_without_the_mark(
    is_marked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        elements = db.table("document").set("k")
        async with hedge_on_isolated_owner(simulation, db, "document", lambda: elements.add(0)):
            await elements.remove(0)
            for _ in range(30):
                await elements.add(1)
        await simulation.passing(3000)  # anti-entropy
        assert set(await elements.get()) == ({1} if is_marked else {0, 1})

    if not is_marked:
        monkeypatch.setattr(CoordinatedCall, "_mark_first_attempt", lambda *_: None)
    Simulation(0, SHORT_MEMORY).run(scenario)


def test_hedges_leave_no_ids_in_an_lww_item() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, machines = db.table("visit"), simulation.cluster.machines
        owners = [machines[name] for name in list_owners(db, "visit")]
        await simulation.passing(50)
        owners[0].pause()
        await asyncio.gather(*[table.put("k", number) for number in range(6)])
        assert count_hedges(db) == 6
        for number in range(6, 20):
            await table.put("k", number)
        owners[0].resume()
        await simulation.passing(200)
        key = simulation.cluster.item(db.view().by_name["visit"].id, b"k")
        for owner in owners:
            record = decode_record(owner.process.kernel.state.store.get(key))
            assert {MSGPACK.decode(each.payload) for each in record.values} == {19}
            assert len(record.operations) + len(record.retried) <= 8

    Simulation(0, SHORT_MEMORY).run(scenario)


def test_a_stall_of_all_nodes_repeats_nothing() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, network = db.table("visit"), simulation.cluster.network
        for node in simulation.cluster.machines:
            network.silence(CLIENT, node)
        stalled = asyncio.gather(*[table.put(b"%d" % number, 1) for number in range(40)])
        await simulation.passing(80)
        for node in simulation.cluster.machines:
            network.unsilence(CLIENT, node)
        await stalled
        assert count_hedges(db) == 0

    Simulation(0, CONFIG).run(scenario)


def test_a_brief_stall_repeats_only_the_budget_and_a_probe(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, first = db.table("visit"), simulation.cluster.machines[list_owners(db, "visit")[0]]
        first.pause()
        stalled = asyncio.gather(*[table.put("k", 1, sort_key=str(at)) for at in range(20)])
        await simulation.passing(50)
        first.resume()
        await stalled
        assert count_hedges(db) == 5 + 1, "the budget, and the one probe that an empty one allows"

    monkeypatch.setattr(calls, "RETRY_BURST", 5.0)
    Simulation(0, CONFIG).run(scenario)


def test_a_put_stays_at_a_healthy_coordinator_that_waits_for_a_replica() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        first, _, third = list_owners(db, "cart")
        simulation.cluster.network.route(first, third).wan_ms = 100.0
        await db.table("cart").put("k", 1, w=3)
        assert count_hedges(db) == 0

    Simulation(0, CONFIG).run(scenario)


def test_writes_whose_late_copy_could_do_harm_are_not_hedged() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        cart, document = db.table("cart"), db.table("document")
        peers = db._router.links.peers
        await db.strong("ledger").put("k", 1, ttl="1h")
        requests: list[tuple[str, Callable[[], Awaitable[object]], int]] = [
            ("document", lambda: document.counter("k").add(1), 0),
            ("ledger", lambda: db.strong("ledger").touch("k", ttl="2h"), 0),
            ("cart", lambda: cart.put("k", 1, ttl="1s", timeout_ms=2000), 0),
            ("cart", lambda: cart.batch_put([Write("k", 1, ttl="1s")], timeout_ms=2000), 0),
            ("cart", lambda: cart.put("k", 1), 1),
            ("cart", lambda: cart.batch_put([Write("k", 1)]), 2),
        ]
        for name, request, hedges in requests:
            await simulation.passing(200)  # the slow node answers
            await simulation.until(lambda: not any(at.is_ejected for at in peers.values()))
            route = simulation.cluster.network.route(CLIENT, list_owners(db, name)[0])
            route.wan_ms = 60.0
            await request()
            route.wan_ms = 0.0
            assert count_hedges(db) == hedges, name
        assert await document.counter("k").get() == 1

    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize("is_batch", [False, True])
def test_an_owner_that_the_client_has_lost_does_not_delay_the_hedge(is_batch: bool) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        table, (first, _, third) = db.table("cart"), list_owners(db, "cart")
        await simulation.passing(50)
        simulation.cluster.machines[third].kill()
        await simulation.passing(1500)
        simulation.cluster.network.silence(CLIENT, first)
        started_ms = simulation.world.now
        await (table.batch_put([Write("k", 1)]) if is_batch else table.put("k", 1))
        assert simulation.world.now - started_ms <= 60
        simulation.cluster.network.unsilence(CLIENT, first)
        await simulation.passing(50)
        assert (await table.get("k")).values == [1]

    Simulation(0, CONFIG).run(scenario)


@pytest.mark.parametrize(
    "seed", [0, *[pytest.param(at, marks=pytest.mark.long) for at in range(1, 8)]]
)
def test_a_sole_writer_sees_only_its_last_value_while_nodes_stutter(seed: int) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        rng, machines = simulation.world.rng("stutter"), list(simulation.cluster.machines.values())

        async def write(name: str, ttl: str | None) -> None:
            table, key, context = db.table(name), str(ttl), None
            for number in range(30):
                if rng.random() < 0.1:
                    context, expected = await table.delete(key, context, timeout_ms=5000), []
                else:
                    context = await table.put(key, number, context, ttl=ttl, timeout_ms=5000)
                    expected = [number]
                assert (await table.get(key, timeout_ms=5000)).values == expected
                await simulation.passing(rng.uniform(0, 30))
            await simulation.until(simulation.cluster.is_quiet)
            assert (await table.get(key, r=3, timeout_ms=5000)).values == expected

        async def stutter() -> None:
            for _ in range(12):
                (machine := rng.choice(machines)).pause()
                await simulation.passing(rng.uniform(20, 70))
                machine.resume()
                await simulation.passing(rng.uniform(0, 20))

        writers = [write(name, ttl) for name in ("cart", "session") for ttl in (None, "1h")]
        await asyncio.gather(stutter(), *writers)
        assert count_hedges(db) > 0

    Simulation(seed, CONFIG).run(scenario)
