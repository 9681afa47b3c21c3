"""The WARS model of a Dynamo-style quorum ("Probabilistically Bounded Staleness for Practical
Partial Quorums", Bailis et al., VLDB 2012, section 4), by Monte Carlo.

    write ──W──▶ replica ──A──▶ coordinator     acknowledged at the Wth smallest W + A
                    ▲
    read  ──R──▶ replica ──S──▶ coordinator     begins t later, answered by the R first of R + S

Law: a replica's answer misses the write iff it left before the write was there, and a read misses
it iff all R answers do:

    committed(w) + t + R[i] < W[i]  for each i that counts
    ⇔  t < min(W[i] - R[i]) - committed(w)  =  how long after its commit the write was hidden

So one set of draws says everything of every R, W and t. Nothing repairs in between and no other
write comes: a real store is fresher.

A read misses the last k versions at most with the probability (C(N-W, R) / C(N, R))^k, which is
exact where no write ever spreads beyond the W replicas that acknowledged it (section 3.1).
"""

from math import comb
from typing import NamedTuple, TypeAlias

import numpy as np
import numpy.typing as npt

from dynamo_bench.tuning.pbs.fits import Buckets, Delays, Fit, Pareto, Samples

Array: TypeAlias = npt.NDArray[np.float64]
Order: TypeAlias = npt.NDArray[np.int64]

SURE = 0.999
"""Of which reads `t_visibility_999_ms` speaks."""


class Trials(NamedTuple):
    """Many writes, each with one read after it. One row for each count of replicas, in ms."""

    committed: Array
    """Row w-1: from the begin of the write to its Wth acknowledgement."""
    answered: Array
    """Row r-1: from the begin of the read to the last answer that it waits for."""
    ahead: Array
    """Row r-1: by how much the write's way to the nearest of R replicas took longer than the
    read's, had both begun at once."""

    def hidden_ms(self, r: int, w: int) -> Array:
        """How long after its commit each write was missed by such reads; below 0: never."""
        hidden: Array = self.ahead[r - 1] - self.committed[w - 1]
        return hidden

    def stale_shares(self, r: int, w: int, ages_ms: Array) -> Array:
        """Of reads that begin so long after the acknowledgement, the shares that miss the write."""
        hidden = np.sort(self.hidden_ms(r, w))
        shares: Array = 1 - np.searchsorted(hidden, ages_ms, side="right") / len(hidden)
        return shares


class Cell(NamedTuple):
    """What is predicted for one R and W."""

    r: int
    w: int
    read_p50_ms: float
    read_p999_ms: float
    write_p50_ms: float
    write_p999_ms: float
    p_consistent_at_0: float
    """Of reads that begin when the write is acknowledged, the share that shows it."""
    t_visibility_999_ms: float
    """So long after the acknowledgement 99.9 % of reads show it."""
    p_within_k: float
    """At least this share of reads shows one of the last k versions, however fast they follow."""

    def as_json(self) -> dict[str, float]:
        """For machines: as exact as so many trials can be."""
        return {name: round(value, 5) for name, value in self._asdict().items()}


def wars(fit: Fit, n: int, trials: int, random: np.random.Generator) -> Trials:
    """The model as published: every replica is asked, and all are alike."""
    shape = (n, trials)
    w, a, r, s = [drawn(delays, shape, random) for delays in fit[:4]]
    if fit.remote_ms:
        for there, back in ((w, a), (r, s)):
            farther = fit.remote_ms * (random.integers(n, size=trials) != np.arange(n)[:, None])
            there += farther
            back += farther
    return tried(w, w + a, r, r + s, np.argsort(r + s, axis=0))


def tried(
    arrived: Array, acknowledged: Array, asked: Array, answered: Array, order: Order
) -> Trials:
    """Trials from the moments at which the write was at each replica and acknowledged by it, and a
    read was there and answered; all from the begin of either. `order`: whose answers count, first
    those of R = 1, a column for each trial."""
    answered = np.take_along_axis(answered, order, axis=0)
    ahead = np.take_along_axis(arrived - asked, order, axis=0)
    return Trials(
        np.sort(acknowledged, axis=0),
        np.maximum.accumulate(answered, axis=0),
        np.minimum.accumulate(ahead, axis=0),
    )


def cells(trials: Trials, k: int) -> list[Cell]:
    """The prediction for every R and W."""
    n = len(trials.committed)
    reads, writes = _quantiles(trials.answered), _quantiles(trials.committed)
    found: list[Cell] = []
    for r in range(1, n + 1):
        for w in range(1, n + 1):
            hidden = trials.hidden_ms(r, w)
            at_0 = float(np.mean(hidden <= 0))
            sure_ms = max(0.0, float(np.quantile(hidden, SURE)))
            within = 1 - p_all_missed(n, r, w, k)
            found.append(Cell(r, w, *reads[r - 1], *writes[w - 1], at_0, sure_ms, within))
    return found


def _quantiles(rows: Array) -> list[tuple[float, float]]:
    """The median and the 99.9th percentile of each row."""
    return [(float(np.median(row)), float(np.quantile(row, SURE))) for row in rows]


def p_all_missed(n: int, r: int, w: int, k: int) -> float:
    """How likely a read misses all of the last k versions if none spreads beyond its W replicas
    (section 3.1)."""
    return (comb(n - w, r) / comb(n, r)) ** k


def drawn(delays: Delays, shape: tuple[int, ...], random: np.random.Generator) -> Array:
    """So many delays in ms."""
    if isinstance(delays, Samples):
        return random.choice(np.array(delays.ms), shape)
    if isinstance(delays, Buckets):
        below = np.cumsum((0, *delays.counts))
        return np.interp(random.random(shape), below / below[-1], (0, *delays.bounds_ms))
    shares = np.cumsum([part.share for part in delays.parts])
    chosen = np.searchsorted(shares / shares[-1], random.random(shape), side="right")
    found = np.empty(shape)
    for at, part in enumerate(delays.parts):
        mine = chosen == at
        count = int(np.count_nonzero(mine))
        if isinstance(part, Pareto):
            found[mine] = part.least_ms * (1 + random.pareto(part.shape, count))
        else:
            found[mine] = random.exponential(1 / part.rate, count)
    return found
