"""What the experiments on clusters count, and how their tables read."""

import asyncio
from collections import Counter

import pytest
from fake_table import FakeItem, FakeTable

from dynamo_bench.harness.measure import Figures
from dynamo_bench.paper import background, buffering, coordination, versions
from dynamo_bench.suites.catch_up import CaughtUp


def figures(p999_ms: float) -> Figures:
    return Figures(100, 1.0, 1.0, 2.0, p999_ms, {})


class SlowTable(FakeTable):
    """Others have their turn between a read and the write after it."""

    async def get(
        self, key: str | bytes, *, sort_key: str | bytes = b"", r: int | None = None
    ) -> FakeItem:
        item = await super().get(key, sort_key=sort_key, r=r)
        await asyncio.sleep(0)
        return item


@pytest.mark.parametrize(("robots_one_in", "seen"), [(0, {1: 5}), (1, {1: 2, 2: 8})])
async def test_only_concurrent_writers_make_versions(
    robots_one_in: int, seen: dict[int, int]
) -> None:
    counted = Counter[int]()
    shop = versions.Shop(SlowTable(), "cart", counted, robots_one_in)
    await shop.open(0)
    change = shop.customer(0, versions.CARTS)
    for _ in range(5):
        await change()
    assert counted == seen


def test_shares_of_versions() -> None:
    (row,) = versions.table_of({"robots": Counter({1: 6, 2: 2, 4: 1, 9: 1})}).rows
    assert row == ["robots", 10, 0.6, 0.2, 0.0, 0.2]


def test_durability_costs_so_many_times_the_buffered_tail() -> None:
    found = {("durable", 8): [figures(10), figures(30)], ("buffered", 8): [figures(4), figures(6)]}
    assert [row[-2:] for row in buffering.table_of(found).rows] == [[20, 4], [5, 1]]


def test_the_table_of_coordination_has_the_papers_shape() -> None:
    found = {"the client": {"get": [figures(3)], "put": [figures(4)]}}
    assert coordination.table_of(found).rows == [["the client", 3, 4, 1, 1]]


def test_returns_are_told_by_their_medians() -> None:
    returns = [
        background.Return(figures(1), CaughtUp(seconds, 0), figures(5)) for seconds in (2, 4, 9)
    ]
    assert background.table_of({"with": returns}).rows == [["with", 2, 2, 5, 0, 4]]
