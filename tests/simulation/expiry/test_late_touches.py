"""A delayed attempt of a touch extends no later write, and a touch misses no earlier one."""

import asyncio

import pytest
from mutations.request_rules import expect_detection
from scenarios.cluster_simulation.seeds import Family, Setup, run_setup
from scenarios.request_simulation.edits import UNIT_S
from scenarios.request_simulation.retirements import (
    LONG,
    SHORT,
    TABLES,
    count_units_left,
    open_table,
    write,
)
from scenarios.request_simulation.scenario import CLUSTER, Plan
from scenarios.request_simulation.workload import PATHS
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import STOCK, RegionSimulation

from dynamo.messages.registry import parse
from dynamo.messages.strong import STRONG_RESPONSE, STRONG_TOUCH, StrongTouch
from dynamo.messages.ttl import GET_AND_TOUCH, TOUCH
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.record import operation_id
from dynamo.testing.cluster.network import Connection
from dynamo.testing.workloads.calls import Calls

pytestmark = pytest.mark.slow

FIVE = CLUSTER._replace(nodes=5)
TOUCHES = TOUCH, GET_AND_TOUCH, STRONG_TOUCH
METHODS = "touch", "get_and_touch"


class Interceptor:
    """Records the touches on all links, and holds back one message on request."""

    def __init__(self, patch):
        self.touches, self.held, self._matches, self._send = [], None, None, Connection.send
        patch.setattr(Connection, "send", lambda *sent, **options: self._filter(*sent, **options))

    def hold_next(self, matches=lambda message: message[0] in TOUCHES):
        self.held, self._matches = None, matches

    def deliver(self):
        self._send(*self.held)

    def _filter(self, link, side, sent, **options):
        self.touches += [each for each in sent if each[0] in TOUCHES]
        if self._matches and any(map(self._matches, sent)):
            self.held, self._matches = (link, side, sent), None
        else:
            self._send(link, side, sent, **options)


@pytest.fixture
def network(monkeypatch):
    return Interceptor(monkeypatch)


def is_confirmation(message):
    return message[0] in (TOUCH, GET_AND_TOUCH) and parse(message).confirmed


def set_touches_back(patch, db):
    """Stamp touches and strong writes as if this client's clock were a minute behind."""
    stamp, sequence = db.time_ms() - 60_000 << LOGICAL_BITS, iter(range(1000))
    patch.setattr(db._operations, "new_operation", lambda _: operation_id(stamp, 1, next(sequence)))


def touch(db, name, method, key):
    return getattr(open_table(db, name), method)(key, ttl=LONG * UNIT_S, timeout_ms=3000)


async def read_units(db, name, key):
    options = {} if name == "strong" else {"r": 3}
    return count_units_left(db, await open_table(db, name).get(key, **options))


async def replace(db, name, key):
    await open_table(db, name).delete(key)
    await write(db, name, key, "retired")


@pytest.mark.parametrize("name", TABLES)
def test_a_late_attempt_extends_no_later_write(name, network):
    async def scenario(simulation, db):
        for method in METHODS:
            for exists in True, False:
                key = f"{method} {exists}"
                if exists:
                    await write(db, name, key, "valid")
                network.hold_next()
                assert bool(await touch(db, name, method, key)) == exists
                assert await read_units(db, name, key) == LONG * exists
                await replace(db, name, key)
                network.deliver()
                await simulation.passing(100)
                assert await read_units(db, name, key) == SHORT

    Simulation(0, FIVE).run(scenario)


@pytest.mark.parametrize("name", TABLES[1:])
def test_a_slow_clock_extends_earlier_writes_and_no_later_one(name, network, monkeypatch):
    async def scenario(simulation, db):
        set_touches_back(monkeypatch, db)
        for method in METHODS:
            await write(db, name, method, "valid")
            network.hold_next(is_confirmation)
            assert await touch(db, name, method, method)
            assert await read_units(db, name, method) == LONG
            await replace(db, name, method)
            network.deliver()
            await simulation.passing(100)
            assert await read_units(db, name, method) == SHORT

    Simulation(0, FIVE).run(scenario)


