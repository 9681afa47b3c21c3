"""How fast a shop is while a node dies, and up to which rate it stays so.

20 actions a second ─▶ both hold? ─▶ half as many more, and so on, until one does not
                                 ─▶ halfway between the last two, as often as asked for

Every cell is a run of its own in the same shop: some seconds until as many check out as begin, then
those that count, with `kill -9` of a node after a third of them.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.load.arrivals import arrivals, open_loop
from dynamo_bench.harness.measure import Figures
from dynamo_bench.shop.calls import Patience, channel
from dynamo_bench.shop.process import NODES, OpenShop
from dynamo_bench.shop.shoppers import ACTIONS, Shoppers
from dynamo_bench.shop.stubs import Stubs
from dynamo_bench.suites.scale import Check
from dynamo_protos.shop import vault_pb2_grpc

CHECKOUT_P99_MS, ADD_P99_MS = 500.0, 50.0
WARM_S = 2.0 * len(ACTIONS)
"""Until every page has its share of shoppers."""
KILL_AT = 1 / 3
"""Of the seconds that count."""
STEP = 1.5
REST_S = 5.0
"""Between two cells: purchases end, and a killed node catches up."""
PATIENCE_S = 20.0
"""After the last action."""


class Plan(NamedTuple):
    """What is measured."""

    rate: float = 20.0
    seconds: float = 60.0
    climbs: bool = True
    halvings: int = 2


class Cell(NamedTuple):
    """One rate."""

    rate: float
    figures: dict[str, Figures]

    def checks(self) -> list[Check]:
        """What was promised."""
        return [
            _check("checkout p99", self.figures["checkout"], CHECKOUT_P99_MS),
            _check("cart add p99", self.figures["add"], ADD_P99_MS),
            Check("failed", self.failed, "", "0", not self.failed),
        ]

    @property
    def failed(self) -> int:
        """Actions that had no good end."""
        return sum(sum(each.errors.values()) for each in self.figures.values())

    @property
    def holds(self) -> bool:
        """Whether all of it was kept."""
        return all(check.holds for check in self.checks())


async def measure(plan: Plan, directory: Path | None, tell: Callable[[str], None]) -> list[Cell]:
    """All cells in the order measured; the first has the rate asked for. Raises CannotMeasure."""
    tell("opening the shop")
    async with (
        OpenShop(directory=directory) as shop,
        channel(shop.facts["shop"]) as services,
        channel(shop.facts["vault"]) as vault,
    ):
        stubs, cards = Stubs(services), vault_pb2_grpc.VaultServiceStub(vault)
        cells: list[Cell] = []

        async def cell(rate: float) -> bool:
            tell(f"{rate:.0f} actions a second for {plan.seconds:.0f} s")
            patience = Patience(Random(len(cells)), pause_s=0.02)
            shoppers = Shoppers(stubs, cards, patience, rate, len(cells))
            await _run(shop, shoppers, patience, rate, plan.seconds, NODES[len(cells) % 3])
            cells.append(Cell(rate, shoppers.figures(plan.seconds)))
            await asyncio.sleep(REST_S)
            return cells[-1].holds

        if await cell(plan.rate) and plan.climbs:
            await climb(plan, cell)
        return cells


async def climb(plan: Plan, cell: Callable[[float], Awaitable[bool]]) -> None:
    """Find the highest rate that holds."""
    good, bad = plan.rate, plan.rate * STEP
    while await cell(bad):
        good, bad = bad, bad * STEP
    for _ in range(plan.halvings):
        middle = (good + bad) / 2
        good, bad = (middle, bad) if await cell(middle) else (good, middle)


async def _run(
    shop: OpenShop, shoppers: Shoppers, patience: Patience, rate: float, seconds: float, node: str
) -> None:
    await shoppers.learn()
    begin_s = time.monotonic()
    shoppers.measured_from = begin_s + WARM_S
    patience.until = begin_s + WARM_S + seconds + PATIENCE_S
    async with asyncio.TaskGroup() as group:
        intended = arrivals(Random(rate), rate, WARM_S + seconds)
        group.create_task(open_loop(shoppers.act, intended, begin_s, time.monotonic))
        await asyncio.sleep(WARM_S + seconds * KILL_AT)
        shop.kill(node)


def _check(name: str, found: Figures, most_ms: float) -> Check:
    holds = found.operations > 0 and found.p99_ms < most_ms
    return Check(name, found.p99_ms, "ms", f"< {most_ms:.0f}", holds)
