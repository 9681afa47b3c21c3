"""On full disks every kind of delete works, and nothing else uses the reserve."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from scenarios.transaction_simulation.upkeep import run_upkeep
from simulator.simulated_loop import Simulation

from dynamo.config import Limits, TableConfig
from dynamo.model.types import TableId
from dynamo.operations.overload import is_disk_full
from dynamo.testing.cluster.disk import SimulatedFiles
from dynamo.testing.cluster.store import DISK_BYTES
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.runner.scenario import TABLES, TIMING, ScenarioConfig
from dynamo_client import (
    DELETE,
    Action,
    Database,
    Field,
    Index,
    InvalidRequest,
    TransactionalTable,
    Unavailable,
    UnknownTable,
)

pytestmark = pytest.mark.slow

SHAPE = ScenarioConfig(
    nodes=3,
    spares=0,
    tracks=0,
    partitions=16,
    tables=(
        *TABLES[:2],
        TableConfig("ledger", TableId(3), 3, 2, 2, "strong"),
        TableConfig("document", TableId(4), 3, 2, 2, "crdt"),
    ),
    limits=Limits(retry_window_ms=1000),
    timing=replace(TIMING, exchange_interval_ms=400, tombstone_age_ms=1500, skew_ms_max=100),
    limit_ms=40_000.0,
)
ALL = ("n1", "n2", "n3")
IN_RESERVE, NEARLY_NONE = 1000 << 10, 400 << 10
"""Free bytes above and below half of the simulated reserve."""
SECRET = "a value to get rid of"
Scenario = Callable[[Simulation, Database], Awaitable[None]]


def run(scenario: Scenario) -> None:
    Simulation(1, SHAPE).run(scenario)


def find_store(world: Simulation, node: str) -> Any:
    return world.cluster.machines[node].process.store.engine


async def fill(world: Simulation, nodes: tuple[str, ...], left: int = IN_RESERVE) -> None:
    for node in nodes:
        files = world.cluster.machines[node].disk.files
        files.capacity_bytes -= files.free_bytes() - left
    await world.passing(200)
    assert all(find_store(world, node).disk_status()["full"] for node in nodes)


def count_rows(world: Simulation, content: str = "") -> int:
    """Count the stored records and registers that contain some text."""
    rows = [row for node in ALL for row in find_store(world, node).scan(b"", b"\xff" * 9, 1 << 20)]
    return sum(content.encode() in data for _, data in rows)


async def refuse(write: Awaitable[object]) -> None:
    with pytest.raises(Unavailable) as caught:
        await write
    assert is_disk_full(caught.value), caught.value


async def create_table(db: Database, name: str, keys: str, **spec: Any) -> TransactionalTable:
    await db.transactions.create_table(name, **spec)
    table = db.transactions.table(name)
    for key in keys:
        await table.put(key, {"kind": "k", "text": SECRET})
    await db.transactions.flush()
    return table


async def read_log(db: Database, name: str) -> list[tuple[bytes, bool]]:
    (log,) = await db.transactions.list_logs(name)
    pages = [await db.transactions.read_log(log, shard) for shard in range(log.shards)]
    return sorted((each.key, each.new is None) for page in pages for each in page.records)


def delete(_: object) -> object:
    return DELETE


@pytest.mark.parametrize("full", [("n3",), ("n2", "n3"), ALL], ids=len)
def test_strong_deletes_and_expiry_are_collected_everywhere(full: tuple[str, ...]) -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        ledger = db.strong("ledger")
        version = await ledger.put("a", SECRET)
        await ledger.put("b", SECRET)
        await ledger.put("expires", SECRET, ttl=timedelta(seconds=2))
        await fill(world, full, NEARLY_NONE)
        assert (await ledger.get("a")).value == SECRET
        await ledger.delete("a", if_version=version)
        await ledger.delete("b")
        assert not (await ledger.get("a")).found
        await world.until(lambda: count_rows(world) == 0)

    run(scenario)


def test_refused_puts_store_nothing_and_work_again_with_room() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        ledger = db.strong("ledger")
        plain = await create_table(db, "plain", "ab")
        indexed = await create_table(db, "indexed", "a", indexes=[Index("by", "kind")])
        await ledger.put("a", 1)
        await fill(world, ALL)
        before = count_rows(world)
        for key in ("a", "new"):
            await refuse(ledger.put(key, "refused"))
            await refuse(db.table("session").put(key, "refused"))
            await refuse(plain.put(key, "refused"))
            await refuse(indexed.put(key, {"kind": "refused"}))
        assert count_rows(world) == before
        for kept, written in ("ab", "ba"):
            mixed = [Action(plain, kept, delete), Action(plain, written, lambda _: "refused")]
            await refuse(db.transactions.write(mixed))
            assert await plain.get(kept) is not None
        assert count_rows(world, "refused") == 0
        for machine in world.cluster.machines.values():
            machine.disk.files.capacity_bytes = DISK_BYTES
        await world.passing(200)
        await ledger.put("a", 2)
        await plain.put("a", 2)

    run(scenario)


def test_a_read_completes_on_a_full_owner_that_missed_the_value() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        await fill(world, ("n3",))
        await db.strong("ledger").put("a", 1)
        await fill(world, ALL)
        world.cluster.machines["n1"].kill()
        assert (await db.strong("ledger").get("a", timeout_ms=3000)).value == 1

    run(scenario)


@pytest.mark.parametrize("left", [IN_RESERVE, NEARLY_NONE])
def test_transactional_deletes_with_an_index_and_a_log(left: int) -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        spec = {"indexes": [Index("by", "kind")], "change_log": True}
        one = await create_table(db, "one", "abcd", **spec)
        other = await create_table(db, "other", "ab", **spec)
        await fill(world, ALL, left)
        await one.delete("a")
        await db.transactions.write([Action(one, key, delete) for key in "bc"], token="first")
        both = [Action(one, "d", delete), Action(other, "a", delete)]
        await db.transactions.write(both, token="second")
        assert await db.transactions.write(both, token="second") is None
        await db.transactions.flush()
        assert [each async for each in one.scan()] == []
        assert [each.key async for each in other.query_index("by", "k")] == [b"b"]
        await db.transactions.drop_index("other", "by")
        await db.transactions.drop_table("other")
        with pytest.raises(UnknownTable):
            await other.get("b")
        if left == NEARLY_NONE:  # the log is delayed, and loses nothing
            for machine in world.cluster.machines.values():
                machine.disk.files.capacity_bytes = DISK_BYTES
            await world.passing(200)
        await db.transactions.sweep("one")
        changes = [(key.encode(), is_delete) for key in "abcd" for is_delete in (False, True)]
        assert await read_log(db, "one") == changes

    run(scenario)


@pytest.mark.parametrize("in_nodes", [True, False])
def test_a_stalled_backfill_blocks_no_read_delete_expiry_or_drop(in_nodes: bool) -> None:
    async def maintain(world: Simulation, db: Database) -> None:
        if not in_nodes:
            await db.transactions.maintain(interval_ms=500)
        async with run_upkeep(world, Counter()):
            await asyncio.Event().wait()

    async def scenario(world: Simulation, db: Database) -> None:
        expiry = Field("until", "number")
        table = await create_table(db, "t", "abcdefgh", change_log=True, expiry=expiry)
        now_s = db.transactions._engines.renew_local().engine.store.wall_ms() // 1000
        for key in "wxyz":
            await table.put(key, {"kind": "k", "until": now_s + 2})
        await fill(world, ALL)
        await db.transactions.create_index("t", Index("by", "kind"), wait=False)
        assert (await table.get("a"))["text"] == SECRET
        await table.delete("a")
        await db.transactions.write([Action(table, key, delete) for key in "bc"])
        maintainer = asyncio.create_task(maintain(world, db))
        while len([each async for each in table._show_expired().scan()]) > 5:
            await world.passing(500)
        maintainer.cancel()
        await asyncio.wait([maintainer])
        assert (await db.transactions.describe_table("t")).building == {"by"}
        await db.transactions.drop_table("t")
        assert "tx.t" not in await db.tables()

    run(scenario)


def test_one_sibling_and_a_set_element_can_be_removed() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        cart, tags = db.table("cart"), db.table("document").set("tags")
        first = await cart.put("k", "first")
        await cart.put("k", "second")
        await tags.add("kept")
        await tags.add("removed")
        await fill(world, ALL)
        await cart.delete("k", context=first)
        await tags.remove("removed")
        await refuse(tags.add("refused"))
        assert (await cart.get("k")).values == ["second"]
        assert await tags.get() == {"kept"}

    run(scenario)


@pytest.mark.parametrize("then_full", [("n1",), ALL], ids=len)
def test_values_expire_although_a_full_owner_misses_writes(then_full: tuple[str, ...]) -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        session, ttl = db.table("session"), timedelta(seconds=3)
        await session.put("expires", SECRET, ttl=ttl, w=3)
        await session.put("rewritten", SECRET, ttl=ttl, w=3)
        await session.put("touched", "extended", ttl=ttl, w=3)
        await fill(world, ("n1",))
        await session.put("rewritten", SECRET, ttl=ttl)
        await session.put("touched", "extended", ttl=timedelta(hours=1))
        for number in range(64):
            await session.put(f"missed {number}", "missed")
        await fill(world, then_full, NEARLY_NONE)  # no reserve for the repair that GC needs
        await world.until(lambda: count_rows(world, SECRET) == 0)
        await world.passing(2000)
        assert (await session.get("touched", r=3)).value == "extended"
        assert count_rows(world, "missed") == 2 * 64

    run(scenario)


def test_full_owners_exchange_a_delete_that_one_missed_and_collect_it() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        await db.table("session").put("k", SECRET, w=3)
        await world.passing(100)
        await fill(world, ALL)
        world.cluster.machines["n3"].kill()
        await db.table("session").delete("k")
        world.cluster.machines["n3"].start()
        await world.until(lambda: world.cluster.accepting("n3") is not None)
        await world.until(lambda: count_rows(world) == 0)

    run(scenario)


def test_a_strong_table_gains_no_replicas_on_a_full_disk() -> None:
    async def scenario(world: Simulation, db: Database) -> None:
        await db.create_table("stock", conflict_rule="strong", n=1)
        await fill(world, ("n2",))
        with pytest.raises(InvalidRequest, match="n2 cannot store more"):
            await db.alter_table("stock", n=3)
        await db.alter_table("ledger", n=2)

    run(scenario)


def list_rows(world: Simulation, nodes: list[str]) -> list[bytes]:
    return [row for at in nodes for _, row in find_store(world, at).scan(b"", b"\xff" * 9, 1 << 20)]


@pytest.mark.rotating
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("recovery", ["restart", "rebuild", "replace"])
def test_full_nodes_that_missed_writes_collect_what_expired_during_an_outage(
    recovery: str, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """GC needs complete owners, so copying to a full one must not wait for GC."""

    async def scenario(world: Simulation, db: Database) -> None:
        session, machines = db.table("session"), world.cluster.machines
        *nodes, dead, spare = machines
        machines[dead].kill()
        for number in range(30):
            await session.put(f"expires {number}", SECRET, ttl="1s", timeout_ms=3000)
        await fill(world, ("n1",))
        for number in range(30):
            await session.put(f"missed {number}", "missed", w=1, timeout_ms=3000)
        monkeypatch.setattr(SimulatedFiles, "free_bytes", lambda _: IN_RESERVE)
        await world.passing(2000)
        if recovery == "replace":
            joiner = MemberFaults(world.cluster).describe_joiner(spare)
            assert (await db.change_members("replace", dead, *joiner)).verdict == "won"
        else:
            if recovery == "rebuild":
                machines[dead].lose_disk()
            machines[dead].start()
        nodes.append(spare if recovery == "replace" else dead)
        await world.until(lambda: world.cluster.machines[nodes[-1]].is_serving())
        await world.until(lambda: all(b"missed" in row for row in list_rows(world, nodes)))
        assert all(find_store(world, node).disk_status()["full"] for node in nodes)

    Simulation(1, SHAPE._replace(nodes=size, spares=1, limit_ms=30_000.0)).run(scenario)
