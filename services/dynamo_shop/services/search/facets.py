"""Count the matches of a query by facet value, and their variant groups.

Counts of products are exact. Counting groups costs ten times as much for each variant, so the
groups of many variants are estimated from a sample, and marked. It takes whole groups, by their
hashed key.
Each pass over the matches runs the query again, so the facets share their passes.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, pairwise
from math import ceil
from typing import Any, NamedTuple

import tantivy
from tantivy import Occur, Query

SAMPLE_PRODUCTS = 15_000
"""Also the variants up to which a query's facets are exact. Raising it slows broad searches."""
EXACT_VARIANTS = 50_000
"""The variants up to which totals and the whole catalog's facets are exact."""
_SEEN_MIN = 300
"""A value with fewer products in the shared sample is counted apart."""
_BROAD_SHARE = 1 / 8
"""Above this share of the index, reading a facet's postings is faster than reading each match."""
_BUCKETS = 2_000
_PASS_BUCKETS = 50_000
"""Tantivy refuses a result with over 65,000."""
_UNLIMITED = 1 << 30
_GROUPS = {"groups": {"cardinality": {"field": "group_key"}}}
_REPEATS = {"repeats": {"terms": {"field": "group_key", "size": _UNLIMITED, "min_doc_count": 2}}}
_KEY_LIMIT = 1 << 63


Counts = dict[str, dict[str, int]]
"""By facet and value."""


class GroupCount(NamedTuple):
    """A variant group counts once."""

    groups: int
    is_estimate: bool = False


GroupCounts = dict[str, dict[str, GroupCount]]


class FacetCounts(NamedTuple):
    products: Counts
    groups: GroupCounts


