"""Sells out a product while killing the shop's processes, then audits the result."""

import asyncio
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.harness.logs import Log
from dynamo_bench.shop.buyers import Buyers, Wait
from dynamo_bench.shop.calls import Retrier, channel
from dynamo_bench.shop.checks import Inspector
from dynamo_bench.shop.kill_schedule import (
    SEPARATE_SERVICES,
    Kill,
    KillableShop,
    draw_kills,
    kill_all,
)
from dynamo_bench.shop.process import ShopProcess
from dynamo_bench.shop.stubs import Stubs
from dynamo_bench.shop.verdicts import build_verdicts
from dynamo_protos.shop import provider_pb2_grpc, vault_pb2_grpc

ARRIVING = 0.8
"""The share of the period in which customers arrive."""
RUSH_EVERY, RUSH_S = 11, 0.5
"""Some customers arrive just before an outage, so that it interrupts purchases."""


class ShopChaosPlan(NamedTuple):
    """Parameters of a run. Field names are keys in JSON output."""

    clients: int
    units: int
    """Initial stock of the contended product."""
    kills: int
    seconds: float
    """The period over which kills are spread."""
    seed: int
    closing_s: float = 15.0
    """How long after the last kill customers may still start purchases."""
    patience_s: float = 60.0
    """Further time for everything to finish; some saga steps back off for 30 s."""


class ShopChaosResult(NamedTuple):
    kills: list[Kill]
    failures: Counter[str]
    """Retried calls by gRPC status."""
    purchases: int
    verdicts: list[Verdict]
    waits: list[Wait]


async def run(plan: ShopChaosPlan, directory: Path | None, log: Log, logs: Path) -> ShopChaosResult:
    """Start a shop whose output goes to `logs`, run the plan, and then the cart faults.

    Raises CannotMeasure.
    """
    log("starting the shop")
    apart = [word for name in SEPARATE_SERVICES for word in ("--apart", name)]
    options = "--stock", str(plan.units), *apart
    async with ShopProcess(*options, directory=directory, log=logs / "shop.log") as shop:
        result = await sell_out(plan, shop, log)
    from dynamo_bench.shop.zones.cart_faults import run_cart_faults  # needs the shop extra

    return result._replace(verdicts=result.verdicts + await run_cart_faults(directory, log, logs))


async def sell_out(
    plan: ShopChaosPlan, shop: KillableShop, log: Log, outage: Kill | None = None
) -> ShopChaosResult:
    """Run the plan on a shop with `plan.units` in stock. `outage` replaces the random kills."""
    async with AsyncExitStack() as stack:
        one, other, vault, provider = [
            await stack.enter_async_context(channel(address))
            for address in (
                shop.facts["shop"],
                shop.facts["apart"].get("checkout", shop.facts["shop"]),
                shop.facts["vault"],
                shop.facts["provider"],
            )
        ]
        retrier, services, second_checkout = Retrier(Random(plan.seed)), Stubs(one), Stubs(one)
        second_checkout.checkout = Stubs(other).checkout
        cards = vault_pb2_grpc.VaultServiceStub(vault)
        buyers = Buyers([services, second_checkout], cards, retrier, plan.seed)
        await buyers.prepare_shop()
        log(f"{plan.clients} customers for {plan.units} of one product")
        kills = await _sell(plan, shop, outage, buyers, retrier, log)
        log("auditing orders, stock, payments and mail")
        ledger = provider_pb2_grpc.ProviderServiceStub(provider)
        inspector = Inspector(services, ledger, Path(shop.facts["mails"]), retrier)
        seen = await inspector.seen(buyers, [f"buyer-{n}" for n in range(plan.clients)])
        results = build_verdicts(plan.units, buyers, seen)
        return ShopChaosResult(
            kills, retrier.failures, len(buyers.purchases), results, buyers.waits
        )


async def _sell(
    plan: ShopChaosPlan,
    shop: KillableShop,
    outage: Kill | None,
    buyers: Buyers,
    retrier: Retrier,
    log: Log,
) -> list[Kill]:

    async def start_later(number: int, act: Callable[[int], Awaitable[None]]) -> None:
        if outage and number % RUSH_EVERY == 0:
            await asyncio.sleep(outage.at_s - rng.uniform(0, RUSH_S))
        else:
            await asyncio.sleep(rng.uniform(0, plan.seconds * ARRIVING))
        await act(number)

    rng, buyers.opened_s = Random(plan.seed), time.monotonic()
    async with asyncio.TaskGroup() as group:
        customers = [
            *(group.create_task(start_later(number, buyers.buy)) for number in range(plan.clients)),
            *(
                group.create_task(start_later(number, buyers.abandon_reservation))
                for number in range(plan.units)
            ),
        ]
        drawn = draw_kills(plan.seed, plan.seconds, plan.kills, shop.names)
        kills = await kill_all(shop, [outage] if outage else drawn, log)
        await asyncio.sleep(max(0, buyers.opened_s + plan.seconds * ARRIVING - time.monotonic()))
        retrier.until = time.monotonic() + plan.closing_s + plan.patience_s
        await asyncio.wait(customers, timeout=plan.closing_s)
        buyers.is_closing = True
    return kills
