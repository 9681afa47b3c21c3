"""Batched reads of transactional tables: linearizable, or if stale, committed and recent."""

import asyncio
import json
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import Any

import pytest
from drivers.ddb_clients import build_key_schema, build_types, wire
from simulator.simulated_loop import AS_OVER_TCP, Simulation

from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo_client import (
    Action,
    Database,
    DynamoError,
    Index,
    InvalidRequest,
    TransactionalTable,
    UnknownTable,
)
from dynamo_client._requests import stale_reads
from dynamo_client._requests.stale_reads import STALE_MS_MAX
from dynamo_client.transactions.cluster_store import ClusterStore
from dynamo_ddb.http.messages import Request
from dynamo_ddb.service import Service
from dynamo_ddb.tables.replicas import ReplicaOptions

pytestmark = pytest.mark.slow

CALM = ScenarioConfig(nodes=3, spares=0, tracks=0)
FAULTY = ScenarioConfig(nodes=4, spares=1, kinds=AS_OVER_TCP, tracks=2)


def run(scenario: Callable[..., Awaitable[None]], seed: int = 0, shape: Any = CALM) -> None:
    async def with_table(simulation: Simulation, db: Database) -> None:
        table = db.transactions.table(await db.transactions.create_table("items"))
        await scenario(simulation, db, table)

    simulation = Simulation(seed, shape)
    simulation.reads_together = True
    simulation.run(with_table)


def list_owners(db: Database, key: str, table: str = "items") -> list[str]:
    """Return an item's owners, starting with the coordinator of its writes."""
    router = db._require_router()
    place = db._operations.place(router.view.by_name[f"tx.{table}"].id, key, b"")
    return [peer.node for peer in router.coordinators(place.table, place.partition)]


def prefer(db: Database, node: str) -> None:
    for peer in db._require_router().links.peers.values():
        peer.score = peer.latency_ms = 0.05 if peer.node == node else 50.0


def cut_off(simulation: Simulation, node: str) -> None:
    """Separate a node from the others, but not from the client."""
    for other in simulation.cluster.machines.keys() - {node}:
        simulation.cluster.network.silence(node, other)
        simulation.cluster.network.silence(other, node)


def test_a_batch_has_a_result_for_each_key() -> None:
    async def scenario(_: Simulation, db: Database, table: TransactionalTable) -> None:
        long_key = "k" * 300
        await table.put("a", 1)
        await table.put("a", 2, sort_key="s")
        await table.put(long_key, 3)
        keys = ["a", "missing", ("a", "s"), long_key, "a"]
        for allow_stale in (False, True, True):
            assert await table.batch_get(keys, allow_stale=allow_stale) == [1, None, 2, 3, 1]
        assert await table.batch_get([]) == []
        for bad in ([""], [("a", "b", "c")], ["a"] * 1001):
            with pytest.raises(InvalidRequest):
                await table.batch_get(bad)
        (error,) = await db.transactions.table("other").batch_get(["a"])
        assert isinstance(error, UnknownTable)

    run(scenario)


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_an_owner_that_fails_during_a_batch_costs_no_result(fault: str) -> None:
    async def scenario(simulation: Simulation, db: Database, table: TransactionalTable) -> None:
        keys = [f"k{number}" for number in range(40)]
        await asyncio.gather(*(table.put(key, key) for key in keys))
        prefer(db, "n2")
        getattr(simulation.cluster.machines["n2"], fault)()
        assert await table.batch_get(keys, timeout_ms=20_000) == keys
        await simulation.until(lambda: not db._require_router().calls.in_flight)
        assert not any(peer.in_flight for peer in db._require_router().links.peers.values())

    run(scenario)


