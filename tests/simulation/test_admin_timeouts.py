"""Administrative calls use their whole timeout, and are applied once."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from simulated_loop import Simulation

from dynamo.membership.reconfiguration import manager
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import Database, IgnoredSetting, Unavailable

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(nodes=3, spares=0, partitions=4, limit_ms=600_000)


async def outlast_a_proposal(simulation: Simulation, call: Awaitable[Any]) -> Any:
    """Run a call while no node reaches another for longer than one proposal lasts."""
    network, nodes = simulation.cluster.network, [*simulation.cluster.machines]
    pairs = [(one, other) for one in nodes for other in nodes if one != other]
    for pair in pairs:
        network.silence(*pair)
    task = asyncio.ensure_future(call)
    await simulation.passing(manager.PROPOSAL_MS + 500)
    for pair in pairs:
        network.unsilence(*pair)
    return await task


async def stay_in_time(_: Simulation, call: Awaitable[Any]) -> Any:
    return await call


@pytest.mark.parametrize("is_decided_late", [False, True])
def test_a_command_is_repeated_and_applied_once(
    is_decided_late: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    run: Callable[[Simulation, Awaitable[Any]], Awaitable[Any]] = outlast_a_proposal
    if is_decided_late:  # each proposal wins, but only after its sender was told `open`
        reply, run = manager.ReconfigurationManager._reply, stay_in_time
        monkeypatch.setattr(
            manager.ReconfigurationManager,
            "_reply",
            lambda self, result: reply(self, result._replace(verdict="open")),
        )

    async def scenario(simulation: Simulation, db: Database) -> None:
        epoch = db.ring().epoch
        with pytest.warns(IgnoredSetting):
            await run(simulation, db.create_table("t", conflict_rule="strong", r=1, timeout_ms=6e4))
        await run(simulation, db.alter_table("t", ttl="1h", timeout_ms=60_000))
        assert (await db.tables())["t"]["ttl"] == "1h"
        await run(simulation, db.drop_table("t", timeout_ms=60_000))
        assert db.ring().epoch == epoch + 3
        response = await run(simulation, db.change_members("weight", "n1", 2.0, timeout_ms=60_000))
        assert (response.verdict, response.epoch) == ("won", epoch + 4)

    Simulation(0, SHAPE).run(scenario)


def test_many_tables_are_created_at_once() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        epoch, names = db.ring().epoch, [f"t{number}" for number in range(8)]
        calls = [db.create_table(name, exist_ok=True, timeout_ms=60_000) for name in names * 2]
        await outlast_a_proposal(simulation, asyncio.gather(*calls))
        assert {*names} <= {*await db.tables()}
        assert db.ring().epoch == epoch + len(names)

    Simulation(0, SHAPE).run(scenario)


def test_without_a_majority_the_outcome_is_unknown_at_the_timeout() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        for machine in [*simulation.cluster.machines.values()][1:]:
            machine.kill()
        await simulation.passing(1000)
        began_ms = simulation.world.now
        with pytest.raises(Unavailable, match="not decided in time") as raised:
            await db.create_table("t", timeout_ms=8000)
        assert raised.value.outcome == "unknown"
        assert 7500 < simulation.world.now - began_ms < 8500
        assert (await db.change_members("weight", "n1", 2.0, timeout_ms=8000)).verdict == "open"

    Simulation(0, SHAPE).run(scenario)
