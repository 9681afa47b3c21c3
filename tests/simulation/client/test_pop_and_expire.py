"""A mapping's `pop` and `expire` have one result, whatever other writers and the network do."""

import asyncio
from contextlib import suppress
from random import Random

import pytest
from mutations.request_rules import expect_detection
from scenarios.cluster_simulation.seeds import Family, Setup, run_setup
from scenarios.request_simulation.scenario import CLUSTER, Plan
from scenarios.request_simulation.workload import PATHS
from simulator.simulated_loop import Simulation
from simulator.simulated_regions import STOCK, RegionSimulation

from dynamo.messages.strong import STRONG_EXPIRE, STRONG_POP, STRONG_RESPONSE, StrongPop
from dynamo.strong import edits
from dynamo.testing.cluster.network import Connection
from dynamo.testing.faults.disk import LOW_BYTES
from dynamo.testing.workloads.calls import Calls
from dynamo_client import OutcomeUnknown, Unavailable

pytestmark = pytest.mark.slow

FIVE = CLUSTER._replace(nodes=5)
HOUR_S = 3600


def build_setup(seed, *faults):
    cluster = CLUSTER._replace(clients=0, spares=1, kinds=faults, tracks=2)
    return Setup(seed, Family.REQUESTS, Plan(cluster, PATHS[:1], 800, editors=6))


async def count_hours_left(db, key):
    expiry = await db.mapping("strong").expires_at(key)
    return round((expiry.timestamp() - db.time_ms() / 1000) / HOUR_S)


@pytest.mark.parametrize("faults", [("crash", "one-way", "loss"), ("join", "resize", "pause")])
def test_edits_are_linearizable(faults):
    result = run_setup(build_setup(0, *faults))
    assert not result.violation
    assert result.counts["mapping: pop"]
    assert result.counts["mapping: expire"]


def test_ignored_receipt_of_an_edit_is_detected(monkeypatch):
    send = Connection.send

    def lose_responses(link, side, sent, **options):
        if sent[0][0] != STRONG_RESPONSE or rng.random() > 0.15:
            send(link, side, sent, **options)

    monkeypatch.setattr(Connection, "send", lose_responses)
    rng = Random(0)
    with expect_detection("edits ignore receipts"):
        for seed in range(20):
            assert "the edits of" not in run_setup(build_setup(seed, "pause")).violation
    assert not run_setup(build_setup(seed, "pause")).violation


def test_writers_cannot_starve_an_edit():
    async def scenario(simulation, db):
        mapping, world, sets = db.mapping("strong"), simulation.world, []

        async def overwrite():
            while True:
                await mapping.set("k", len(sets), 9 * HOUR_S)
                sets.append(world.now)

        writers = [asyncio.create_task(overwrite()) for _ in range(4)]
        for call in [lambda: mapping.pop("k", None), lambda: mapping.expire("k", HOUR_S)] * 5:
            await simulation.passing(20)
            before = len(sets)
            await call()
            assert len(sets) - before <= 6 * len(writers), "it takes a few rounds"
        for writer in writers:
            writer.cancel()

    Simulation(0, CLUSTER).run(scenario)


async def interfere(simulation, db, patch, kind, call):
    """Set the key to 2 just before the request, and to 3 in place of the request's response."""
    mapping, send, held, responses = db.mapping("strong"), Connection.send, [], []

    def hold(link, side, sent, **options):
        if not held and sent[0][0] == kind:
            held.append((link, side, sent))
        elif held and not responses and sent[0][:2] == (STRONG_RESPONSE, held[0][2][0][1]):
            responses.append(sent)
        else:
            send(link, side, sent, **options)

    await mapping.set("k", 1, 9 * HOUR_S)
    patch.setattr(Connection, "send", hold)
    task = asyncio.create_task(call(mapping))
    await simulation.until(lambda: bool(held))
    await mapping.set("k", 2, 9 * HOUR_S)
    send(*held[0])
    await simulation.until(lambda: bool(responses))
    await mapping.set("k", 3, 9 * HOUR_S)
    assert not task.done()
    return await task


def test_a_retried_pop_returns_the_value_that_it_removed(monkeypatch):
    async def scenario(simulation, db):
        assert await interfere(simulation, db, monkeypatch, STRONG_POP, lambda m: m.pop("k")) == 2
        assert await db.mapping("strong").get("k") == 3

    Simulation(0, FIVE).run(scenario)


def test_a_retried_pop_whose_value_was_dropped_has_an_unknown_outcome(monkeypatch):
    async def scenario(simulation, db):
        with pytest.raises(OutcomeUnknown) as raised:
            await interfere(simulation, db, monkeypatch, STRONG_POP, lambda m: m.pop("k"))
        assert await db.outcome(raised.value.operation_id) == "applied"
        assert await db.mapping("strong").get("k") == 3

    monkeypatch.setattr(edits, "REMOVED_BYTES_MAX", 0)
    Simulation(0, FIVE).run(scenario)


def test_a_retried_expire_leaves_a_later_value_alone(monkeypatch):
    async def scenario(simulation, db):
        assert await interfere(
            simulation, db, monkeypatch, STRONG_EXPIRE, lambda m: m.expire("k", HOUR_S)
        )
        assert await count_hours_left(db, "k") == 9

    Simulation(0, FIVE).run(scenario)


def test_a_watch_sees_a_pop_and_a_shortened_ttl_that_then_ends():
    async def scenario(simulation, db):
        mapping, changes = db.mapping("strong"), db.strong("strong").watch(existing=True)
        await mapping.set("k", 1, HOUR_S)
        assert (await anext(changes)).version == 1
        assert await mapping.expire("k", 2 * HOUR_S)
        assert await mapping.pop("k") == 1
        await mapping.set("k", 2)
        assert await mapping.expire("k", 1)
        seen = [await anext(changes) for _ in range(4)]
        assert [each.values for each in seen] == [[], [2], [2], []]

    Simulation(0, CLUSTER).run(scenario)


def test_full_disks_admit_edits():
    async def scenario(simulation, db):
        mapping = db.mapping("strong")
        await mapping.set("k", 1)
        for machine in simulation.cluster.members():
            machine.disk.files.capacity_bytes -= machine.disk.files.free_bytes() - LOW_BYTES[1]
        with suppress(Unavailable):
            while True:
                await mapping.set("filler", bytes(2000))
        assert await mapping.expire("k", HOUR_S)
        assert await mapping.pop("k") == 1
        assert await mapping.get("k") is None

    Simulation(0, CLUSTER).run(scenario)


def test_attempts_of_a_pop_through_every_region_return_one_value():
    async def scenario(simulation, db):
        stock, responses = db.strong("stock"), []
        await stock.put("k", 7)
        calls, operation = Calls(simulation.cluster, "c-ap"), stock._operations.new_operation(0)
        for node in simulation.cluster.machines:
            pop = StrongPop(STRONG_POP, calls.next_id(), 1000, 0, STOCK.id, b"k", b"", 0, operation)
            calls.call(node, pop, responses.append, 1100)
        await simulation.until(lambda: len(responses) == 9)
        assert {each.payload for each in responses} == {stock.codec.encode(7)}
        assert not await stock.get("k")

    RegionSimulation().run(scenario)
