"""`read_ahead` keeps the order, bounds its lead, and leaves no task behind."""

import asyncio

import pytest

from dynamo_client.transfer.progress import read_ahead


async def count(produced, end, error=None):
    for number in range(end):
        produced.append(number)
        yield number
    if error:
        raise error


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


async def test_the_source_runs_ahead_by_the_count():
    produced, taken = [], []
    async with read_ahead(count(produced, 10), 3) as numbers:
        async for number in numbers:
            taken.append(number)
            await settle()
            assert len(produced) == min(len(taken) + 3, 10)
    assert taken == [*range(10)]


async def test_an_error_follows_the_items_before_it():
    async with read_ahead(count([], 2, KeyError()), 5) as numbers:
        await settle()
        assert [await anext(numbers), await anext(numbers)] == [0, 1]
        with pytest.raises(KeyError):
            await anext(numbers)


async def test_leaving_early_ends_the_task():
    before = asyncio.all_tasks()
    async with read_ahead(count([], 100), 2) as numbers:
        await anext(numbers)
        await settle()
    assert asyncio.all_tasks() <= before
