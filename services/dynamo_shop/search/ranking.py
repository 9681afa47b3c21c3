"""An explainable ranking: the score is a weighted sum of factors, each between 0 and 1.

relevance   BM25, relative to the best match
sales       recent orders, saturating
stock       0 if sold out, else 1
history     1 for a product that the user has bought, less for its category or brand
"""

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from dynamo_protos.shop import search_pb2

SALES_HALF_LIFE_MS = 7 * 86_400_000
SALES_MIDPOINT = 5.0
"""The recent orders at which the sales factor is one half."""


class Factors(NamedTuple):
    relevance: float
    sales: float
    stock: float
    history: float


WEIGHTS = Factors(relevance=1.0, sales=0.3, stock=0.4, history=0.2)


class Candidate(NamedTuple):
    """A match, identified by hashes (schema.KEYS)."""

    key: int
    group_key: int
    brand_key: int
    category_key: int
    price: float
    bm25: float


class Sales(NamedTuple):
    """An exponentially decaying count of orders."""

    orders: float = 0.0
    at_ms: int = 0

    def count_at(self, now_ms: int) -> float:
        return float(self.orders * 0.5 ** (max(now_ms - self.at_ms, 0) / SALES_HALF_LIFE_MS))

    def add_order(self, placed_ms: int) -> "Sales":
        at_ms = max(self.at_ms, placed_ms)
        return Sales(self.count_at(at_ms) + Sales(1.0, placed_ms).count_at(at_ms), at_ms)


class History(NamedTuple):
    """The keys of what a user has bought."""

    groups: Set[int] = frozenset()
    brands: Set[int] = frozenset()
    categories: Set[int] = frozenset()

    def measure_affinity(self, candidate: Candidate) -> float:
        if candidate.group_key in self.groups:
            return 1.0
        return 0.5 * (candidate.category_key in self.categories) + 0.3 * (
            candidate.brand_key in self.brands
        )


class Signals(NamedTuple):
    sales: Mapping[int, Sales]
    sold_out: Set[int]
    history: History
    now_ms: int


class RankedMatch(NamedTuple):
    key: int
    factors: Factors
    """Already weighted."""


def rank(
    candidates: Sequence[Candidate], signals: Signals | None, sort: search_pb2.SearchSort.ValueType
) -> list[RankedMatch]:
    """Order the matches and keep the first of each variant group. No signals means BM25 alone."""
    best = max((each.bm25 for each in candidates), default=0.0) or 1.0
    rows = []
    for each in candidates:
        relevance = WEIGHTS.relevance * each.bm25 / best
        factors = _weigh(each, relevance, signals) if signals else Factors(relevance, 0, 0, 0)
        match sort:
            case search_pb2.SEARCH_SORT_PRICE_ASCENDING:
                first = each.price
            case search_pb2.SEARCH_SORT_PRICE_DESCENDING:
                first = -each.price
            case search_pb2.SEARCH_SORT_BEST_SELLING:
                first = -factors.sales
            case _:
                first = 0.0
        rows.append((first, -sum(factors), each.key, each.group_key, factors))
    groups: dict[int, RankedMatch] = {}
    for _, _, key, group_key, factors in sorted(rows):
        if group_key not in groups:
            groups[group_key] = RankedMatch(key, factors)
    return list(groups.values())


def _weigh(candidate: Candidate, relevance: float, signals: Signals) -> Factors:
    sales = signals.sales.get(candidate.key)
    orders = sales.count_at(signals.now_ms) if sales else 0.0
    return Factors(
        relevance,
        WEIGHTS.sales * orders / (orders + SALES_MIDPOINT),
        WEIGHTS.stock * (candidate.key not in signals.sold_out),
        WEIGHTS.history * signals.history.measure_affinity(candidate),
    )
