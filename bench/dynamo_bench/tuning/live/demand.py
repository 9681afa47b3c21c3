"""What a table's users ask of it: learned from the nodes or from a file, or else assumed."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, NamedTuple, cast

import numpy as np

from dynamo.operations.load.summary import Staleness, TableLoad
from dynamo.util.quantities import format_decimal, format_percentage
from dynamo_bench.harness.result import READING, WRITING
from dynamo_bench.harness.workloads import Workload
from dynamo_bench.harness.workloads.actions import Profile
from dynamo_bench.harness.workloads.mixes import TRACE, YCSB_BYTES, build_mix_profile
from dynamo_bench.tuning.traffic import TrafficSummary, summarize_traffic
from dynamo_bench.tuning.workloads.trace import build_profile, read_trace
from dynamo_bench.tuning.workloads.ycsb import read_ycsb
from dynamo_client import AccessDenied, Database, Unavailable, UnknownTable

KEYS = 1000
WINDOW_S = 60
REQUESTS_MIN = 20
"""Fewer in the window say too little about the mix."""
SHARE_MIN = 0.05
"""A trial has at least this share of reads and of writes, so that it measures both."""
RATE_MIN, RATE_ASSUMED, RATE_MAX = 100.0, 200.0, 500.0
"""A slower trial has too few samples for a p99, and a faster one may disturb the application."""
BYTES_PER_S_MAX = 5e6
SIZE_MARGIN = 0.9
"""Reported sizes are rounded, so the largest could exceed the table's limit."""


class Demand(NamedTuple):
    traffic: TrafficSummary = TrafficSummary()
    profile: Profile = build_mix_profile("ycsb-a", KEYS)
    rate: float | None = None
    """The table's requests per second; None if unknown."""
    source: str = "Assumed"
    """The start of `describe`."""
    options: Mapping[str, int] = MappingProxyType({})
    """A YCSB file's properties that stand for options."""

    @property
    def value_bytes(self) -> int:
        """The mean over requests."""
        return round(float(np.average(self.profile.sizes, weights=self.profile.weights)))

    @property
    def hottest_share(self) -> float:
        return max(self.profile.weights) / sum(self.profile.weights)

    def choose_trial_rate(self) -> float:
        if "rate" in self.options:
            return self.options["rate"]
        rate = RATE_ASSUMED if self.rate is None else min(max(self.rate, RATE_MIN), RATE_MAX)
        return max(1, round(min(rate, BYTES_PER_S_MAX / self.value_bytes)))

    def describe(self) -> str:
        rate = "" if self.rate is None else f"{format_decimal(self.rate, 2)} requests per second, "
        return (
            f"{self.source}: {rate}{format_percentage(self.traffic.read_share)} reads, values of "
            f"{self.value_bytes:,} bytes on average, "
            f"{format_percentage(self.hottest_share, 1)} to the hottest key."
        )

    def as_json(self) -> dict[str, Any]:
        return {
            "source": self.source,
            "rate": self.rate,
            "read_share": self.traffic.read_share,
            "value_bytes": self.value_bytes,
            "hottest_share": round(self.hottest_share, 5),
        }


def read_demand(file: Path, *, needs_times: bool, needs_profile: bool) -> Demand:
    """Read a trace or a YCSB property file. Raises BadTrace, InputError or OSError."""
    source = f"From {file.name}"
    if not needs_times and (ycsb := read_ycsb(file)):
        traffic = _summarize_shares(ycsb.mix.shares)
        profile = build_mix_profile(ycsb.mix, min(ycsb.options.get("keys", KEYS), KEYS))
        return Demand(traffic, profile, ycsb.options.get("rate"), source, ycsb.options)
    traffic = summarize_traffic(read_trace(file, needs_times=needs_times))
    demand = Demand(traffic, rate=traffic.rate, source=source)
    return (
        demand._replace(profile=build_profile(TRACE, KEYS, file=file)) if needs_profile else demand
    )