class FacetCounter:
    def __init__(self, schema: tantivy.Schema, searcher: tantivy.Searcher) -> None:
        self._schema, self._searcher = schema, searcher
        self._variants = Query.term_query(schema, "grouped", "yes", "freq")
        self._variant_count = searcher.doc_freq("grouped", "yes")
        self._variant_share = min(1, self._variant_count / (searcher.num_docs or 1))

    def count_total(self, query: Query, matches: int) -> GroupCount:
        if self._needs_sample(matches, EXACT_VARIANTS):
            request = {**_GROUPS, "seen": {"value_count": {"field": "group_key"}}}
            result = self._searcher.aggregate(self._sample(query, matches), request)
            return _extrapolate(matches, result["seen"]["value"], result["groups"]["value"])
        results = self._aggregate_variants(query, _REPEATS, [matches])
        return GroupCount(matches - sum(map(_count_repeats, results)))

    def count(self, query: Query, matches: int, facets: Sequence[str], limit: int) -> FacetCounts:
        """Count each facet's most frequent values."""
        counts = self._count_products(query, self._is_broad(matches), facets, "", limit)
        return self._add_groups(query, matches, counts, SAMPLE_PRODUCTS)

    def count_catalog(self, facets: Sequence[str], limit: int) -> FacetCounts:
        query, matches = Query.all_query(), self._searcher.num_docs
        counts = self._count_products(query, self._is_broad(matches), facets, "", limit)
        return self._add_groups(query, matches, counts, EXACT_VARIANTS)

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
        return self._add_groups(query, matches, counts, SAMPLE_PRODUCTS)

    def _is_broad(self, matches: int) -> bool:
        return matches > max(self._searcher.num_docs * _BROAD_SHARE, SAMPLE_PRODUCTS)

    def _add_groups(self, query: Query, matches: int, counts: Counts, bound: int) -> FacetCounts:
        """`bound` is the number of variants up to which groups are counted exactly."""
        least = _SEEN_MIN * matches / SAMPLE_PRODUCTS if self._needs_sample(matches, bound) else 0
        common = {f: {v: n for v, n in each.items() if n >= least} for f, each in counts.items()}
        groups = self._count_groups(query, matches, common, bound)
        for facet, each in counts.items():
            values = sorted([v for v in each if v not in common[facet]], key=each.__getitem__)
            sums = accumulate(map(each.__getitem__, values))
            rare = sum(products <= SAMPLE_PRODUCTS for products in sums)
            for part in filter(None, (values[:rare], values[rare:])):
                chosen = {value: each[value] for value in part}
                products, within = sum(chosen.values()), query
                if products < matches / 2:
                    within = require(query, [match_any(self._schema, facet, part)])
                groups[facet] |= self._count_groups(within, products, {facet: chosen}, bound)[facet]
        return FacetCounts(counts, groups)

    def _count_products(
        self, query: Query, is_broad: bool, facets: Sequence[str], prefix: str, limit: int
    ) -> Counts:
        found = {}
        if not is_broad:  # all attributes share one field
            sizes = {"size": _BUCKETS if prefix else limit, "segment_size": _UNLIMITED}
            request = {facet: {"terms": {"field": facet, **sizes}} for facet in facets}
            for facet, result in self._searcher.aggregate(query, request).items():
                if not (prefix and result["sum_other_doc_count"]):
                    found[facet] = [(each["key"], each["doc_count"]) for each in result["buckets"]]
        for facet in facets:
            if facet not in found:
                found[facet] = self._searcher.terms_with_prefix(facet, prefix, query, limit)
        counts: Counts = {}
        for facet, pairs in found.items():
            kept = [(value, n) for value, n in pairs if n and value.startswith(prefix)]
            counts[facet] = dict(sorted(kept, key=lambda each: (-each[1], each[0]))[:limit])
        return counts

    def _count_groups(self, query: Query, products: int, counts: Counts, bound: int) -> GroupCounts:
        """Return the groups of these values among the query's `products`."""
        is_sample = self._needs_sample(products, bound)
        request = {
            facet: {
                "terms": {"field": facet, "size": _BUCKETS, "include": list(each)},
                "aggs": _GROUPS if is_sample else _REPEATS,
            }
            for facet, each in counts.items()
            if each
        }
        results: Iterable[dict[str, Any]] = ()
        if request and is_sample:
            results = [self._searcher.aggregate(self._sample(query, products), request)]
        elif request:
            sizes = [n for each in counts.values() for n in each.values()]
            results = self._aggregate_variants(query, request, sizes)
        found = {f: {v: GroupCount(n, is_sample) for v, n in counts[f].items()} for f in counts}
        for result in results:
            for facet in request:
                for bucket in result[facet]["buckets"]:
                    if count := found[facet].get(bucket["key"]):
                        found[facet][bucket["key"]] = (
                            _extrapolate(
                                count.groups, bucket["doc_count"], bucket["groups"]["value"]
                            )
                            if is_sample
                            else GroupCount(count.groups - _count_repeats(bucket))
                        )
        return found

    def _needs_sample(self, products: int, bound: int) -> bool:
        return products * self._variant_share > bound

    def _sample(self, query: Query, products: int) -> Query:
        return require(query, [self._match_keys(0, _KEY_LIMIT * SAMPLE_PRODUCTS // products)])

    def _aggregate_variants(
        self, query: Query, request: dict[str, Any], sizes: Sequence[int]
    ) -> Iterator[dict[str, Any]]:
        """Yield a result per range of groups. `sizes` are the products of each count requested."""
        buckets_max = sum(min(size, self._variant_count) // 2 for size in sizes)
        passes = ceil(buckets_max / _PASS_BUCKETS)
        for start, stop in pairwise(_KEY_LIMIT * at // (passes or 1) for at in range(passes + 1)):
            keys = [self._match_keys(start, stop)] if passes > 1 else []
            yield self._searcher.aggregate(require(query, [self._variants, *keys]), request)

    def _match_keys(self, start: int, stop: int) -> Query:
        kind = tantivy.FieldType.Integer
        return Query.range_query(self._schema, "group_key", kind, start, stop - 1)


def match_any(schema: tantivy.Schema, field: str, values: Sequence[str]) -> Query:
    """A set query reads all of its postings first, while a term query can skip."""
    if len(values) == 1:
        return Query.term_query(schema, field, values[0], "basic")
    return Query.term_set_query(schema, field, values)


def require(query: Query, filters: Sequence[Query]) -> Query:
    """Require the filters without letting them affect the score."""
    unscored = [(Occur.Must, Query.const_score_query(each, 0.0)) for each in filters]
    return Query.boolean_query([(Occur.Must, query), *unscored]) if filters else query


def _count_repeats(result: dict[str, Any]) -> int:
    """Return the number of variants that are not the first of their group."""
    return sum(bucket["doc_count"] - 1 for bucket in result["repeats"]["buckets"])


def _extrapolate(products: int, seen: float | None, groups: float | None) -> GroupCount:
    """Return the groups of all `products`, given those of the `seen` ones in a sample."""
    repeats = round(max(0, seen - round(groups or 0)) * products / seen) if seen else 0
    return GroupCount(max(min(products, 1), products - repeats), is_estimate=True)
