"""Monte Carlo simulation of the WARS model ("Probabilistically Bounded Staleness for Practical
Partial Quorums", Bailis et al., VLDB 2012, section 4).

    write ──W──▶ replica ──A──▶ coordinator     acknowledged at the Wth smallest W + A
                    ▲
    read  ──R──▶ replica ──S──▶ coordinator     begins t later, answered by the R first of R + S

A read is stale iff each of its R replicas responded before the write arrived:

    committed(w) + t + R[i] < W[i]  for each such replica i
    ⇔  t < min(W[i] - R[i]) - committed(w)

One set of samples therefore covers every R, W and t. Repair and later writes are ignored, so a real
store is fresher. A dead replica has infinite delays, and trials that need it count as failed.

The model reproduces the paper's latencies and probabilities. One figure differs: the paper's time
until a write is visible is up to a seventh lower than `predict`'s. The paper searched for the first
time at which enough reads were fresh, and sampling noise ended that search too early.
"""

from collections.abc import Callable
from math import comb, inf, isfinite, nan, sqrt
from typing import NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from dynamo.toolkit.staleness.fits import Buckets, Delays, Fit, Pareto, Samples

Array: TypeAlias = npt.NDArray[np.float64]
Order: TypeAlias = npt.NDArray[np.int64]

P99, TAIL_QUANTILE = 0.99, 0.999


class Trials(NamedTuple):
    """Simulated write/read pairs in ms: a row per quorum size, a column per trial."""

    committed: Array
    """Row w-1: write latency."""
    answered: Array
    """Row r-1: read latency."""
    ahead: Array
    """Row r-1: min(W[i] - R[i]) over the replicas read."""

    def hidden_ms(self, r: int, w: int) -> Array:
        """Return how long each write stays invisible after commit; negative means never."""
        served = self.find_served(r, w)
        hidden: Array = self.ahead[r - 1][served] - self.committed[w - 1][served]
        return hidden

    def find_served(self, r: int, w: int) -> npt.NDArray[np.bool_]:
        """Return which trials had enough live replicas for both quorums."""
        served: npt.NDArray[np.bool_] = np.isfinite(self.answered[r - 1] + self.committed[w - 1])
        return served

    def stale_shares(self, r: int, w: int, ages_ms: Array) -> Array:
        """Return the fraction of stale reads at each age."""
        hidden = np.sort(self.hidden_ms(r, w))
        shares: Array = 1 - np.searchsorted(hidden, ages_ms, side="right") / max(len(hidden), 1)
        return shares


class Prediction(NamedTuple):
    r: int
    w: int
    read_p50_ms: float
    read_p999_ms: float
    write_p50_ms: float
    write_p999_ms: float
    p_consistent_at_0: float
    """Probability that a read started at the acknowledgement sees the write."""
    t_visibility_999_ms: float
    """Time after the acknowledgement until 99.9 % of reads see the write."""
    p_within_k: float
    """Lower bound on the probability of reading one of the last k versions."""
    p_failed: float = 0.0
    """The share of items that lack R or W live replicas. The other figures omit those items, and
    are NaN if that leaves none."""

    def as_json(self) -> dict[str, float | None]:
        return {name: round_figure(value) for name, value in self._asdict().items()}


def round_figure(value: float) -> float | None:
    """Prepare a figure for JSON, which has neither infinity nor NaN."""
    return round(value, 5) if isfinite(value) else None


def find_quantile(samples: Array, share: float) -> float:
    """Return a quantile of the finite samples, or NaN if there are none."""
    finite = samples[np.isfinite(samples)]
    return float(np.quantile(finite, share)) if len(finite) else nan


def estimate_error_ms(quantile: Callable[[float], float], count: int) -> float:
    """Return half the 95 % confidence interval of a p99 of `count` measurements; 0 without any.

    The rank of a sample's p99 is binomial. Below 100 samples, nothing bounds it.
    """
    if count < 100:
        return inf if count else 0.0
    spread = 1.96 * sqrt(P99 * (1 - P99) / count)
    return (quantile(min(P99 + spread, 1 - 0.5 / count)) - quantile(P99 - spread)) / 2


