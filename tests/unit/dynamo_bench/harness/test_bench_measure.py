"""Closed-loop measurement and its statistics."""

import asyncio
from collections import Counter

import pytest

from dynamo.errors import Code, Failure, Overloaded
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.measure import closed_loop, compute_stats

pytestmark = pytest.mark.usefixtures("counted_time")


def test_percentiles() -> None:
    result = compute_stats([n / 1000 for n in range(1, 1001)], 2.0, Counter())
    assert result.ops_per_s == 500
    assert result.p50_ms == pytest.approx(500, rel=0.001)
    assert result.p99_ms == pytest.approx(990, rel=0.001)
    assert result.p999_ms == pytest.approx(999, rel=0.001)


def test_json_fields() -> None:
    json = compute_stats([0.001, 0.002], 1.0, Counter({"overloaded": 3})).as_json()
    assert json["ops_per_s"] == 2.0
    assert json["errors"] == {"overloaded": 3}
    assert {"p50_ms", "p99_ms", "p999_ms"} <= set(json)


def test_empty_measurement_has_zero_rate() -> None:
    assert compute_stats([], 0.0, Counter()).as_json()["ops_per_s"] == 0.0


async def test_every_worker_runs_and_failures_count_by_kind() -> None:
    done: Counter[str] = Counter()

    async def good() -> None:
        done["good"] += 1
        await asyncio.sleep(0)

    async def bad() -> None:
        done["bad"] += 1
        raise Overloaded(Failure(Code.OVERLOADED))

    result = await closed_loop([good, good, bad], 0.02)
    assert result.operations == done["good"] > 0
    assert result.errors == {"overloaded": done["bad"]}


async def test_unexpected_exceptions_count_as_errors() -> None:
    async def broken() -> None:
        raise KeyError("k")

    result = await closed_loop([broken], 0.001)
    assert set(result.errors) == {"KeyError"}


async def test_for_each_bounds_concurrency_and_unwraps_errors() -> None:
    running, most = 0, 0

    async def do(number: int) -> None:
        nonlocal running, most
        running += 1
        most = max(most, running)
        await asyncio.sleep(0)
        running -= 1
        if number == 50:
            raise ValueError("fifty")

    await for_each(range(50), do, in_flight=7)
    assert most == 7
    with pytest.raises(ValueError, match="fifty"):
        await for_each(range(100), do, in_flight=7)
