"""Measures shop latency during a node failure, and the highest rate that meets the targets.

Each rate gets a warm-up and a measured period, with a node killed a third of the way in. The rate
grows by STEP until a target is missed, then is bisected.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cpu import read_busy_s
from dynamo_bench.harness.measure import LatencyStats
from dynamo_bench.harness.output import Check
from dynamo_bench.shop.calls import Retrier, channel
from dynamo_bench.shop.process import NODES, ShopProcess
from dynamo_bench.shop.shoppers import ACTIONS, Shoppers
from dynamo_bench.shop.stubs import Stubs
from dynamo_protos.shop import vault_pb2_grpc

CHECKOUT_P99_MS, ADD_P99_MS, SEARCH_P99_MS = 500.0, 50.0, 100.0
WARM_S = 2.0 * len(ACTIONS)
"""Long enough for shoppers to spread over all pages."""
KILL_AT = 1 / 3
STEP = 1.5
REST_S = 5.0
"""Pause between rates, for purchases to finish and the killed node to catch up."""
DRAIN_S = 20.0
"""Time allowed for retries after the last action."""


class LatencyPlan(NamedTuple):
    rate: float = 20.0
    seconds: float = 60.0
    climbs: bool = True
    halvings: int = 2


class RateResult(NamedTuple):
    rate: float
    stats: dict[str, LatencyStats]
    busy_cores: float = 0.0
    """The whole machine's average while the rate was measured."""

    def checks(self) -> list[Check]:
        return [
            _check("checkout p99", self.stats["checkout"], CHECKOUT_P99_MS),
            _check("cart add p99", self.stats["add"], ADD_P99_MS),
            _check("search p99", self.stats["search"], SEARCH_P99_MS),
            Check("failed", self.failed, "", "0", not self.failed),
        ]

    @property
    def failed(self) -> int:
        return sum(sum(each.errors.values()) for each in self.stats.values())

    @property
    def holds(self) -> bool:
        return all(check.holds for check in self.checks())


async def measure(
    plan: LatencyPlan,
    directory: Path | None,
    log: Callable[[str], None],
    executable: Path | None = None,
) -> list[RateResult]:
    """Return results in measurement order, starting at `plan.rate`. Raises CannotMeasure."""
    log("starting the shop")
    async with (
        ShopProcess(directory=directory, executable=executable) as shop,
        channel(shop.facts["shop"]) as services,
        channel(shop.facts["vault"]) as vault,
    ):
        stubs, cards = Stubs(services), vault_pb2_grpc.VaultServiceStub(vault)
        results: list[RateResult] = []

        async def try_rate(rate: float) -> bool:
            log(f"{rate:.0f} actions per second for {plan.seconds:.0f} s")
            retrier = Retrier(Random(len(results)), pause_s=0.02)
            shoppers = Shoppers(stubs, cards, retrier, rate, len(results))
            node = NODES[len(results) % 3]
            busy_cores = await _run(shop, shoppers, retrier, rate, plan.seconds, node)
            results.append(RateResult(rate, shoppers.stats(plan.seconds), busy_cores))
            await asyncio.sleep(REST_S)
            return results[-1].holds

        if await try_rate(plan.rate) and plan.climbs:
            await search_max_rate(plan, try_rate)
        return results


async def search_max_rate(plan: LatencyPlan, try_rate: Callable[[float], Awaitable[bool]]) -> None:
    good, bad = plan.rate, plan.rate * STEP
    while await try_rate(bad):
        good, bad = bad, bad * STEP
    for _ in range(plan.halvings):
        middle = (good + bad) / 2
        good, bad = (middle, bad) if await try_rate(middle) else (good, middle)


async def _run(
    shop: ShopProcess, shoppers: Shoppers, retrier: Retrier, rate: float, seconds: float, node: str
) -> float:
    """Return the average number of busy cores."""
    await shoppers.load_products()
    begin_s = time.monotonic()
    shoppers.measured_from = begin_s + WARM_S
    retrier.until = begin_s + WARM_S + seconds + DRAIN_S
    async with asyncio.TaskGroup() as group:
        intended = arrivals(Random(rate), rate, WARM_S + seconds)
        group.create_task(open_loop(shoppers.act, intended, begin_s, time.monotonic))
        await asyncio.sleep(WARM_S)
        before_s = read_busy_s()
        await asyncio.sleep(seconds * KILL_AT)
        shop.kill(node)
        await asyncio.sleep(seconds * (1 - KILL_AT))
        busy_s = read_busy_s() - before_s
    return busy_s / seconds


def _check(name: str, measured: LatencyStats, limit_ms: float) -> Check:
    holds = measured.operations > 0 and measured.p99_ms < limit_ms
    return Check(name, measured.p99_ms, "ms", f"< {limit_ms:.0f}", holds)
