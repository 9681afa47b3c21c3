"""What transactional tables do at their limits."""

import asyncio

import pytest
from fakes.memory_registers import MemoryCluster, read_whole_log, virtually

from dynamo.transactions.engine import background, change_log, indexes, registers
from dynamo.transactions.upkeep.lifecycle import LOGS_MAX
from dynamo_client import Action, Field, Index, InvalidRequest, Overloaded, Written


def increment(count: int | None) -> int:
    return (count or 0) + 1


@virtually
async def test_writes_that_wait_for_one_item() -> None:
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("hot"))
    await table.get("k")
    cluster.stores[client].requests.clear()
    updates = [table.update("k", increment) for _ in range(registers.WAITING_MAX + 5)]
    results = await asyncio.gather(*updates, return_exceptions=True)
    counts = [each.new for each in results if isinstance(each, Written)]
    assert counts == list(range(1, registers.WAITING_MAX + 1))
    assert all(isinstance(each, Overloaded) for each in results[-5:])
    assert cluster.stores[client].requests["swap"] == registers.WAITING_MAX / registers.FOLDED_MAX


@virtually
async def test_full_outbox_throttles_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registers, "OUTBOX_MAX", 3)
    cluster = MemoryCluster()
    client = cluster.connect()
    info = await client.create_table("logged", change_log=True)
    table, store = client.table(info), cluster.stores[client]
    store.refuses = lambda _, id: id == cluster.ids["tx-heads"]
    for _ in range(3):
        await table.update("k", increment)
    with pytest.raises(Overloaded):
        await table.update("k", increment)
    store.refuses = lambda *_: False
    await table.update("k", increment)
    await client.flush()
    assert [each.new for each in await read_whole_log(client, info.logs[0])] == [1, 2, 3, 4]


@virtually
async def test_small_bounds_lose_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, bound in (("REMEMBERED_BYTES_MAX", 1000), ("FINISHED_MAX", 1), ("MARKS_MAX", 2)):
        monkeypatch.setattr(registers, name, bound)
    monkeypatch.setattr(background, "TASKS_MAX", 0)
    monkeypatch.setattr(indexes, "DEAD_ROWS_MAX", 1)
    monkeypatch.setattr(change_log, "UNPUBLISHED_MAX", 1)
    cluster = MemoryCluster()
    client = cluster.connect()
    info = await client.create_table(
        "t", indexes=[Index("n", Field("n", "number"))], change_log=True
    )
    table, keys = client.table(info), [f"k{number}" for number in range(10)]
    await asyncio.gather(*(table.put(key, {"n": 0}) for key in keys))
    for count in range(1, 6):
        await client.write(Action(table, key, lambda _, n=count: {"n": n}) for key in keys)
    await client.flush()
    await client.sweep("t")
    assert len([each async for each in table.query_index("n", 5)]) == 10
    assert len(await read_whole_log(client, info.logs[0])) == 60
    assert len(cluster.list_live("tx-index.t")) <= 20  # an insert's row waits for a day


@virtually
async def test_oversized_requests_are_refused() -> None:
    client = MemoryCluster().connect()
    table = client.table(await client.create_table("t"))
    for request in (
        client.write(Action(table, f"k{number}", increment) for number in range(101)),
        client.create_table("u", indexes=[Index(f"i{number}", "f") for number in range(33)]),
        client.create_table("u", metadata=bytes(25 << 10)),
        table.put("k" * 2049, 1),
        table.put("k", 1, sort_key="s" * 1025),
    ):
        with pytest.raises(InvalidRequest):
            await request
    assert await client.list_tables() == ["t"]
    assert not [each async for each in table.scan()]


@virtually
async def test_oldest_log_is_forgotten() -> None:
    client, ids = MemoryCluster().connect(), []
    for _ in range(LOGS_MAX + 1):
        ids.append((await client.create_table("t", change_log=True)).logs[0].id)
        await client.drop_table("t")
    assert [log.id for log in await client.list_logs("t")] == ids[1:]
