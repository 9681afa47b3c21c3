"""An explainable ranking: the score is a weighted sum of factors, each between 0 and 1.

relevance   BM25, relative to the best match
sales       recent orders, saturating
stock       0 if sold out, else 1
history     1 for a product that the user has bought, less for its category or brand
conversion  recent orders per view, smoothed; one half for a product without either

A ranking consists of windows. Each has the groups of the best matches that no earlier one has, so
sales, history and conversion move a product only within its window.

Matches and rankings are arrays by column. They are cached, and an object per match would lengthen
every garbage collection of the process.
"""

from array import array
from collections import defaultdict
from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from dynamo_protos.shop import search_pb2

HALF_LIFE_MS = 7 * 86_400_000
"""Of orders and views."""
SALES_MIDPOINT = 5.0
"""The recent orders at which the sales factor is one half."""
PRIOR_RATE, PRIOR_VIEWS = 0.03, 50.0
"""Each product starts with this many views at this rate. More views make the factor steadier."""


class Factors(NamedTuple):
    relevance: float
    sales: float
    stock: float
    history: float
    conversion: float


WEIGHTS = Factors(relevance=1.0, sales=0.3, stock=0.4, history=0.2, conversion=0.2)
"""They apply until `dynamo-shop learn` finds better ones."""


class Candidates(NamedTuple):
    """A window of the matches of a search, identified by hashes (schema.KEYS)."""

    keys: Sequence[int]
    group_keys: Sequence[int]
    brand_keys: Sequence[int]
    category_keys: Sequence[int]
    prices: Sequence[float]
    relevances: Sequence[float]
    """BM25, relative to the search's best match."""
    is_last: bool = True


class RecentCount(NamedTuple):
    """An exponentially decaying count."""

    amount: float = 0.0
    at_ms: int = 0

    def count_at(self, now_ms: int) -> float:
        return float(self.amount * 0.5 ** (max(now_ms - self.at_ms, 0) / HALF_LIFE_MS))

    def add(self, other: RecentCount) -> RecentCount:
        """`other` may be negative; the sum is not."""
        at_ms = max(self.at_ms, other.at_ms)
        return RecentCount(max(self.count_at(at_ms) + other.count_at(at_ms), 0.0), at_ms)


class History(NamedTuple):
    """The keys of what a user has bought."""

    groups: Set[int] = frozenset()
    brands: Set[int] = frozenset()
    categories: Set[int] = frozenset()

    def measure_affinity(self, group: int, brand: int, category: int) -> float:
        if group in self.groups:
            return 1.0
        return 0.5 * (category in self.categories) + 0.3 * (brand in self.brands)


class Signals(NamedTuple):
    sales: Mapping[int, RecentCount]
    views: Mapping[int, RecentCount]
    sold_out: Set[int]
    history: History
    now_ms: int
    weights: Factors = WEIGHTS


class Ranking(NamedTuple):
    keys: Sequence[int]
    """Best first."""
    group_keys: Sequence[int]
    """Those of `keys`; the keys themselves if every variant is listed."""
    columns: Sequence[Sequence[float]]
    """The unweighted factors of `keys`."""
    weights: Factors
    is_degraded: bool
    is_complete: bool

    def append(self, window: Ranking) -> Ranking:
        pairs = zip(self.columns, window.columns, strict=True)
        return self._replace(
            keys=array("q", self.keys) + array("q", window.keys),
            group_keys=array("q", self.group_keys) + array("q", window.group_keys),
            columns=[array("d", own) + array("d", more) for own, more in pairs],
            is_degraded=self.is_degraded or window.is_degraded,
            is_complete=window.is_complete,
        )

    def get_features(self, position: int) -> Factors:
        return Factors(*(column[position] for column in self.columns))

    def weigh(self, position: int) -> Factors:
        pairs = zip(self.weights, self.get_features(position), strict=True)
        return Factors(*(weight * feature for weight, feature in pairs))


def rank(
    candidates: Candidates,
    signals: Signals | None,
    sort: search_pb2.SearchSort.ValueType,
    every_variant: bool = False,
) -> Ranking:
    """Order a window and keep the first of each variant group. No signals means BM25 alone.

    With an explicit order, a variant in stock takes the place of its sold-out siblings.
    """
    keys, weights = candidates.keys, signals.weights if signals else WEIGHTS
    groups = keys if every_variant else candidates.group_keys
    columns = [candidates.relevances]
    columns += _measure(candidates, signals) if signals else [[0.0] * len(keys)] * 4
    scores = [0.0] * len(keys)
    for weight, column in zip(weights, columns, strict=True):
        scores = [score + weight * each for score, each in zip(scores, column, strict=True)]
    rows = sorted(range(len(keys)), key=keys.__getitem__)  # the sorts are stable
    rows.sort(key=groups.__getitem__)
    rows.sort(key=scores.__getitem__, reverse=True)
    if sort and signals:
        available = {groups[row] for row in rows if keys[row] not in signals.sold_out}
        rows = [r for r in rows if keys[r] not in signals.sold_out or groups[r] not in available]
    if sort == search_pb2.SEARCH_SORT_BEST_SELLING:
        orders = defaultdict[int, float](float)
        for key, group in dict(zip(keys, groups, strict=True)).items():
            if signals and key in signals.sales:
                orders[group] += signals.sales[key].count_at(signals.now_ms)
        rows.sort(key=lambda row: orders[groups[row]], reverse=True)
    elif sort:
        is_descending = sort == search_pb2.SEARCH_SORT_PRICE_DESCENDING
        rows.sort(key=candidates.prices.__getitem__, reverse=is_descending)
    firsts: dict[int, int] = {}
    for row in rows:
        firsts.setdefault(groups[row], row)
    return Ranking(
        array("q", [keys[row] for row in firsts.values()]),
        array("q", firsts),
        [array("d", [column[row] for row in firsts.values()]) for column in columns],
        weights,
        is_degraded=signals is None,
        is_complete=candidates.is_last,
    )


def _measure(candidates: Candidates, signals: Signals) -> list[list[float]]:
    """Return the columns of the factors after relevance."""
    keys, history = candidates.keys, signals.history
    orders, views = (
        [counts[key].count_at(signals.now_ms) if key in counts else 0.0 for key in keys]
        for counts in (signals.sales, signals.views)
    )
    kinds = candidates.group_keys, candidates.brand_keys, candidates.category_keys
    return [
        [each / (each + SALES_MIDPOINT) for each in orders],
        [0.0 if key in signals.sold_out else 1.0 for key in keys],
        list(map(history.measure_affinity, *kinds, strict=False))
        if any(history)
        else [0.0] * len(keys),
        list(map(_measure_conversion, orders, views, strict=False)),
    ]


def _measure_conversion(orders: float, views: float) -> float:
    """An order implies a view, although the views of customers who opt out are not counted."""
    rate = (orders + PRIOR_RATE * PRIOR_VIEWS) / (max(views, orders) + PRIOR_VIEWS)
    return rate / (rate + PRIOR_RATE)