def build_shop_demand(name: str) -> Demand:
    """Return the traffic of a shop's carts, sessions or catalog, by the bundled invoices."""
    profile = build_profile(cast("Workload", name), KEYS)
    return Demand(_summarize_shares(profile.mix), profile, source=f"The workload {name}")


def _summarize_shares(shares: Mapping[str, float]) -> TrafficSummary:
    reads = sum(shares.get(kind, 0) for kind in (*READING, "modify"))
    writes = sum(shares.get(kind, 0) for kind in WRITING)
    return TrafficSummary(reads / (reads + writes))


async def learn_demand(db: Database, table: str) -> Demand:
    """Ask the nodes. The result says what they could not tell, and is assumed instead."""
    try:
        # Counting the stored items would disturb the probes, so it is only a last resort.
        report = await db.load_report(table, seconds=WINDOW_S, wait_s=None)
        if not report.tables[table].value_sizes:
            report = await db.load_report(table, seconds=WINDOW_S)
    except UnknownTable:
        return Demand(source="Assumed for a new table")
    except (AccessDenied, Unavailable) as error:
        return Demand(source=f"Assumed, because the nodes reported no load ({error})")
    load, view = report.tables[table], db.view()
    own_limit = view.by_name[table].value_bytes_max if table in view.by_name else None
    demand = build_demand(load, report.seconds, own_limit or view.limits.value_bytes_max)
    lacking = f", without {', '.join(report.missing)}" if report.missing else ""
    return demand._replace(source=demand.source + lacking)


async def fetch_staleness(db: Database, table: str) -> Staleness | None:
    """Return what the nodes have measured, or None if they cannot tell."""
    try:
        report = await db.load_report(table, seconds=WINDOW_S, wait_s=None)
    except AccessDenied, Unavailable, UnknownTable:
        return None
    return report.tables[table].staleness


def build_demand(load: TableLoad, seconds: float, value_bytes_max: int) -> Demand:
    """Queries count as reads."""
    rate = load.reads_per_s + load.writes_per_s + load.queries_per_s
    source, assumed = f"Measured by the nodes in the last {seconds:.0f} s", []
    if load.read_share is None or rate * seconds < REQUESTS_MIN:
        assumed += ["read share", "key skew"]
        read_share, weights = Demand().traffic.read_share, Demand().profile.weights
    else:
        read_share, weights = load.read_share, _weigh_keys(load.key_shares, load.items)
    if not load.value_sizes:
        assumed.append("value size")
    sizes = _deal_sizes(load.value_sizes or ((YCSB_BYTES, 1.0),), weights)
    sizes = [max(1, min(size, round(SIZE_MARGIN * value_bytes_max))) for size in sizes]
    if assumed:
        source += f" (too few requests, so assumed: {', '.join(assumed)})"
    reads = min(max(read_share, SHARE_MIN), 1 - SHARE_MIN)
    names = [(each.key, each.sort_key) for each in load.hottest]
    profile = Profile({"read": reads, "update": 1 - reads}, sizes, weights, names=names)
    return Demand(TrafficSummary(read_share), profile, rate, source)


def _weigh_keys(hottest: Sequence[float], items: int | None) -> list[float]:
    """The other keys share the other requests evenly."""
    rest = max(0.0, 1 - sum(hottest))
    others = max(1, min(items or KEYS, KEYS) - len(hottest))
    if hottest:  # deleted and missing keys are not among the items
        others = min(KEYS, max(others, int(rest / hottest[-1]) + 1))
    return [*hottest, *[rest / others] * others]


def _deal_sizes(sizes: Sequence[tuple[int, float]], weights: Sequence[float]) -> list[int]:
    """Give each key a size, so that the requests have about this distribution of sizes."""
    order = np.random.default_rng(1).permutation(len(weights))
    shares = np.array(weights)[order] / sum(weights)
    ranks = np.empty(len(weights))
    ranks[order] = np.cumsum(shares) - shares / 2
    bounds = np.cumsum([share for _, share in sizes])
    chosen = np.searchsorted(bounds / bounds[-1], ranks).clip(max=len(sizes) - 1)
    return [sizes[at][0] for at in chosen.tolist()]