def simulate_wars(
    fit: Fit, n: int, trials: int, random: np.random.Generator, late_ms: float = 0.0
) -> Trials:
    """Simulate the published model: identical replicas, all of them contacted.

    One of them responds `late_ms` later; infinity makes it dead.
    """
    shape = (n, trials)
    w, a, r, s = [sample_delays(delays, shape, random) for delays in fit[:4]]
    if fit.remote_ms:
        for outbound, back in ((w, a), (r, s)):
            extra_ms = fit.remote_ms * (random.integers(n, size=trials) != np.arange(n)[:, None])
            outbound += extra_ms
            back += extra_ms
    a[0] += late_ms
    s[0] += late_ms
    return build_trials(w, w + a, r, r + s, np.argsort(r + s, axis=0))


def build_trials(
    arrived: Array, acknowledged: Array, read_arrived: Array, answered: Array, order: Order
) -> Trials:
    """Build trials from per-replica event times, relative to each operation's start.

    `order` ranks the replicas whose responses count, with one column per trial.
    """
    answered = np.take_along_axis(answered, order, axis=0)
    with np.errstate(invalid="ignore"):  # a dead replica gives NaN, in trials that have failed
        ahead = np.take_along_axis(arrived - read_arrived, order, axis=0)
    return Trials(
        np.sort(acknowledged, axis=0),
        np.maximum.accumulate(answered, axis=0),
        np.minimum.accumulate(ahead, axis=0),
    )


def predict_quorums(trials: Trials, k: int) -> list[Prediction]:
    n = len(trials.committed)
    reads, writes = _quantiles(trials.answered), _quantiles(trials.committed)
    predictions: list[Prediction] = []
    for r in range(1, n + 1):
        for w in range(1, n + 1):
            hidden = trials.hidden_ms(r, w)
            at_0 = float(np.mean(hidden <= 0)) if len(hidden) else nan
            visible_ms = find_quantile(np.maximum(hidden, 0.0), TAIL_QUANTILE)
            failed = 1 - len(hidden) / trials.committed.shape[1]
            within = 1 - p_all_missed(n, r, w, k)
            predictions.append(
                Prediction(r, w, *reads[r - 1], *writes[w - 1], at_0, visible_ms, within, failed)
            )
    return predictions


def _quantiles(rows: Array) -> list[tuple[float, float]]:
    """The median and the 99.9th percentile of each row."""
    return [(find_quantile(row, 0.5), find_quantile(row, TAIL_QUANTILE)) for row in rows]


def p_all_missed(n: int, r: int, w: int, k: int) -> float:
    """Return the probability of missing the last k versions (section 3.1).

    Exact if writes never spread beyond their W replicas; otherwise an upper bound.
    """
    return (comb(n - w, r) / comb(n, r)) ** k


def sample_delays(delays: Delays, shape: tuple[int, ...], random: np.random.Generator) -> Array:
    if isinstance(delays, Samples):
        return random.choice(np.array(delays.ms), shape)
    if isinstance(delays, Buckets):
        cumulative = np.cumsum((0, *delays.counts))
        return np.interp(random.random(shape), cumulative / cumulative[-1], (0, *delays.bounds_ms))
    shares = np.cumsum([part.share for part in delays.parts])
    chosen = np.searchsorted(shares / shares[-1], random.random(shape), side="right")
    samples = np.empty(shape)
    for at, part in enumerate(delays.parts):
        mask = chosen == at
        count = int(np.count_nonzero(mask))
        if isinstance(part, Pareto):
            samples[mask] = part.least_ms * (1 + random.pareto(part.shape, count))
        else:
            samples[mask] = random.exponential(1 / part.rate, count)
    return samples
