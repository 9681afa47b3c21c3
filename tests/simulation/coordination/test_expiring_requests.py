"""What a request that expires costs its caller: slow links and lost links."""

import asyncio

import pytest
from simulator.simulated_loop import CLIENT, Simulation

from dynamo.messages.security import POLICY_COMMAND
from dynamo.testing.cluster.network import Connection
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, Unavailable
from dynamo_client._cluster.direct_call import EXPIRY_MS

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(nodes=3, spares=0, partitions=4)


def test_a_command_succeeds_over_a_link_that_is_slower_than_its_expiry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def record(link, side, messages, **options):
        sent.extend(each[4:] for each in messages if each[0] == POLICY_COMMAND)
        send(link, side, messages, **options)

    async def scenario(simulation: Simulation, db: Database) -> None:
        for node in simulation.cluster.machines:
            simulation.cluster.network.route(CLIENT, node).wan_ms = 1.2 * EXPIRY_MS
        assert await db.security.limit_table("cart", 5) == ()

    send, sent, simulation = Connection.send, [], Simulation(0, SHAPE)
    monkeypatch.setattr(Connection, "send", record)
    simulation.run(scenario)
    assert sent == [(EXPIRY_MS,), (2 * EXPIRY_MS,)]


def test_a_lost_link_is_reported_when_the_command_expires() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.security.limit_table("cart", 5)
        started_ms = simulation.world.now
        for machine in simulation.cluster.members():
            machine.pause()
        call = asyncio.create_task(db.security.limit_table("cart", 6))
        await simulation.passing(EXPIRY_MS / 2)
        for machine in simulation.cluster.members():
            machine.kill()
        with pytest.raises(Unavailable, match="was lost") as raised:
            await call
        assert raised.value.outcome == "unknown"
        assert EXPIRY_MS <= simulation.world.now - started_ms < 1.5 * EXPIRY_MS

    Simulation(0, SHAPE).run(scenario)
