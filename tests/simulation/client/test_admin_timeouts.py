"""Administrative calls use their whole timeout, and are applied once."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
from scenarios.request_simulation.node_api import Services
from scenarios.transaction_simulation.service import Administrator
from simulator.simulated_loop import Simulation

from dynamo.errors import Code, Failure
from dynamo.membership.reconfiguration import manager
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.transactions.service.server import TransactionService
from dynamo.transactions.upkeep import lifecycle
from dynamo_client import Database, IgnoredSetting, Unavailable, connect
from dynamo_client._requests import admin
from dynamo_node.api.grpc.transactions import servicer
from dynamo_protos import transactions_pb2 as pb

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(nodes=3, spares=0, partitions=4, limit_ms=600_000)


async def outlast_a_proposal(
    simulation: Simulation, call: Awaitable[Any], outage_ms: float = manager.PROPOSAL_MS + 500
) -> Any:
    """Run a call while no node reaches another for longer than one proposal lasts."""
    network, nodes = simulation.cluster.network, [*simulation.cluster.machines]
    pairs = [(one, other) for one in nodes for other in nodes if one != other]
    for pair in pairs:
        network.silence(*pair)
    task = asyncio.ensure_future(call)
    await simulation.passing(outage_ms)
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


@pytest.mark.parametrize("is_view_stale", [False, True])
@pytest.mark.parametrize("is_recreated", [False, True])
def test_a_repeated_alteration_overrides_no_later_change(
    is_recreated: bool, is_view_stale: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        send_command = admin.send_command

        async def lose_response(router: Any, *command: Any) -> None:
            monkeypatch.setattr(admin, "send_command", send_command)
            view = router.view
            assert (await send_command(router, *command)).verdict == "won"
            if is_recreated:
                await other.drop_table("t")
                await other.create_table("t")
            else:
                await other.alter_table("t", ttl=None)
            await simulation.passing(100)
            if is_view_stale:
                router.view = view
            raise Failure(Code.NOT_SERVING, "the connection was lost").error()

        async with connect(simulation.cluster.config.nodes[1].seed) as other:
            await db.create_table("t")
            monkeypatch.setattr(admin, "send_command", lose_response)
            with pytest.raises(Unavailable, match="check its settings") as raised:
                await db.alter_table("t", ttl="1s", timeout_ms=60_000)
            assert raised.value.outcome == "unknown"
            assert (await other.tables())["t"]["ttl"] is None

    Simulation(0, SHAPE).run(scenario)


def test_many_tables_are_altered_at_once() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        names = [f"t{number}" for number in range(8)]
        for name in names:
            await db.create_table(name)
        calls = [db.alter_table(name, ttl="1h", timeout_ms=60_000) for name in names]
        await outlast_a_proposal(simulation, asyncio.gather(*calls))
        tables = await db.tables()
        assert {tables[name]["ttl"] for name in names} == {"1h"}

    Simulation(0, SHAPE).run(scenario)


def test_an_alteration_that_is_still_settling_is_confirmed_after_other_epochs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        send_command = admin.send_command

        async def lose_response(*command: Any) -> None:
            monkeypatch.setattr(admin, "send_command", send_command)
            assert (await send_command(*command)).verdict == "won"
            await db.alter_table("t", ttl="1h")
            raise Failure(Code.NOT_SERVING, "the connection was lost").error()

        await db.create_table("t")
        [*simulation.cluster.machines.values()][-1].kill()
        await simulation.passing(1000)
        monkeypatch.setattr(admin, "send_command", lose_response)
        await db.alter_table("t", r=1, w=1)
        assert (await db.tables())["t"]["settling"]

    Simulation(0, SHAPE).run(scenario)


def test_the_drop_of_a_transactional_table_uses_its_timeout() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        await db.transactions.create_table("t")
        drop = db.drop_table("t", timeout_ms=60_000)
        await outlast_a_proposal(simulation, drop, lifecycle.TIMEOUT_MS + 500)
        assert not await db.transactions.list_tables()

    Simulation(0, SHAPE).run(scenario)


def test_grpc_changes_a_transactional_table_until_its_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(servicer, "SingleRequestCaller", lambda *_: Administrator())

    async def scenario(simulation: Simulation, db: Database) -> None:
        first, *others = simulation.cluster.machines.values()
        services = Services(first.process, 1, asyncio.TaskGroup())
        services.api.guard = SimpleNamespace(open_session=lambda _: None)
        grpc = servicer.TransactionsServicer(services.api, TransactionService(services.engine.get))

        def create(name: str, timeout_ms: int) -> Awaitable[Any]:
            request = pb.TxCreateTableRequest(table=name)
            return type(grpc).CreateTable.__wrapped__(grpc, request, timeout_ms)

        await outlast_a_proposal(simulation, create("t", 60_000))
        assert await db.transactions.list_tables() == ["t"]
        for machine in others:
            machine.kill()
        for timeout_ms in (200, 4000):
            began_ms = simulation.world.now
            with pytest.raises(Unavailable, match="members") as raised:
                await create("u", timeout_ms)
            assert raised.value.failure.code is Code.NOT_SERVING
            assert raised.value.outcome == "unknown"
            assert timeout_ms - 500 < simulation.world.now - began_ms < timeout_ms + 40

    Simulation(0, SHAPE).run(scenario)
