"""Sequences of faults with which the `availability` scenario has failed calls."""

import asyncio

import pytest
from scenarios.availability_simulation.calls import ask_outcome
from scenarios.availability_simulation.scenario import build_simulation, draw_plan
from simulator.simulated_loop import Simulation

from dynamo.messages.security import POLICY_COMMAND
from dynamo.testing.cluster.node import Process
from dynamo_client import DeadlineExceeded, Unavailable, connect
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


@pytest.mark.parametrize("exists", [False, True])
def test_a_policy_change_leaves_a_node_that_dies(exists, monkeypatch):
    """A refused retry is no success, and no definite failure either."""
    deliver, simulation = (
        Process.received,
        build_simulation(0, draw_plan(0)._replace(kinds=("cluster",))),
    )

    def die_at_a_command(process, connection, messages, sent_ms):
        if any(message[0] == POLICY_COMMAND for message in messages):
            monkeypatch.setattr(Process, "received", deliver)
            simulation.cluster.machines[process.name].kill()
        else:
            deliver(process, connection, messages, sent_ms)

    async def scenario(simulation, _):
        async with open_client(simulation) as db:
            if exists:
                await db.security.create_role("clerk")
            monkeypatch.setattr(Process, "received", die_at_a_command)
            if exists:
                with pytest.raises(Unavailable) as raised:
                    await db.security.create_role("clerk")
                assert raised.value.failure.unknown
            else:
                await db.security.create_role("clerk")
            assert "clerk" in (await db.security.describe())["roles"]

    simulation.run(scenario)
