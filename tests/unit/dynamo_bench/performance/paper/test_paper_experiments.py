"""Counting and tables of the experiments that use clusters."""

import asyncio
from collections import Counter

import pytest
from fakes.table import FakeItem, FakeTable

from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.performance.paper import background, buffering, coordination, versions
from dynamo_bench.performance.suites.catch_up import CatchUpCost


def stats(p999_ms: float) -> LatencyStats:
    return LatencyStats(100, 1.0, 1.0, 2.0, p999_ms, {})


class SlowTable(FakeTable):
    """Yields after each read, so that updates interleave."""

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
    shop = versions.CartUpdater(SlowTable(), "cart", counted, robots_one_in)
    await shop.open(0)
    change = shop.customer(0, versions.CARTS)
    for _ in range(5):
        await change()
    assert counted == seen


def test_shares_of_versions() -> None:
    (row,) = versions.build_table({"robots": Counter({1: 6, 2: 2, 4: 1, 9: 1})}).rows
    assert row == ["robots", 10, 0.6, 0.2, 0.0, 0.2]


def test_buffering_table_shows_the_tail_ratio() -> None:
    results = {
        ("durable", 8): [stats(10), stats(30)],
        ("buffered", 8): [stats(4), stats(6)],
    }
    assert [row[-2:] for row in buffering.build_table(results).rows] == [[20, 4], [5, 1]]


def test_coordination_table_matches_the_paper() -> None:
    results = {"the client": {"get": [stats(3)], "put": [stats(4)]}}
    assert coordination.build_table(results).rows == [["the client", 3, 4, 1, 1]]


def test_background_table_shows_medians() -> None:
    recoveries = [
        background.Recovery(stats(1), CatchUpCost(seconds, 0), stats(5)) for seconds in (2, 4, 9)
    ]
    assert background.build_table({"with": recoveries}).rows == [["with", 2, 2, 5, 0, 4]]