@pytest.mark.parametrize("fault", ["pause", "kill", "leave"])
def test_an_index_query_completes_the_reads_that_a_fault_interrupts(
    fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    read_direct, registers = ClusterStore.read_direct, list[object]()

    async def scenario(simulation: Simulation, db: Database, _: TransactionalTable) -> None:
        async def read_under_fault(*arguments: Any, **options: Any) -> Any:
            monkeypatch.undo()
            if fault == "leave":
                assert (await db.change_members("leave", "n2")).verdict == "won"
            else:
                prefer(db, "n2")
                getattr(simulation.cluster.machines["n2"], fault)()
            registers.extend(await read_direct(*arguments, **options))
            return [*registers]

        info = await db.transactions.create_table("orders", indexes=[Index("by-user", "user")])
        table = db.transactions.table(info)
        values = [{"user": "u", "number": number} for number in range(20)]
        await asyncio.gather(*(table.put(f"k{each['number']}", each) for each in values))
        monkeypatch.setattr(ClusterStore, "read_direct", read_under_fault)
        found = [each.value async for each in table.query_index("by-user", "u", timeout_ms=20_000)]
        assert sorted(found, key=itemgetter("number")) == values

    run(scenario, shape=CALM._replace(nodes=4))
    assert (None in registers) == (fault == "leave"), "a failed owner is replaced directly"
    assert len(registers) == 20


def test_a_replica_that_missed_a_write_is_believed_only_for_a_while() -> None:
    async def scenario(simulation: Simulation, db: Database, table: TransactionalTable) -> None:
        await table.put("a", "old")
        await simulation.passing(50)
        assert await table.batch_get(["a"], allow_stale=True) == ["old"]
        cut_off(simulation, lagging := list_owners(db, "a")[-1])
        await table.put("a", "new")
        prefer(db, lagging)
        assert await table.batch_get(["a"], allow_stale=True) == ["old"]
        prefer(db, lagging)
        assert await table.batch_get(["a"], timeout_ms=20_000) == ["new"]
        await simulation.passing(STALE_MS_MAX)
        prefer(db, lagging)
        assert await table.batch_get(["a"], allow_stale=True, timeout_ms=20_000) == ["new"]

    run(scenario)


def test_a_value_that_only_one_replica_accepted_is_not_returned(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("dynamo_client._cluster.calls.FAILOVER_MS_MIN", 250.0)

    async def scenario(simulation: Simulation, db: Database, table: TransactionalTable) -> None:
        await table.put("a", "decided")
        await simulation.passing(50)
        assert await table.batch_get(["a"], allow_stale=True) == ["decided"]
        cut_off(simulation, coordinator := list_owners(db, "a")[0])
        write = asyncio.create_task(table.put("a", "undecided"))
        await simulation.passing(100)
        await (
            db.transactions._engines.renew_local().engine.background.cancel()
        )  # or it would retry at another owner
        await asyncio.gather(write, return_exceptions=True)
        prefer(db, coordinator)
        assert await table.batch_get(["a"], allow_stale=True, timeout_ms=20_000) == ["decided"]

    run(scenario)


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in (1, 2, 3))])
def test_reads_under_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Committed transactions count all items up, and failed ones write a negative count."""
    monkeypatch.setattr(stale_reads, "DECIDED_BYTES_MAX", 1000)
    keys, acknowledged_ms, results = ["a", "b", "c"], list[float](), list[int]()

    def refuse(_: object) -> None:
        raise ValueError

    def is_running() -> bool:
        """A fault can stall the readers for many writes, so those go on until enough were seen."""
        return len(acknowledged_ms) < (20 if len({*results}) > 10 else 200)

    async def write(simulation: Simulation, db: Database, table: TransactionalTable) -> None:
        while is_running():
            count = len(acknowledged_ms) + 1
            with suppress(DynamoError):
                await db.transactions.write(
                    [Action(table, key, lambda old, new=count: max(old or 0, new)) for key in keys]
                )
                acknowledged_ms.append(simulation.world.now)
            with suppress(DynamoError):
                await db.transactions.write(
                    [
                        Action(table, "a", refuse),
                        *(Action(table, k, lambda _: -1) for k in keys[1:]),
                    ]
                )

    async def read(simulation: Simulation, table: TransactionalTable, allow_stale: bool) -> None:
        while is_running():
            since_ms = simulation.world.now - (STALE_MS_MAX if allow_stale else 0)
            for value in await table.batch_get(keys[1:], allow_stale=allow_stale):
                if not isinstance(value, DynamoError):
                    assert (value or 0) >= bisect_left(acknowledged_ms, since_ms)
                    results.append(value or 0)
            await simulation.passing(5)

    async def scenario(simulation: Simulation, db: Database, table: TransactionalTable) -> None:
        async with db.clone() as other, asyncio.TaskGroup() as tasks:
            simulation.hurt()
            tasks.create_task(write(simulation, db, table))
            for allow_stale in (False, True):
                tasks.create_task(read(simulation, other.transactions.table("items"), allow_stale))

    run(scenario, seed, FAULTY)
    assert len({*results}) > 10


def test_old_ballots_are_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(_: Simulation, db: Database, table: TransactionalTable) -> None:
        keys = [f"k{number}" for number in range(10)]
        await asyncio.gather(*map(partial(table.put, value=1), keys))
        for _ in range(2):
            assert await table.batch_get(keys, allow_stale=True) == [1] * 10
        assert len(db._operations._decided._known) == 2

    monkeypatch.setattr(stale_reads, "DECIDED_BYTES_MAX", 1000)
    run(scenario)


@pytest.mark.parametrize("allows_stale_reads", [False, True])
def test_a_gateway_reads_one_replica_only_if_operator_and_request_allow_it(
    allows_stale_reads: bool,
) -> None:
    async def scenario(simulation: Simulation, db: Database, _: TransactionalTable) -> None:
        service = Service(db, ReplicaOptions(allows_stale_reads=allows_stale_reads))
        key, old, new = wire(pk="a"), wire(pk="a", n=1), wire(pk="a", n=2)

        async def call(operation: str, **members: Any) -> Any:
            headers = {b"x-amz-target": f"DynamoDB_20120810.{operation}".encode()}
            request = Request(b"POST", b"/", headers, json.dumps(members).encode(), "")
            response = await service.handle(request)
            assert response.status == 200, response.body
            return json.loads(response.body)

        async def get(**options: bool) -> list[Any]:
            prefer(db, lagging)
            single = await call("GetItem", TableName="ddb", Key=key, **options)
            prefer(db, lagging)
            batch = await call("BatchGetItem", RequestItems={"ddb": {"Keys": [key], **options}})
            return [single["Item"], *batch["Responses"]["ddb"]]

        schema = {"KeySchema": build_key_schema("pk"), "AttributeDefinitions": build_types(pk="S")}
        await call("CreateTable", TableName="ddb", BillingMode="PAY_PER_REQUEST", **schema)
        await call("PutItem", TableName="ddb", Item=old)
        await simulation.passing(50)
        lagging = list_owners(db, "a", "ddb")[-1]
        assert await get() == [old, old]
        cut_off(simulation, lagging)
        await call("PutItem", TableName="ddb", Item=new)
        assert await get() == ([old, old] if allows_stale_reads else [new, new])
        assert await get(ConsistentRead=True) == [new, new]

    run(scenario)
