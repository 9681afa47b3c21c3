"""Sequences of faults with which the `availability` scenario has failed calls."""

import asyncio

import pytest
from availability_simulation.calls import ask_outcome
from availability_simulation.scenario import draw_plan
from simulated_loop import Simulation

from dynamo_client import DeadlineExceeded, connect
from dynamo_client._cluster import connections

pytestmark = pytest.mark.slow

CONFIG = draw_plan(0).cluster._replace(nodes=3)


def open_client(simulation):
    return connect(*[node.seed for node in simulation.cluster.config.nodes])


def test_kills_in_turn_do_not_outrun_the_reconnect_backoff(monkeypatch):
    async def scenario(simulation, _):
        async with open_client(simulation) as db:
            for name, machine in simulation.cluster.machines.items():
                await simulation.passing(1000 * connections.SHORT_LIVED_S + 100)
                machine.kill()
                await simulation.passing(100)
                await db.table("lww").put("k", name)
                assert (await db.table("lww").get("k")).value == name
                machine.start()
                await simulation.until(simulation.cluster.is_quiet)

    for name in "RECONNECT_MS_MIN", "RECONNECT_MS_MAX":
        monkeypatch.setattr(connections, name, 1e12)
    Simulation(0, CONFIG).run(scenario)


def test_an_outcome_is_unknown_unless_no_node_responds():
    """The coordinator waits for the frozen owner, and pauses just before it would give up."""

    async def scenario(simulation, _):
        async with open_client(simulation) as db:
            await simulation.passing(50)
            frozen, *others = simulation.cluster.machines.values()
            frozen.pause()
            asking = asyncio.create_task(ask_outcome(db, "lww", "k"))
            await simulation.passing(900)
            for machine in others:
                machine.pause()
            assert await asking == "unknown"
            with pytest.raises(DeadlineExceeded):
                await ask_outcome(db, "lww", "k")

    Simulation(0, CONFIG).run(scenario)
