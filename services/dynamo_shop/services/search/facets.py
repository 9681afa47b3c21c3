"""Count the matches of a query by facet value, and their variant groups.

Counts of products are exact. Counting groups costs ten times as much for each product, so the
groups of many products are estimated from a sample. It takes whole groups, by their hashed key.
Every pass over the matches runs the query again, so the facets share their passes.
"""

from collections.abc import Sequence
from itertools import accumulate
from typing import Any, NamedTuple

import tantivy
from tantivy import Occur, Query

SAMPLE_PRODUCTS = 15_000
"""Raising it makes estimates more precise, and broad searches slower."""
_SEEN_MIN = 300
"""A value with fewer products in the shared sample is counted apart."""
_BROAD_SHARE = 1 / 8
"""Above this share of the index, reading a facet's postings is faster than reading each match."""
_BUCKETS = 2_000
_GROUPS = {"groups": {"cardinality": {"field": "group_key"}}}
_TOTALS = {**_GROUPS, "seen": {"value_count": {"field": "group_key"}}}
_KEY_LIMIT = 1 << 63


Counts = dict[str, dict[str, int]]
"""By facet and value."""


class FacetCounts(NamedTuple):
    products: Counts
    groups: Counts
    """A variant group counts once."""
    total_groups: int
    """It has no meaning in a result of `count_one`."""


class FacetCounter:
    def __init__(self, schema: tantivy.Schema, searcher: tantivy.Searcher) -> None:
        self._schema, self._searcher = schema, searcher
        self._variants = Query.term_query(schema, "grouped", "yes", "freq")
        self._variant_share = min(1, searcher.doc_freq("grouped", "yes") / (searcher.num_docs or 1))

    def count(self, query: Query, matches: int, facets: Sequence[str], limit: int) -> FacetCounts:
        """Count each facet's most frequent values."""
        counts = self._count_products(query, self._is_broad(matches), facets, "", limit)
        return self._add_groups(query, matches, counts, with_total=True)

    def count_one(
        self, query: Query, matches_min: int, facet: str, prefix: str, limit: int
    ) -> FacetCounts:
        """Count a facet's most frequent values that start with `prefix`."""
        if prefix and matches_min > SAMPLE_PRODUCTS:
            # A product has one value of an attribute, so their sum saves a pass over the matches.
            counts = self._count_products(query, True, [facet], prefix, limit)
            matches = sum(counts[facet].values())
        else:
            result: Any = self._searcher.search(query, 1)
            matches = result.count
            counts = self._count_products(query, self._is_broad(matches), [facet], prefix, limit)
        return self._add_groups(query, matches, counts, with_total=False)

    def _is_broad(self, matches: int) -> bool:
        return matches > max(self._searcher.num_docs * _BROAD_SHARE, SAMPLE_PRODUCTS)

    def _add_groups(
        self, query: Query, matches: int, counts: Counts, with_total: bool
    ) -> FacetCounts:
        if not self._variant_share:
            return FacetCounts(counts, counts, matches)
        least = _SEEN_MIN * matches / SAMPLE_PRODUCTS if self._needs_sample(matches) else 0
        common = {f: {v: n for v, n in each.items() if n >= least} for f, each in counts.items()}
        groups, total = self._count_groups(query, matches, common, with_total)
        for facet, each in counts.items():
            values = sorted([v for v in each if v not in common[facet]], key=each.__getitem__)
            sums = accumulate(map(each.__getitem__, values))
            rare = sum(products <= SAMPLE_PRODUCTS for products in sums)
            for part in filter(None, (values[:rare], values[rare:])):
                chosen = {value: each[value] for value in part}
                products, within = sum(chosen.values()), query
                if products < matches / 2:
                    within = require(query, [match_any(self._schema, facet, part)])
                groups[facet] |= self._count_groups(within, products, {facet: chosen})[0][facet]
        return FacetCounts(counts, groups, total)

    def _count_products(
        self, query: Query, is_broad: bool, facets: Sequence[str], prefix: str, limit: int
    ) -> Counts:
        if is_broad:
            found = {f: self._searcher.terms_with_prefix(f, prefix, query, limit) for f in facets}
        else:  # all attributes share one field
            sizes = {"size": _BUCKETS if prefix else limit}
            request = {facet: {"terms": {"field": facet, **sizes}} for facet in facets}
            result = self._searcher.aggregate(query, request)
            found = {f: [(b["key"], b["doc_count"]) for b in result[f]["buckets"]] for f in facets}
        counts: Counts = {}
        for facet, pairs in found.items():
            kept = [(value, n) for value, n in pairs if n and value.startswith(prefix)]
            counts[facet] = dict(sorted(kept, key=lambda each: (-each[1], each[0]))[:limit])
        return counts

    def _count_groups(
        self, query: Query, products: int, counts: Counts, with_total: bool = False
    ) -> tuple[Counts, int]:
        """Return the groups of these values, and on request those of all the query's `products`."""
        request: dict[str, Any] = dict(_TOTALS) if with_total else {}
        for facet in filter(counts.__getitem__, counts):
            terms = {"field": facet, "size": _BUCKETS, "include": list(counts[facet])}
            request[facet] = {"terms": terms, "aggs": _GROUPS}
        result = self._searcher.aggregate(self._select(query, products), request) if request else {}
        is_sample, grouped = self._needs_sample(products), {f: dict(counts[f]) for f in counts}
        for facet, each in grouped.items():
            for bucket in result[facet]["buckets"] if each else ():
                if (value := bucket["key"]) in each:
                    seen, groups = bucket["doc_count"], bucket["groups"]["value"]
                    each[value] = _extrapolate(each[value], is_sample, seen, groups)
        if not with_total:
            return grouped, 0
        seen, groups = (result[name]["value"] or 0 for name in ("seen", "groups"))
        return grouped, _extrapolate(products, is_sample, int(seen), groups)

    def _needs_sample(self, products: int) -> bool:
        return products * self._variant_share > SAMPLE_PRODUCTS

    def _select(self, query: Query, products: int) -> Query:
        """Return the variants if there are few, or else a sample of all the products."""
        if not self._needs_sample(products):
            return require(query, [self._variants])
        last_key, kind = _KEY_LIMIT * SAMPLE_PRODUCTS // products, tantivy.FieldType.Integer
        return require(query, [Query.range_query(self._schema, "group_key", kind, 0, last_key)])


def match_any(schema: tantivy.Schema, field: str, values: Sequence[str]) -> Query:
    """A set query reads all of its postings first, while a term query can skip."""
    if len(values) == 1:
        return Query.term_query(schema, field, values[0], "basic")
    return Query.term_set_query(schema, field, values)


def require(query: Query, filters: Sequence[Query]) -> Query:
    """Require the filters without letting them affect the score."""
    unscored = [(Occur.Must, Query.const_score_query(each, 0.0)) for each in filters]
    return Query.boolean_query([(Occur.Must, query), *unscored]) if filters else query


def _extrapolate(products: int, is_sample: bool, seen: int, groups: float) -> int:
    """Return the groups of all `products`, given those of the `seen` ones from `_select`."""
    repeats = max(0, seen - round(groups))
    if is_sample and seen:
        repeats = round(repeats * products / seen)
    return max(min(products, 1), products - repeats)
