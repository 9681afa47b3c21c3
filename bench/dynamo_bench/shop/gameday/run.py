"""Start a shop, calibrate the load, play the phases and audit the result."""

import asyncio
import gc
import os
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict, have_passed
from dynamo_bench.harness.arrivals import arrivals, open_loop
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.logs import Log
from dynamo_bench.shop.buyers import PRODUCT
from dynamo_bench.shop.calls import Retrier, channel
from dynamo_bench.shop.checks import Inspector
from dynamo_bench.shop.gameday import report
from dynamo_bench.shop.gameday.client import HttpClient
from dynamo_bench.shop.gameday.memory import MemoryWatch
from dynamo_bench.shop.gameday.phases import BROWSING_SERVICE, CAPACITY, FAULT_SHARE, PHASES
from dynamo_bench.shop.gameday.visitors import PURCHASE_SHARE, SCARCE_SHARE, Outcome, Visitors
from dynamo_bench.shop.process import ShopProcess
from dynamo_bench.shop.stubs import Stubs
from dynamo_bench.shop.verdicts import check_sales
from dynamo_protos.shop import config_pb2, inventory_pb2, provider_pb2_grpc

STOCK = 1_000_000
WARM_UP_PURCHASES, WARM_UP_S = 4, 2.0
CALIBRATION_S, CALIBRATION_CLIENTS = 4.0, 12
REST_S = 6.0
"""Lets features return after the calibration."""
AUDIT_S = 180.0
TOKEN_REFRESH_S = 200.0
"""Below the lifetime of an access token."""


class GamedayPlan(NamedTuple):
    rate: float | None
    """Visits per second at the base; None to calibrate it."""
    seconds: float
    accounts: int
    seed: int


class GamedayResult(NamedTuple):
    base_rate: float
    phases: list[report.PhaseResult]
    checkout_p99_ms: float | None
    memory_bytes: int
    targets: list[Verdict]
    audit: list[Verdict]

    @property
    def holds(self) -> bool:
        return have_passed([*self.targets, *self.audit])


async def run(plan: GamedayPlan, directory: Path | None, log: Log) -> GamedayResult:
    """Raises CannotMeasure."""
    for name in ("DYNAMO_RATE_LIMIT", "DYNAMO_SIGN_IN_LIMIT"):  # all visitors share one address
        os.environ[name] = "1000000/second"
    log("starting the shop")
    async with AsyncExitStack() as stack:
        options = ("--stock", str(STOCK), "--apart", BROWSING_SERVICE)
        shop = await stack.enter_async_context(ShopProcess(*options, directory=directory))
        services = Stubs(await stack.enter_async_context(channel(shop.facts["shop"])))
        provider = await stack.enter_async_context(channel(shop.facts["provider"]))
        http, memory = HttpClient(shop.facts["gateway"]), MemoryWatch(shop.facts["pid"])
        visitors, retrier = Visitors(http, plan.seed), Retrier(Random(plan.seed))
        stack.callback(http.close)
        for work in (memory.run(), _refresh_tokens(visitors)):
            stack.callback(asyncio.create_task(work).cancel)

        # Shipping and mail belong to the measured load, and the audit waits for them.
        window = config_pb2.SetSettingRequest(name="warehouse.cancel_window_s", value="0")
        retrier.until = time.monotonic() + AUDIT_S
        await retrier.call(services.config.SetSetting, window)

        log(f"creating {plan.accounts} accounts")
        await visitors.prepare(plan.accounts)
        rate = await _choose_rate(plan, visitors, log)
        units = _choose_scarce_units(rate, plan.seconds)
        scarcity = inventory_pb2.AdjustRequest(
            product_id=PRODUCT, difference=units - STOCK, request_id="gameday"
        )
        retrier.until = time.monotonic() + AUDIT_S
        await retrier.call(services.inventory.Adjust, scarcity)
        visitors.samples.clear()
        periods = await _play(plan, rate, shop, visitors, log)

        log("auditing orders, stock, payments and mail")
        retrier.until = time.monotonic() + AUDIT_S
        ledger = provider_pb2_grpc.ProviderServiceStub(provider)
        inspector = Inspector(services, ledger, Path(shop.facts["mails"]), retrier)
        state = await inspector.seen(visitors, visitors.accounts, visitors.is_idempotent)
    samples = visitors.samples
    phases = [report.summarize_phase(period, samples) for period in periods]
    return GamedayResult(
        rate,
        phases,
        report.compute_p99_ms(samples),
        memory.peak_bytes,
        report.check_targets(phases, samples, memory.peak_bytes),
        check_sales(units, visitors, state),
    )


async def _refresh_tokens(visitors: Visitors) -> None:
    while True:
        await asyncio.sleep(TOKEN_REFRESH_S)
        await visitors.refresh_tokens()


async def _choose_rate(plan: GamedayPlan, visitors: Visitors, log: Log) -> float:
    """Warm the shop up and return the base rate."""
    await asyncio.gather(*(visitors.buy(time.monotonic(), False) for _ in range(WARM_UP_PURCHASES)))
    await _measure_browsing(visitors, 1, WARM_UP_S)
    if plan.rate is not None:
        return plan.rate
    capacity = await _measure_browsing(visitors, CALIBRATION_CLIENTS, CALIBRATION_S)
    if not capacity:
        raise CannotMeasure("the shop served no request during the calibration; pass --rate")
    log(f"capacity is about {capacity:.0f} browsing requests per second")
    await asyncio.sleep(REST_S)
    return round(capacity / CAPACITY, 1)


async def _measure_browsing(visitors: Visitors, clients: int, seconds: float) -> float:
    """Return the rate served in a closed loop."""
    until_s, served = time.monotonic() + seconds, 0

    async def browse() -> None:
        nonlocal served
        while (now_s := time.monotonic()) < until_s:
            if await visitors.browse(now_s) in (Outcome.SERVED, Outcome.DEGRADED):
                served += 1
            else:
                await asyncio.sleep(0.02)

    await asyncio.gather(*(browse() for _ in range(clients)))
    return served / seconds


def _choose_scarce_units(rate: float, seconds: float) -> int:
    """Return half the expected demand, so that the product sells out during the peak."""
    visits = rate * seconds * sum(phase.factor * phase.weight for phase in PHASES) / 100
    return max(1, round(visits * PURCHASE_SHARE * SCARCE_SHARE / 2))


async def _play(
    plan: GamedayPlan, rate: float, shop: ShopProcess, visitors: Visitors, log: Log
) -> list[report.Period]:
    durations_s = [plan.seconds * phase.weight / 100 for phase in PHASES]

    def schedule() -> Iterator[float]:
        rng, offset_s = Random(plan.seed), 0.0
        for phase, seconds in zip(PHASES, durations_s, strict=True):
            yield from (offset_s + at_s for at_s in arrivals(rng, rate * phase.factor, seconds))
            offset_s += seconds

    gc.freeze()  # a full collection would delay the schedule
    periods, start_s = [], time.monotonic()
    load = asyncio.create_task(open_loop(visitors.visit, schedule(), start_s, time.monotonic))
    try:
        for phase, seconds in zip(PHASES, durations_s, strict=True):
            log(f"{phase.name}: {rate * phase.factor:.0f} visits per second for {seconds:g} s")
            if phase.fault:
                await phase.fault(shop, seconds * FAULT_SHARE)
            periods.append(report.Period(phase, start_s, start_s + seconds, time.monotonic()))
            start_s += seconds
            await asyncio.sleep(start_s - time.monotonic())
        await load
    finally:
        load.cancel()
    return periods
