"""One run: a shop, customers, kills, and what everybody says afterwards."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.shop.buyers import Buyers
from dynamo_bench.shop.calls import Patience, channel
from dynamo_bench.shop.checks import Inspector
from dynamo_bench.shop.kill_schedule import APART, Kill, drawn, kill_all
from dynamo_bench.shop.process import OpenShop
from dynamo_bench.shop.stubs import Stubs
from dynamo_bench.shop.verdicts import verdicts
from dynamo_protos.shop import provider_pb2_grpc, vault_pb2_grpc

Tell = Callable[[str], None]


class Plan(NamedTuple):
    """What is to happen."""

    clients: int
    units: int
    """Of the one product that all of them want."""
    kills: int
    seconds: float
    """In which they happen."""
    seed: int
    closing_s: float = 15.0
    """After the last kill customers still begin purchases for so long."""
    patience_s: float = 60.0
    """After that everything must have ended. Some steps wait for half a minute after failures."""


class Outcome(NamedTuple):
    """What came of it."""

    kills: list[Kill]
    failures: Counter[str]
    """Calls that had no answer, and were repeated."""
    purchases: int
    verdicts: list[Verdict]

    @property
    def holds(self) -> bool:
        """Whether every promise was kept."""
        return all(verdict.holds for verdict in self.verdicts)


async def run(plan: Plan, directory: Path | None, tell: Tell) -> Outcome:
    """Open a shop for it; `tell` hears what is going on. Raises CannotMeasure, GaveUp."""
    tell("opening the shop")
    apart = [word for name in APART for word in ("--apart", name)]
    async with OpenShop("--stock", str(plan.units), *apart, directory=directory) as shop:
        return await bought_out(plan, shop, tell)


async def bought_out(plan: Plan, shop: OpenShop, tell: Tell) -> Outcome:
    """In a shop that has so many of the product, and a second `checkout`. Raises GaveUp."""
    async with AsyncExitStack() as stack:
        one, other, vault, provider = [
            await stack.enter_async_context(channel(address))
            for address in (
                *(shop.facts["shop"], shop.facts["apart"]["checkout"]),
                *(shop.facts["vault"], shop.facts["provider"]),
            )
        ]
        patience, services, conductor = Patience(Random(plan.seed)), Stubs(one), Stubs(one)
        conductor.checkout = Stubs(other).checkout
        cards = vault_pb2_grpc.VaultServiceStub(vault)
        buyers = Buyers([services, conductor], cards, patience, plan.seed)
        tell(f"{plan.clients} customers for {plan.units} of one product")
        kills = await _sell(plan, shop, buyers, patience, tell)
        tell("asking everybody what came of it")
        ledger = provider_pb2_grpc.ProviderServiceStub(provider)
        inspector = Inspector(services, ledger, Path(shop.facts["mails"]), patience)
        seen = await inspector.seen(buyers, [f"buyer-{n}" for n in range(plan.clients)])
        told = verdicts(plan.units, buyers, seen)
        return Outcome(kills, patience.failures, len(buyers.purchases), told)


async def _sell(
    plan: Plan, shop: OpenShop, buyers: Buyers, patience: Patience, tell: Tell
) -> list[Kill]:
    """Customers come all the time, and processes die."""

    async def later(number: int, act: Callable[[int], Awaitable[None]]) -> None:
        await asyncio.sleep(chance.uniform(0, plan.seconds * 0.8))
        await act(number)

    chance = Random(plan.seed)
    async with asyncio.TaskGroup() as group:
        customers = [
            *(group.create_task(later(number, buyers.buy)) for number in range(plan.clients)),
            *(group.create_task(later(number, buyers.leave_lying)) for number in range(plan.units)),
        ]
        kills = await kill_all(shop, drawn(plan.seed, plan.seconds, plan.kills, shop.names), tell)
        patience.until = time.monotonic() + plan.closing_s + plan.patience_s
        await asyncio.wait(customers, timeout=plan.closing_s)
        buyers.is_closing = True
    return kills
