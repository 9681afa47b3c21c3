"""The put/get load never creates siblings."""

import pytest
from fakes.table import FakeTable

from dynamo_bench.harness.load import Load

pytestmark = pytest.mark.usefixtures("counted_time")

SECONDS = 0.01


async def test_fill_is_idempotent() -> None:
    table = FakeTable()
    load = Load(table, 100, 10)
    await load.fill()
    first = dict(table.items)
    await load.fill()
    assert len(first) == 100
    assert table.items == first
    assert all([len(value) for value in values.values()] == [10] for values in first.values())


async def test_filling_again_with_another_size_replaces() -> None:
    table = FakeTable()
    await Load(table, 10, 10).fill()
    await Load(table, 10, 20).fill()
    assert [[len(v) for v in values.values()] for values in table.items.values()] == [[20]] * 10


async def test_read_all_uses_the_given_quorum() -> None:
    table = FakeTable()
    load = Load(table, 100, 10)
    await load.fill()
    table.reads.clear()
    await load.read_all(3)
    assert sorted(table.reads) == sorted((key, 3) for key in table.items)


@pytest.mark.parametrize("workload", ["put", "mixed"])
async def test_puts_replace_earlier_values(workload: str) -> None:
    table = FakeTable()
    load = Load(table, 30, 10)
    await load.fill()
    stats = await load.measure(workload, concurrency=7, seconds=SECONDS)
    assert stats.operations > 30
    assert not stats.errors
    assert {len(values) for values in table.items.values()} == {1}


@pytest.mark.parametrize("fault", ["not applied", "lost", "late"])
async def test_after_a_failed_put_the_key_is_read_again(fault: str) -> None:
    table = FakeTable([None] * 3 + [fault] * 3)
    load = Load(table, 3, 10)
    await load.fill()
    stats = await load.measure("put", concurrency=3, seconds=0.05)
    assert sum(stats.errors.values()) == 3
    assert stats.operations > 3
    assert {len(values) for values in table.items.values()} == {1}


async def test_a_second_connection_shares_the_contexts() -> None:
    table = FakeTable()
    load = Load(table, 10, 10)
    await load.fill()
    await load.with_table(table).measure("put", concurrency=2, seconds=SECONDS)
    await load.measure("put", concurrency=2, seconds=SECONDS)
    assert {len(values) for values in table.items.values()} == {1}


async def test_more_workers_than_keys_are_refused() -> None:
    with pytest.raises(ValueError, match="64 workers need at least 64 keys, got 10"):
        await Load(FakeTable(), 10, 10).measure("get", concurrency=64, seconds=SECONDS)
