"""Chooses a trial's length and rates, so that it can confirm a staleness limit or a p99.9.

A *probe* writes a new item and reads it after the limit's age, which makes two requests.

Confirming a limit of 0.1 % takes 5,700 reads of new items for each choice.

A trial sends 100 to 500 requests per second (`--rate`), and at most 5 MB per second. Within that
range it sends as many requests per second as the real table gets, or 200 if the table's rate is
unknown. It raises the rate if your limit needs more reads. A limit on the p99.9 only lengthens the
trial, because a higher rate would change the latency.
"""

from collections.abc import Mapping, Sequence
from math import ceil
from types import MappingProxyType
from typing import NamedTuple

from dynamo.model.stale_reads import format_share
from dynamo.util.quantities import format_decimal
from dynamo_bench.harness.workloads.actions import Profile
from dynamo_bench.tuning.live.demand import RATE_MAX
from dynamo_bench.tuning.requirements import StalenessLimit
from dynamo_bench.tuning.tails import SAMPLES_MIN, explain_scarce

SECONDS_MIN, SECONDS_MAX = 60, 120
"""The range of the default length."""
FILL_SHARE, FILL_S_MAX = 0.2, 12.0
"""The part of a trial in which the items are written."""
PROBE_SHARE_MIN, PROBE_SHARE_MAX = 0.1, 0.7
"""The probes' part of the requests."""
KEPT_UP_SHARE = 0.85
"""A trial that achieves less than this part of its rate has fallen behind."""
RATE_FACTOR = 2
"""A trial's rate resembles the table's within this factor."""
CONFIRMING_SAMPLES = 5.7
"""Divided by a share: the probes that put the 95 % interval below it, even if one is stale."""
TAIL_MARGIN = 1.1
"""Requests arrive at random, so a trial aims at more samples than a p99.9 needs."""


class TrialPlan(NamedTuple):
    profile: Profile
    rate: float
    """Requests per second, over all tables."""
    seconds: float | None = None
    """None lets the staleness limit decide."""
    is_rate_fixed: bool = True
    """Otherwise probes may raise the rate to RATE_MAX."""
    table_rate: float | None = None
    """The real table's requests per second, if known."""
    tails: Sequence[str] = ()
    """The operations, `read` or `write`, whose p99.9 is to be measured."""

    def list_tail_shares(self) -> dict[str, float]:
        """Return each one's share of the workload."""
        read_share = self.profile.mix.get("read", 0.0) / sum(self.profile.mix.values())
        return {name: read_share if name == "read" else 1 - read_share for name in self.tails}


class TrialSize(NamedTuple):
    seconds: float
    workload_rate: float
    probes: int
    """For each table that is probed."""
    probe_rate: float
    """The probes' requests per second, over all tables."""
    shortfall: str = ""
    """Says what the limit needs, if this trial is too small."""
    achieved_rate: float | None = None
    """After the trial: the requests per second that were answered. The others are requested."""
    scarce: Mapping[str, int] = MappingProxyType({})
    """A table's samples of the operations that have too few for a p99.9: expected, then real."""

    @property
    def rate(self) -> float:
        return self.workload_rate + self.probe_rate

    @property
    def fill_s(self) -> float:
        return _compute_fill_s(self.seconds)

    @property
    def is_behind(self) -> bool:
        return self.achieved_rate is not None and self.achieved_rate < KEPT_UP_SHARE * self.rate

    def describe_rate(self) -> str:
        achieved = "" if self.achieved_rate is None else f"{self.achieved_rate:.0f} achieved, "
        return f"{achieved}{self.rate:.0f} requested"

    def describe(self, table_rate: float | None = None) -> str:
        size = f"The trial takes {self.seconds:g} s, and aims at {self.rate:.0f} requests a second."
        return " ".join(
            filter(
                None, [size, self.shortfall, self.explain_scarce(), self.compare_rate(table_rate)]
            )
        )

    def explain_scarce(self) -> str:
        """Return a warning if a p99.9 has too few samples, with a length that suffices."""
        remedy = "use a --trace that has such requests, or more --seconds"
        if fewest := min(self.scarce.values(), default=0):
            seconds = _compute_tail_s(fewest / (self.seconds - self.fill_s))
            remedy = f"pass --seconds {seconds}, or a higher --rate"
        return explain_scarce(self.scarce, "trial", remedy)

    def compare_rate(self, table_rate: float | None) -> str:
        """Return a warning if the trial's load is unlike the table's."""
        if table_rate is None or self.rate / RATE_FACTOR <= table_rate <= self.rate * RATE_FACTOR:
            return ""
        amount = "higher" if self.rate > table_rate else "lower"
        return (
            f"The trial's load is far {amount} than the table's ({self.rate:,.0f} requests a "
            f"second against {format_decimal(table_rate, 2)}), so its latencies may differ. "
            "--rate sets the load; a lower rate needs more --seconds for as many samples."
        )


def size_trial(
    plan: TrialPlan, limit: StalenessLimit | None, tables: int, loaded: int = 1
) -> TrialSize:
    """Return the shortest trial that can confirm `limit` and measure the plan's tails.

    `loaded` tables share the workload, and `tables` of them are probed.
    """
    rate_max = plan.rate if plan.is_rate_fixed else max(plan.rate, RATE_MAX)
    needed = ceil(CONFIRMING_SAMPLES / limit.share) if limit and limit.share else 0

    def compute_needed_s(rate: float) -> int:
        return ceil(FILL_S_MAX + 2 * tables * needed / (PROBE_SHARE_MAX * rate))

    needed_s, seconds = compute_needed_s(rate_max), plan.seconds or SECONDS_MIN
    if plan.seconds is None and needed_s <= SECONDS_MAX:  # rather longer than faster
        seconds = min(max(compute_needed_s(plan.rate), SECONDS_MIN), SECONDS_MAX)
    shares = {name: share / loaded for name, share in plan.list_tail_shares().items()}
    if plan.seconds is None:
        usual_rate = (1 - PROBE_SHARE_MIN) * plan.rate
        tails_s = [_compute_tail_s(usual_rate * share) for share in shares.values() if share]
        seconds = max([seconds, *(each for each in tails_s if each <= SECONDS_MAX)])
    probes_per_rate = (seconds - _compute_fill_s(seconds)) / (2 * tables)
    probes, shortfall = ceil(PROBE_SHARE_MIN * plan.rate * probes_per_rate), ""
    if needed <= PROBE_SHARE_MAX * rate_max * probes_per_rate:
        probes = max(probes, needed)
    elif limit:
        shortfall = (
            f"That is too little to confirm a staleness limit of {format_share(limit.share)}, "
            f"which needs {needed:,} reads after a write; pass --seconds {needed_s}, for up to "
            f"{rate_max:,.0f} requests a second, or a higher --rate."
        )
    probe_rate = min(probes / probes_per_rate, PROBE_SHARE_MAX * rate_max)
    workload_rate = min((1 - PROBE_SHARE_MIN) * plan.rate, rate_max - probe_rate)
    requests = workload_rate * (seconds - _compute_fill_s(seconds))
    expected = {name: round(requests * share) for name, share in shares.items()}
    scarce = {name: count for name, count in expected.items() if count < SAMPLES_MIN}
    return TrialSize(seconds, workload_rate, probes, probe_rate, shortfall, scarce=scarce)


def _compute_tail_s(samples_per_s: float) -> int:
    return ceil(FILL_S_MAX + TAIL_MARGIN * SAMPLES_MIN / samples_per_s)


def _compute_fill_s(seconds: float) -> float:
    return min(FILL_SHARE * seconds, FILL_S_MAX)
