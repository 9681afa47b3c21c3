"""The warm-up of a store that has a just-in-time compiler."""

from itertools import count, repeat

import pytest

from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.performance.other_stores.adapter import Batching, StoreAdapter
from dynamo_bench.performance.other_stores.comparison import StoreComparisonPlan, warm_up_all
from dynamo_bench.performance.other_stores.warm_up import WarmUp, warm_up


def make_load(rates):
    rates = iter(rates)

    async def load(seconds):
        return LatencyStats(round(next(rates) * seconds), seconds, 1.0, 1.0, 1.0, {})

    return load


async def test_the_warm_up_ends_once_the_rate_stops_rising():
    rates = [100, 200, 400, 410, 400, 800, 1000, 1020, 990, 1010, 1000]
    done = await warm_up([make_load([*rates, 5])], 600, print)
    assert done.is_steady
    assert done.as_json() == {"steady": True, "seconds": 22, "ops_per_s": rates}
    assert "was steady" in done.describe("Cassandra")


@pytest.mark.parametrize(
    "rates", [count(100, 100), count(2000, -200), repeat(0)], ids=["rising", "falling", "failing"]
)
async def test_a_rate_that_is_not_steady_is_reported_at_the_time_limit(rates):
    """Steady batches must not hide the single calls, whose rate is far lower."""
    done = await warm_up([make_load(rates), make_load(repeat(100_000))], 26, print)
    assert (done.is_steady, done.seconds) == (False, 24)
    assert "not steady" in done.describe("Cassandra")


def test_one_slow_pass_does_not_hide_a_rise():
    assert not WarmUp(72, [2464, 2671, 3026, 2228, 3044, 3252]).is_steady


async def test_a_short_limit_shortens_the_only_pass():
    done = await warm_up([make_load(repeat(100)), make_load(repeat(100))], 1, print)
    assert (done.is_steady, done.seconds) == (False, 1)


@pytest.mark.usefixtures("counted_time")
async def test_only_a_store_that_needs_it_is_warmed_with_every_load():
    calls = set()

    def make_store(name, needs_warm_up):
        def record(kind):
            async def call(*_):
                calls.add((name, kind))

            return call

        batching = Batching("lists", record("batch get"), record("batch put"))
        store = StoreAdapter(name, "", "", "", record("get"), record("put"), batching)
        return store._replace(needs_warm_up=needs_warm_up)

    plan = StoreComparisonPlan(1, 1, keys=40, value_bytes=1, in_flight=1, warm_up_s_max=0.01)
    done = await warm_up_all([make_store("c", False), make_store("jvm", True)], plan, print)
    assert list(done) == ["jvm"]
    assert calls == {("jvm", kind) for kind in ("get", "put", "batch get", "batch put")}