@pytest.mark.parametrize(("name", "units"), [("lww", SHORT), ("siblings", LONG), ("crdt", LONG)])
def test_a_write_before_the_confirmation_follows_the_touch(name, units, network, monkeypatch):
    async def scenario(simulation, db):
        set_touches_back(monkeypatch, db)
        await write(db, name, "k", "first")
        network.hold_next(is_confirmation)
        touching = asyncio.create_task(touch(db, name, "touch", "k"))
        while not network.held:
            await simulation.passing(1)
        await write(db, name, "k", "second")
        network.deliver()
        assert await touching
        assert (await read_units(db, name, "k"), len(network.touches)) == (units, 2)

    Simulation(0, FIVE).run(scenario)


def test_a_strong_touch_that_is_too_old_gets_a_new_id(network, monkeypatch):
    monkeypatch.setattr("dynamo.strong.receipts.RECEIPTS_MAX", 8)  # so the writes raise the floor

    async def scenario(simulation, db):
        await asyncio.gather(*[write(db, "strong", "k", "valid") for _ in range(80)])
        set_touches_back(monkeypatch, db)
        assert await touch(db, "strong", "touch", "k")
        assert (await read_units(db, "strong", "k"), len(network.touches)) == (LONG, 2)

    Simulation(0, FIVE).run(scenario)


def test_a_retried_strong_touch_returns_a_value_that_it_extended(network):
    async def scenario(simulation, db):
        await write(db, "strong", "k", "first")
        network.hold_next(lambda message: message[0] == STRONG_RESPONSE)
        touching = asyncio.create_task(touch(db, "strong", "get_and_touch", "k"))
        await simulation.until(lambda: network.held)
        await write(db, "strong", "k", "second")
        item = await touching
        assert (item.value, count_units_left(db, item)) == ("second", LONG)

    Simulation(0, FIVE).run(scenario)


def test_a_late_renewal_does_not_prolong_a_lease(network):
    async def scenario(simulation, db):
        table = db.strong("strong")
        network.hold_next()
        async with table.lock("k", ttl="6s"):
            await simulation.until(lambda: len(network.touches) == 2)
            await simulation.passing(50)
            expiry = await table.expires_at("k")
            network.deliver()
            await simulation.passing(100)
            assert await table.expires_at("k") == expiry

    Simulation(0, FIVE).run(scenario)


def test_a_forwarded_touch_keeps_its_id(network):
    async def scenario(simulation, db):
        await db.strong("stock").put("k", 7, ttl="1h")
        calls, responses = Calls(simulation.cluster, "c-ap"), []
        fields = STOCK.id, b"k", b"", -1, 7_200_000, db._operations.new_operation(0)
        for node in simulation.cluster.machines:
            request = StrongTouch(STRONG_TOUCH, calls.next_id(), 1000, 0, *fields)
            calls.call(node, request, responses.append, 1100)
        await simulation.until(lambda: len(responses) == 9)
        return {each.expires_ms for each in responses}

    assert len(RegionSimulation().run(scenario)) == 1


def run_retirements(seed):
    cluster = CLUSTER._replace(clients=0, kinds=("pause", "loss"), tracks=1)
    return run_setup(Setup(seed, Family.REQUESTS, Plan(cluster, PATHS[:1], 800, touchers=12)))


def test_retired_items_keep_their_ttl_under_faults():
    result = run_retirements(0)
    assert not result.violation
    assert result.counts["touches: late attempts"]


@pytest.mark.parametrize("bug", ["touches ignore their stamp", "touches leave no receipt"])
def test_the_random_workload_finds_a_planted_bug(bug):
    with expect_detection(bug):
        for seed in range(10):
            assert "a late touch" not in run_retirements(seed).violation
