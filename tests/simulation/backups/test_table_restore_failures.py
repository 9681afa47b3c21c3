"""Restores of every table kind meet expired items, changed settings, errors and their own death."""

import asyncio
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from simulator.simulated_loop import Simulation

from dynamo.limits import Limits
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.transactions.dynamodb.definition import (
    IndexDefinition,
    TableDefinition,
    Transition,
    load_definition,
)
from dynamo_client import Database, Field, Index, InvalidRequest, ValueTooLarge, backups
from dynamo_client.backups.restoring import table_shares
from dynamo_client.backups.single_table import LocationError

pytestmark = pytest.mark.slow

PLAIN = ("siblings", "lww", "strong", "crdt")
KINDS = (*PLAIN, "native", "dynamodb")
"""Each is also the name of a table of that kind."""
SMALL = Limits(value_bytes_max=400_000, siblings_max=10)
ORDERS = TableDefinition(
    (("id", "S"),),
    (IndexDefinition("by-text", (("text", "S"),), True, "ALL"),),
    stream_view="NEW_IMAGE",
    ttl_attribute="until",
)


def simulate(
    scenario: Callable[[Simulation, Database], Awaitable[None]], begins_ms: float = 0, **shape: Any
) -> None:
    config = ScenarioConfig(nodes=3, spares=0, partitions=4, limit_ms=600_000, **shape)
    Simulation(0, config, begins_ms=begins_ms).run(scenario)


async def create(db: Database, kind: str, **settings: Any) -> None:
    if kind in PLAIN:
        await db.create_table(kind, conflict_rule=kind, timeout_ms=5000, **settings)
    elif kind == "native":
        indexes, expiry = [Index("by-text", "text")], Field("until", "number")
        await db.transactions.create_table(kind, indexes=indexes, expiry=expiry, change_log=True)
    else:
        await db.transactions.create_table(kind, **ORDERS.to_spec()._asdict())


async def put(db: Database, kind: str, key: str, ttl_s: int, text: str = "text") -> None:
    until, ttl = db.time_ms() // 1000 + ttl_s, f"{ttl_s}s"
    if kind == "crdt":
        await db.table(kind).map(key, ttl=ttl).register("text").put(text)
    elif kind in PLAIN:
        await (db.strong if kind == "strong" else db.table)(kind).put(key, text, ttl=ttl)
    elif kind == "native":
        await db.transactions.table(kind).put(key, {"text": text, "until": until})
    else:
        item = {"id": {"S": key}, "text": {"S": text}, "until": {"N": str(until)}}
        await db.transactions.table(kind).put(key, item)


async def read_keys(db: Database, kind: str, name: str) -> set[str]:
    """Return the keys that are left once the expiry has done its work."""
    if kind in PLAIN:
        await db.tables()
        table = (db.strong if kind == "strong" else db.table)(name)
        return {each.key.decode() async for each in table.scan()}
    await db.transactions.sweep(name)
    return {each.key.decode() async for each in db.transactions.table(name).scan()}


def list_expired(caplog: pytest.LogCaptureFixture) -> dict[str, int]:
    found = re.findall(r"(\w+): the expiry of (\d+) item.*--ignore-ttl", caplog.text)
    caplog.clear()
    return {table: int(count) for table, count in found}


async def list_restores(db: Database) -> list[Any]:
    return [each for node in (await db.status())["nodes"].values() for each in node["restores"]]


async def save_expiring_items(simulation: Simulation, db: Database, snapshot: Path) -> None:
    for kind in KINDS:
        await create(db, kind)
    for kind in PLAIN:
        await put(db, kind, "gone before", 1)
    await simulation.passing(7000)  # a document lives for several clock skews
    for kind in KINDS:
        await put(db, kind, "wrong", 8)
        await put(db, kind, "later", 500)
    await backups.snapshot(db, snapshot)
    await simulation.passing(9000)


