"""Counts of sampled reads that were stale, and the estimates from them.

The samples have unequal weights, so their Wilson interval uses the effective sample size.

See design/requests.md#measured-staleness.
"""

from collections.abc import Sequence
from math import sqrt
from typing import Final

from msgspec import Struct, field

from dynamo.model.table_config import TableConfig
from dynamo.util.quantities import format_decimal, format_percentage

AGES_MS: Final = (10, 100, 1000, 10_000)
"""The times after a write for which staleness is reported."""
OWN_WRITES_WARNING: Final = (
    "R + W <= N, so a client may no longer read its own writes; where it must, use session "
    "guarantees (`db.session()`, or a session token over gRPC)"
)
SAMPLES_MIN: Final = 30
"""No percentage is shown for fewer samples."""
TOO_FEW_SAMPLES: Final = "too few samples"
_Z: Final = 1.96
_MODEL_NOISE: Final = 1.25
"""Modelled shares within this factor count as equal."""
_QUALIFIERS: Final = {"upper bound": "at most ", "real gets": "at least "}
"""The sources that only bound the share."""


class StaleShare(Struct, frozen=True):
    """A share of stale reads for writes that are `age_ms` old, and its 95 % interval."""

    age_ms: int
    share: float
    low: float
    high: float

    def describe(self, samples: int = SAMPLES_MIN) -> str:
        """Return the percentage and its interval, if it rests on enough `samples`."""
        if samples < SAMPLES_MIN:
            return f"some ({TOO_FEW_SAMPLES})" if self.share else TOO_FEW_SAMPLES
        share, low, high = map(format_share, (self.share, self.low, self.high))
        return f"{share} ({low[:-1]}–{high})"


class StaleCounts(Struct):
    """One table's samples. Each has as its weight the number of reads that it stands for.

    A sampled write stands for one read of it at each age.
    """

    samples: int = 0
    reads: float = 0.0
    squares: float = 0.0
    """The sum of the squared weights."""
    unverified: float = 0.0
    """The reads that too few owners could be compared with."""
    stale: list[float] = field(default_factory=lambda: [0.0] * len(AGES_MS))
    stale_at_r1: list[float] = field(default_factory=lambda: [0.0] * len(AGES_MS))

    def add(self, other: StaleCounts) -> None:
        self.samples += other.samples
        self.reads += other.reads
        self.squares += other.squares
        self.unverified += other.unverified
        for own, more in (self.stale, other.stale), (self.stale_at_r1, other.stale_at_r1):
            if any(more):  # rarely
                own[:] = [one + two for one, two in zip(own, more, strict=True)]

    def estimate(self, stale: list[float]) -> tuple[StaleShare, ...]:
        """Return the shares for one of the two lists. An unverified read raises the upper end."""
        if not self.samples:
            return tuple(StaleShare(age_ms, 0.0, 0.0, 1.0) for age_ms in AGES_MS)
        size = self.reads**2 / self.squares  # Kish's effective sample size
        return tuple(
            StaleShare(
                age_ms,
                round(count / self.reads, 6),
                compute_interval(count / self.reads, size)[0],
                compute_interval((count + self.unverified) / self.reads, size)[1],
            )
            for age_ms, count in zip(AGES_MS, stale, strict=True)
        )


class StaleEstimate(Struct, frozen=True):
    """The one figure that stands for a table's staleness."""

    share: float
    source: str
    """`strict quorums`, `real gets`, `trial`, `upper bound` or `model`."""
    is_exceeded: bool = False
    """Whether it rejects the settings."""
    when: str = ""
    """The fault or the region that it is for, if any."""

    def describe_share(self) -> str:
        """Return the percentage, which says so if it is only a bound."""
        return _QUALIFIERS.get(self.source, "") + format_share(self.share)

    def describe(self, age: str = "") -> str:
        """`age` is a phrase such as `after 100 ms`."""
        words = self.describe_share(), "stale", age, self.when, f"({self.source})"
        return " ".join(word for word in words if word)


