"""Select the matches that are ranked next. Methods block; call them in a thread.

Invariant: a window has the best matches of the groups that are not listed yet, judged by what the
index knows: relevance, price and the mark of sold-out products. So paging reaches every group once,
however many variants the groups have.
"""

from array import array
from collections.abc import Sequence
from typing import Any, NamedTuple

import tantivy
from tantivy import Order, Query

from dynamo_protos.shop import search_pb2
from dynamo_shop.services.search.facets import require
from dynamo_shop.services.search.ranking import WEIGHTS, Candidates
from dynamo_shop.services.search.schema import KEYS

WINDOW_MATCHES = 1_000
"""Matches that are ranked together. Raising it lets signals move a product further, and slows every
search."""
_PRICE_ORDERS = {
    search_pb2.SEARCH_SORT_PRICE_ASCENDING: Order.Asc,
    search_pb2.SEARCH_SORT_PRICE_DESCENDING: Order.Desc,
}

_Hit = tuple[float, tantivy.DocAddress]
"""With its price in an order by price, and otherwise with its BM25 score."""


class _Found(NamedTuple):
    hits: list[_Hit]
    total: int


class WindowFinder:
    def __init__(
        self,
        schema: tantivy.Schema,
        searcher: tantivy.Searcher,
        query: Query,
        sort: search_pb2.SearchSort.ValueType,
        *,
        has_words: bool,
        every_variant: bool,
    ) -> None:
        self._schema, self._searcher, self._query = schema, searcher, query
        self._sort, self._price_order, self._has_words = sort, _PRICE_ORDERS.get(sort), has_words
        self._unit = "key" if every_variant else "group_key"
        self._sold_out = Query.term_query(schema, "sold_out", "yes", "basic")

    def find_first(self, best_sellers: Sequence[int]) -> tuple[Candidates, int]:
        """Also return the number of matches. Ranking may lift `best_sellers`, so they are added."""
        hits, total = self._select(self._query)
        is_last = len(hits) == total
        if best_sellers and not is_last and self._price_order is None:
            popular = require(self._query, [self._match("key", best_sellers)])
            hits += self._search(self._omit_sold_out(popular), len(best_sellers)).hits
            if self._sort:  # in a score, sales weigh less than stock
                sold_out = self._search(require(popular, [self._sold_out]), len(best_sellers)).hits
                siblings = self._match_siblings(self._omit_sold_out(self._query), sold_out)
                hits += sold_out + self._search(siblings, WINDOW_MATCHES).hits
        return self._build_candidates(hits, self._measure_best(hits), is_last), total

    def find_next(self, listed: Sequence[int]) -> Candidates:
        best = self._measure_best(self._search(self._query, 1).hits)
        hits, total = self._select(self._omit(self._query, listed), best)
        return self._build_candidates(hits, best, len(hits) == total)

    def _select(self, query: Query, best: float | None = None) -> _Found:
        in_stock, out = query, require(query, [self._sold_out])
        sold_out = _Found([], 0)
        if self._searcher.doc_freq("sold_out", "yes"):
            in_stock = self._omit_sold_out(query)
            sold_out = self._search(out, WINDOW_MATCHES)
        available = self._search(in_stock, WINDOW_MATCHES)
        total = available.total + sold_out.total
        if total <= WINDOW_MATCHES or not sold_out.total:
            return _Found(available.hits + sold_out.hits, total)
        if self._price_order is None:
            penalty = WEIGHTS.stock * (best or self._measure_best(available.hits + sold_out.hits))
            merged = [(-hit[0], hit) for hit in available.hits]
            merged += [(penalty - hit[0], hit) for hit in sold_out.hits]
        else:
            if len(available.hits) < available.total:
                out = require(out, [self._match_better_prices(available.hits[-1][0])])
            sign = 1 if self._price_order == Order.Asc else -1
            hits = available.hits + self._search_wholly_sold_out(out, in_stock)
            merged = [(sign * hit[0], hit) for hit in hits]
        merged.sort(key=lambda each: each[0])
        return _Found([hit for _, hit in merged[:WINDOW_MATCHES]], total)

    def _search_wholly_sold_out(self, sold_out: Query, in_stock: Query) -> list[_Hit]:
        """Skip the groups that have a match in stock, since its price decides their place."""
        while hits := self._search(sold_out, WINDOW_MATCHES).hits:
            siblings = self._match_siblings(in_stock, hits)
            request = {"groups": {"terms": {"field": self._unit, "size": WINDOW_MATCHES}}}
            if not (found := self._searcher.aggregate(siblings, request)["groups"]["buckets"]):
                break
            sold_out = self._omit(sold_out, [bucket["key"] for bucket in found])
        return hits

    def _search(self, query: Query, limit: int) -> _Found:
        search: Any = self._searcher.search
        if self._price_order is not None:
            result = search(query, limit, order_by_field="price", order=self._price_order)
        elif self._has_words:
            result = search(query, limit)
        else:  # all scores are equal, and this order is the same in every process
            result = search(query, limit, order_by_field=self._unit, order=Order.Asc)
            return _Found([(1.0, address) for _, address in result.hits], result.count)
        return _Found(result.hits, result.count)

    def _measure_best(self, hits: Sequence[_Hit]) -> float:
        return max((score for score, _ in hits), default=0.0) or 1.0

    def _build_candidates(self, hits: Sequence[_Hit], best: float, is_last: bool) -> Candidates:
        columns: list[Any] = [array("q", self._read(name, hits)) for name in KEYS]
        relevances = [score / best if self._price_order is None else 0.0 for score, _ in hits]
        columns += [array("d", self._read("price", hits)), array("d", relevances), is_last]
        return Candidates(*columns)

    def _read(self, field: str, hits: Sequence[_Hit]) -> list[Any]:
        return self._searcher.fast_field_values(field, [address for _, address in hits])

    def _match(self, field: str, keys: Sequence[int]) -> Query:
        return Query.term_set_query(self._schema, field, list(keys))

    def _match_siblings(self, query: Query, hits: Sequence[_Hit]) -> Query:
        return require(query, [self._match(self._unit, self._read(self._unit, hits))])

    def _omit_sold_out(self, query: Query) -> Query:
        return query.and_must_not_match(self._sold_out)

    def _omit(self, query: Query, units: Sequence[int]) -> Query:
        return query.and_must_not_match(self._match(self._unit, units))

    def _match_better_prices(self, price: float) -> Query:
        kind = tantivy.FieldType.Float
        if self._price_order == Order.Asc:
            return Query.range_query(self._schema, "price", kind, None, price, include_upper=False)
        return Query.range_query(self._schema, "price", kind, price, None, include_lower=False)