def test_a_wrong_expiry_is_reported_and_can_be_undone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    snapshot = tmp_path / "all"

    async def scenario(simulation: Simulation, db: Database) -> None:
        await save_expiring_items(simulation, db, snapshot)
        for kind in KINDS:
            await backups.restore_table(db, snapshot, kind, as_table=f"{kind}-a")
            assert list_expired(caplog) == {kind: 1}
            assert await read_keys(db, kind, f"{kind}-a") == {"later"}
            await backups.restore_table(db, snapshot, kind, as_table=f"{kind}-b", ignore_ttl=True)
            assert not list_expired(caplog)
            assert await read_keys(db, kind, f"{kind}-b") == {"wrong", "later"}
        for kind in PLAIN:
            await db.alter_table(kind, ttl="1s", timeout_ms=5000)
            await backups.restore_table(db, snapshot, kind, overwrite=True, ignore_ttl=True)
        await simulation.passing(2000)
        for kind in PLAIN:
            assert await read_keys(db, kind, kind) == {"wrong", "later"}
        copy = await db.transactions.describe_table("dynamodb-b")
        assert load_definition(copy.spec.metadata).ttl_attribute is None
        with pytest.raises(InvalidRequest, match="turn off its TTL"):
            await backups.restore_table(db, snapshot, "dynamodb", overwrite=True, ignore_ttl=True)
        assert not await list_restores(db)

    async def restore_cluster(_: Simulation, db: Database) -> None:
        assert not (await backups.restore(db, snapshot)).differing
        assert list_expired(caplog) == dict.fromkeys(KINDS, 1)

    simulate(scenario)
    simulate(restore_cluster, begins_ms=60_000)


def test_limits_that_were_lowered_do_not_block_a_restore(tmp_path: Path) -> None:
    async def scenario(_: Simulation, db: Database) -> None:
        limits = {"value_bytes_max": 100, "siblings_max": 1}
        for kind in PLAIN:
            await create(db, kind)
            for text in ("a" * 500, "b" * 500):
                await put(db, kind, "large", 500, text)
        await backups.snapshot(db, tmp_path / "before")
        for kind in PLAIN:
            await db.alter_table(kind, **limits, timeout_ms=5000)
        await backups.snapshot(db, tmp_path / "after")
        for kind in PLAIN:
            await backups.restore_table(db, tmp_path / "before", kind, overwrite=True)
            await backups.restore_table(db, tmp_path / "after", kind, as_table=f"{kind}-copy")
            assert await read_keys(db, kind, f"{kind}-copy") == {"large"}
            for name in (kind, f"{kind}-copy"):
                assert (await db.tables())[name].items() >= limits.items()
            with pytest.raises(ValueTooLarge):
                await put(db, kind, "new", 500, "c" * 500)
        assert len((await db.table("siblings-copy").get("large")).values) == 2

    simulate(scenario)


