"""Kills one of three zones during a sale, and audits the shop on the other two."""

from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.harness.logs import Log
from dynamo_bench.shop.buyers import Wait
from dynamo_bench.shop.chaos import ShopChaosPlan, ShopChaosResult, sell_out
from dynamo_bench.shop.kill_schedule import Kill
from dynamo_bench.shop.zones.fleet import Fleet

ZONES = 3
KILL_AT = 1 / 3
PROVIDER_LATENCY_MS = 200
"""Keeps purchases in flight long enough for the kill to interrupt some."""
TIMELY_S = 2.0
"""A purchase counts as available if its final response takes at most this long, with retries."""


class Period(NamedTuple):
    purchases: int
    timely: int
    slowest_s: float


class Availability(NamedTuple):
    before: Period
    """The purchases that ended before the kill."""
    after: Period
    recovery_s: float
    """From the kill to the end of the last late purchase; 0 if there was none."""


async def run_outage(
    plan: ShopChaosPlan, directory: Path | None, log: Log, logs: Path
) -> tuple[ShopChaosResult, Availability]:
    """The processes' output goes to `logs`. Raises CannotMeasure."""
    log(f"starting the shop in {ZONES} zones")
    async with Fleet(ZONES, plan.units, directory, PROVIDER_LATENCY_MS, logs) as fleet:
        kill = Kill(plan.seconds * KILL_AT, Random(plan.seed).choice(fleet.names))
        result = await sell_out(plan, fleet, log, kill)
    sold = sum(each.is_confirmed and each.started_s > kill.at_s for each in result.waits)
    detail = f"{sold} purchases were started and confirmed without {kill.name}"
    result.verdicts.append(Verdict("two zones keep selling", bool(sold and result.kills), detail))
    return result, compute_availability(result.waits, kill.at_s)


def compute_availability(waits: Sequence[Wait], killed_s: float) -> Availability:
    before = [each for each in waits if each.ended_s < killed_s]
    after = [each for each in waits if each.ended_s >= killed_s]
    late_s = [each.ended_s for each in after if each.ended_s - each.started_s > TIMELY_S]
    recovery_s = max(late_s, default=killed_s) - killed_s
    return Availability(_summarize(before), _summarize(after), recovery_s)


def _summarize(waits: Sequence[Wait]) -> Period:
    waits_s = [each.ended_s - each.started_s for each in waits]
    return Period(len(waits), sum(each <= TIMELY_S for each in waits_s), max(waits_s, default=0))
