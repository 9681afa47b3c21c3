"""Counts of sampled reads that were stale, and the estimates from them (decision 367)."""

from math import sqrt
from typing import Final

from msgspec import Struct, field

AGES_MS: Final = (10, 100, 1000, 10_000)
"""The times after a write for which staleness is reported."""
OWN_WRITES_WARNING: Final = (
    "R + W <= N, so a client may no longer read its own writes; where it must, use session "
    "guarantees (`db.session()`, or a session token over gRPC)"
)
_Z: Final = 1.96


class StaleShare(Struct, frozen=True):
    """A share of stale reads for writes that are `age_ms` old, and its 95 % interval."""

    age_ms: int
    share: float
    low: float
    high: float

    def describe(self) -> str:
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

    def add(self, other: "StaleCounts") -> None:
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


def count_sample(
    weight: float, age_ms: int, age_at_r1_ms: int, *, is_verified: bool
) -> StaleCounts:
    """Return the counts of one read, given the age of the oldest write that it missed, or 0."""
    stale, at_r1 = ([weight * (ms >= at) for at in AGES_MS] for ms in (age_ms, age_at_r1_ms))
    return StaleCounts(1, weight, weight**2, 0.0 if is_verified else weight, stale, at_r1)


def format_share(share: float) -> str:
    """Return a percentage with two significant digits."""
    return f"{float(f'{100 * share:.2g}'):g}%"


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