def test_a_cluster_with_lower_limits_takes_what_it_can_and_keeps_no_table_closed(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def save(_: Simulation, db: Database) -> None:
        await create(db, "siblings", value_bytes_max=900_000, siblings_max=50)
        await put(db, "siblings", "small", 500)
        for name in ("cart", "session"):
            await db.table(name).put("huge", "x" * 500_000, timeout_ms=5000)
        await backups.snapshot(db, tmp_path / "all")

    async def scenario(_: Simulation, db: Database) -> None:
        await backups.restore_table(db, tmp_path / "all", "siblings")
        assert await read_keys(db, "siblings", "siblings") == {"small"}
        assert "had siblings_max=50" in caplog.text
        for table, target in (("cart", "copy"), ("session", None)):
            with pytest.raises(ValueTooLarge, match=r"cluster\.yml"):
                await backups.restore_table(db, tmp_path / "all", table, as_table=target)
        assert not await list_restores(db)
        assert "copy" not in await db.tables()
        await db.table("session").put("open", True)
        assert not (await backups.restore(db, tmp_path / "all", discard_existing=True)).differing
        assert len((await db.table("cart").get("huge", timeout_ms=5000)).value) == 500_000

    simulate(save)
    simulate(scenario, begins_ms=60_000, limits=SMALL)


def test_an_outage_leaves_the_table_closed_with_its_settings_and_says_how_to_go_on(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: object) -> None:
        raise LocationError("the bucket is away")

    async def scenario(_: Simulation, db: Database) -> None:
        await create(db, "lww", value_bytes_max=100)
        await backups.snapshot(db, tmp_path / "all")
        monkeypatch.setattr(table_shares, "copy_values", fail)
        with pytest.raises(LocationError):
            await backups.restore_table(db, tmp_path / "all", "lww", ignore_ttl=True)
        assert "--abort --table lww" in caplog.text
        meanwhile = await backups.snapshot(db, tmp_path / "meanwhile")
        assert [t["value_bytes_max"] for t in meanwhile.tables if t["name"] == "lww"] == [100]
        with pytest.raises(InvalidRequest, match="with --ignore-ttl"):
            await backups.restore_table(db, tmp_path / "all", "lww")
        assert await backups.abort_restore(db, "lww")
        assert (await db.tables())["lww"]["value_bytes_max"] == 100

    simulate(scenario)


@pytest.mark.rotating
@pytest.mark.parametrize("kind", ["siblings", "dynamodb"])
@pytest.mark.parametrize("points", [5, pytest.param(30, marks=pytest.mark.long)])
def test_a_restore_that_dies_at_any_moment_can_be_resumed_or_given_up(
    kind: str, points: int, tmp_path: Path
) -> None:
    snapshot = tmp_path / "all"

    async def scenario(simulation: Simulation, db: Database) -> None:
        async def restore(db: Database) -> None:
            await backups.restore_table(db, snapshot, kind, as_table=name, overwrite=True)

        async def kill(work: Callable[[Database], Awaitable[object]], after_ms: float) -> None:
            async with db.clone() as doomed:
                task = asyncio.ensure_future(work(doomed))
                await asyncio.wait([task], timeout=after_ms / 1000)
                task.cancel()
                await asyncio.wait([task])
            await simulation.passing(200)

        await create(db, kind)
        await put(db, kind, "k", 500)
        if kind == "dynamodb":
            protected = replace(ORDERS, is_protected=True).to_spec()
            await db.transactions.alter_table(kind, lambda _: protected)
        await backups.snapshot(db, snapshot)
        name, began_ms, closed = "timed", simulation.world.now, 0
        await restore(db)
        step_ms = (simulation.world.now - began_ms) / (points + 1)
        evenly = range(1, points + 1)
        for at, point in enumerate([*evenly, *(each - 0.5 for each in evenly)]):
            if at >= points and closed >= points // 2:  # else too few found the table closed
                break
            name = f"resumed{at}"
            await kill(restore, point * step_ms)
            await restore(db)
            assert await read_keys(db, kind, name) == {"k"}
            name = f"aborted{at}"
            await kill(restore, point * step_ms)
            if await list_restores(db):
                closed += 1
                await kill(lambda db: backups.abort_restore(db, name), point * step_ms / 2)  # noqa: B023
                await backups.abort_restore(db, name)
                assert not {name, f"tx.{name}"} & (await db.tables()).keys()
            assert not await list_restores(db)
        assert closed >= points // 2

    simulate(scenario)


def test_a_copy_of_a_table_that_a_gateway_was_filling_serves_requests(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(_: Simulation, db: Database) -> None:
        filling = replace(ORDERS, transition=Transition("CREATING", "a job"))
        await db.transactions.create_table("orders", **filling.to_spec()._asdict())
        await backups.snapshot(db, tmp_path / "all")
        with pytest.raises(InvalidRequest, match="gateway is filling"):
            await backups.restore_table(db, tmp_path / "all", "orders")
        await backups.restore_table(db, tmp_path / "all", "orders", as_table="copy")
        assert "may lack items" in caplog.text
        copy = await db.transactions.describe_table("copy")
        assert load_definition(copy.spec.metadata) == ORDERS

    simulate(scenario)
