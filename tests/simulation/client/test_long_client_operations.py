"""The real client on five nodes with workers: during a long join, and in operations of hours."""

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from simulator import simulated_loop
from simulator.simulated_loop import Simulation

from dynamo.membership.reconfiguration.change import RingChange
from dynamo.messages.snapshot import DIGESTS_REQUEST, PUT_RESTORED
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo.transactions.dynamodb.definition import IndexDefinition, TableDefinition
from dynamo_client import Database, Index, backups
from dynamo_client.transfer import exporter
from dynamo_client.transfer.progress import Progress
from dynamo_ddb.http.messages import Request
from dynamo_ddb.service import Service

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
PLAIN = ("siblings", "lww", "strong", "crdt")
KINDS = (*PLAIN, "native", "dynamodb")
"""Each is also the name of a table of that kind."""
KEYS = {f"k{number}" for number in range(12)}
ORDERS = TableDefinition(
    (("id", "S"),),
    (IndexDefinition("by-text", (("text", "S"),), True, "ALL"),),
    stream_view="NEW_IMAGE",
)
QUIET = replace(
    TIMING,
    exchange_interval_ms=HOUR_MS,
    ping_interval_ms=300_000,
    idle_timeout_ms=1_200_000,
    client_idle_timeout_ms=1_200_000,
    probe_interval_ms=300_000,
)


def simulate(
    scenario: Callable[[Simulation, Database], Awaitable[None]],
    spares: int = 0,
    begins_ms: float = 0,
) -> None:
    shape = ScenarioConfig(
        nodes=5, workers=2, spares=spares, partitions=16, timing=QUIET, limit_ms=9 * HOUR_MS
    )
    Simulation(0, shape, begins_ms=begins_ms).run(scenario)


async def wait_an_hour(simulation: Simulation) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(simulated_loop, "GRAIN_MS", 100.0)
        await simulation.passing(HOUR_MS)


@asynccontextmanager
async def joining(simulation: Simulation, db: Database) -> AsyncIterator[None]:
    """Keep a join unfinished within the context, although its partitions are copied."""
    cluster = simulation.cluster
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RingChange, "is_ready", lambda *_: False)
        joiner = MemberFaults(cluster).describe_joiner("n6")
        assert (await db.change_members("join", *joiner, "", 2)).verdict == "won"
        await simulation.passing(1500)
        start = cluster.topology.copy_start
        yield
        assert cluster.topology.is_changing_ring
        assert cluster.topology.copy_start == start
    await asyncio.wait_for(simulation.until(lambda: not cluster.topology.is_joint), 10)


async def create_and_fill(db: Database, kind: str) -> None:
    if kind in PLAIN:
        await db.create_table(kind, conflict_rule=kind)
    elif kind == "native":
        await db.transactions.create_table(kind, indexes=[Index("by-a", "a")], change_log=True)
    else:
        await db.transactions.create_table(kind, **ORDERS.to_spec()._asdict())
    for key in sorted(KEYS):
        if kind == "crdt":
            await db.table(kind).map(key).register("text").put("a")
        else:
            value = {"id": {"S": key}, "text": {"S": "a"}} if kind == "dynamodb" else {"a": "b"}
            await open_table(db, kind, kind).put(key, value)


def open_table(db: Database, kind: str, name: str) -> Any:
    if kind not in PLAIN:
        return db.transactions.table(name)
    return (db.strong if kind == "strong" else db.table)(name)


async def read_keys(db: Database, kind: str, name: str) -> set[str]:
    return {each.key.decode() async for each in open_table(db, kind, name).scan()}


def test_every_kind_of_table_is_created_restored_and_dropped_during_a_join(tmp_path: Path) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        async with joining(simulation, db):
            for kind in KINDS:
                await create_and_fill(db, kind)
            await backups.snapshot(db, tmp_path / "all")
            for kind in ("strong", "dynamodb"):
                await db.drop_table(kind)
                await backups.restore_table(db, tmp_path / "all", kind)
        for kind in KINDS:
            assert await read_keys(db, kind, kind) == KEYS

    simulate(scenario, spares=1)


def test_the_dynamodb_api_creates_and_deletes_tables_during_a_join() -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        service, item = Service(db), {"id": {"S": "a"}}

        async def call(operation: str, **members: Any) -> Any:
            headers = {b"x-amz-target": f"DynamoDB_20120810.{operation}".encode()}
            request = Request(b"POST", b"/", headers, json.dumps(members).encode(), "")
            response = await service.handle(request)
            assert response.status == 200, response.body
            return json.loads(response.body)

        async with joining(simulation, db):
            for name in ("kept", "dropped"):
                await call(
                    "CreateTable",
                    TableName=name,
                    KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                    AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
                    BillingMode="PAY_PER_REQUEST",
                    StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
                )
                described = await call("DescribeTable", TableName=name)
                assert described["Table"]["TableStatus"] == "ACTIVE"
                await call("PutItem", TableName=name, Item=item)
            await call("DeleteTable", TableName="dropped")
            assert (await call("ListTables"))["TableNames"] == ["kept"]
        assert (await call("Scan", TableName="kept", ConsistentRead=True))["Items"] == [item]

    simulate(scenario, spares=1)


@pytest.mark.long
def test_an_export_lasts_for_hours_and_outlives_its_ring(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(simulation: Simulation, db: Database) -> None:
        build_rows, leavers = exporter._TableReader.build_rows, ["n4", "n5"]

        async def take_slowly(*arguments: Any) -> Any:
            if leavers:
                assert (await db.change_members("leave", leavers.pop())).verdict == "won"
                await wait_an_hour(simulation)
            return await build_rows(*arguments)

        for key in range(300):
            await db.table("cart").put(f"k{key}", 1)
        monkeypatch.setattr(exporter._TableReader, "build_rows", take_slowly)
        file = tmp_path / "cart.jsonl"
        await exporter.export_file(db, "cart", str(file), False, Progress(lambda _: None, "items"))
        lines = file.read_text().splitlines()
        assert (len(lines), len({*lines}), leavers) == (300, 300, [])

    simulate(scenario)


def test_a_restore_loads_for_an_hour_and_waits_another_for_the_merkle_trees(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def save(simulation: Simulation, db: Database) -> None:
        for kind in KINDS:
            await create_and_fill(db, kind)
        await backups.snapshot(db, tmp_path / "all")

    async def restore(simulation: Simulation, db: Database) -> None:
        ask, delayed, growing = Database.ask, [PUT_RESTORED], [1, 2]

        async def ask_slowly(self: Database, node: str, kind: int, *more: Any, **named: Any) -> Any:
            response = await ask(self, node, kind, *more, **named)
            if kind in delayed:
                delayed.clear()
                await wait_an_hour(simulation)
            if kind == DIGESTS_REQUEST and growing:
                response = response._replace(growing=growing.pop())
                if not growing:
                    await wait_an_hour(simulation)
            return response

        monkeypatch.setattr(Database, "ask", ask_slowly)
        assert not (await backups.restore(db, tmp_path / "all")).differing
        assert simulation.world.now > 2 * HOUR_MS
        for kind in KINDS:
            assert await read_keys(db, kind, kind) == KEYS

    simulate(save)
    simulate(restore, begins_ms=60_000)