def is_never_stale(table: TableConfig) -> bool:
    """Return whether a read sees every acknowledged write, under any fault.

    R + W > N is not enough: fallback nodes are outside the overlap, and so are other regions.
    """
    is_strict = not table.sloppy and len(table.regions) < 2
    return table.is_global or (is_strict and table.r + table.w > table.n)


def weigh_evidence(
    modelled: float,
    limit: float | None = None,
    *,
    is_guaranteed: bool = False,
    is_present: bool = False,
    gets: StaleShare | None = None,
    trial: tuple[float, float] | None = None,
    bound: float | None = None,
    untried: Sequence[tuple[str, float]] = (),
) -> StaleEstimate:
    """Return the best evidence on the share of stale reads, and its verdict.

    From the strongest to the weakest:

    1. `is_guaranteed`: see `is_never_stale`.
    2. `gets`, the real gets that were outdated. That is a lower bound, so it can only reject.
    3. `trial`: the probes that were stale, and all probes. It yields to a higher model only if it
       is too small both to refute that model and to decide the limit.
    4. `bound`, an upper bound. It can lower the model's figure, and rejects nothing by itself.
    5. `modelled`.

    `untried` has the modelled shares for faults and regions, which no measurement covers. One that
    is no worse than `modelled` is overruled with it. `is_present` gives settings that are in use
    the benefit of the sampling error.

    See design/performance.md#tuning-advice.
    """
    if is_guaranteed:
        return StaleEstimate(0.0, "strict quorums")

    def exceeds(share: float) -> bool:
        return limit is not None and share > limit

    best = StaleEstimate(modelled, "model", exceeds(modelled))
    if bound is not None and bound < modelled and not exceeds(bound):
        best = StaleEstimate(bound, "upper bound")
    if trial is not None and trial[1]:
        share = trial[0] / trial[1]
        low, high = compute_interval(share, trial[1])
        is_open = limit is None or share <= limit < high
        if not (is_open and share < best.share <= high):
            best = StaleEstimate(share, "trial", exceeds(low if is_present else share))
    if gets is not None and not best.is_exceeded:
        least = gets.low if is_present else gets.share
        if least > (best.share if limit is None else limit):
            best = StaleEstimate(gets.share, "real gets", limit is not None)
    if untried and not best.is_exceeded:
        when, share = max(untried, key=lambda each: each[1])
        is_worse, is_modelled = share > _MODEL_NOISE * modelled, best.source == "model"
        if (is_worse or exceeds(share)) if is_modelled else (is_worse and exceeds(share)):
            best = StaleEstimate(share, "model", exceeds(share), when)
    return best


def count_sample(
    weight: float, age_ms: int, age_at_r1_ms: int, *, is_verified: bool
) -> StaleCounts:
    """Return the counts of one read, given the age of the oldest write that it missed, or 0."""
    stale, at_r1 = ([weight * (ms >= at) for at in AGES_MS] for ms in (age_ms, age_at_r1_ms))
    return StaleCounts(1, weight, weight**2, 0.0 if is_verified else weight, stale, at_r1)


def format_share(share: float) -> str:
    """Return a percentage with two significant digits. Only a certainty reads 0 % or 100 %."""
    return f"{format_decimal(100 * share, 2)}%" if share < 0.1 else format_percentage(share)


def format_age(age_ms: float) -> str:
    return f"{age_ms:g} ms" if age_ms < 1000 else f"{age_ms / 1000:g} s"


def compute_interval(share: float, samples: float) -> tuple[float, float]:
    """Return Wilson's 95 % interval for an observed share.

    The lower end has a continuity correction, without which it is too high for a count of one.
    """
    spread = _Z**2 / samples

    def find_end(observed: float, sign: int) -> float:
        error = sqrt(spread * observed * (1 - observed) + spread**2 / 4)
        return abs(round((observed + spread / 2 + sign * error) / (1 + spread), 6))

    return find_end(max(share - 0.5 / samples, 0.0), -1), find_end(min(share, 1.0), 1)
