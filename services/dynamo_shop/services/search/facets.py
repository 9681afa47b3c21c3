"""Count the matches of a query by facet value, and their variant groups.

Counts of products are exact. Counting groups costs ten times as much for each product, so the
groups of many products are estimated from a sample. It takes whole groups, by their hashed key.
"""

from collections.abc import Mapping, Sequence
from itertools import accumulate

import tantivy
from tantivy import Occur, Query

SAMPLE_PRODUCTS = 15_000
"""Raising it makes estimates more precise, and broad searches slower."""
_BROAD_SHARE = 1 / 8
"""Above this share of the index, reading a facet's postings is faster than reading each match."""
_BUCKETS = 2_000
_GROUPS = {"groups": {"cardinality": {"field": "group_key"}}}
_KEY_LIMIT = 1 << 63


class FacetCounter:
    def __init__(self, schema: tantivy.Schema, searcher: tantivy.Searcher) -> None:
        self._schema, self._searcher = schema, searcher
        self._variants = Query.term_query(schema, "grouped", "yes", "freq")
        self._has_groups = bool(searcher.search(self._variants, 1, count=False).hits)

    def count_values(
        self, query: Query, matches: int, facet: str, prefix: str, limit: int
    ) -> dict[str, int]:
        """Count the most frequent values that start with `prefix`. `matches` may be too high."""
        if matches > max(self._searcher.num_docs * _BROAD_SHARE, SAMPLE_PRODUCTS):
            counts = self._searcher.terms_with_prefix(facet, prefix, query, limit)
        else:  # all attributes share one field
            request = {"values": {"terms": {"field": facet, "size": _BUCKETS if prefix else limit}}}
            buckets = self._searcher.aggregate(query, request)["values"]["buckets"]
            counts = [(b["key"], b["doc_count"]) for b in buckets if b["key"].startswith(prefix)]
        ordered = sorted(counts, key=lambda each: (-each[1], each[0]))
        return {value: count for value, count in ordered[:limit] if count}

    def count_groups(self, query: Query, matches: int) -> int:
        """Count a variant group once."""
        if not self._has_groups:
            return matches
        request = {**_GROUPS, "seen": {"value_count": {"field": "group_key"}}}
        result = self._searcher.aggregate(self._select(query, matches), request)
        seen, groups = (result[name]["value"] or 0 for name in ("seen", "groups"))
        return _extrapolate(matches, matches > SAMPLE_PRODUCTS, int(seen), groups)

    def count_groups_by_value(
        self, query: Query, facet: str, counts: Mapping[str, int]
    ) -> dict[str, int]:
        """Rare values are counted apart, because a sample of all would miss them."""
        grouped, values = dict(counts), sorted(counts, key=counts.__getitem__)
        rare = sum(
            total <= SAMPLE_PRODUCTS for total in accumulate(map(counts.__getitem__, values))
        )
        request = {facet: {"terms": {"field": facet, "size": _BUCKETS}, "aggs": _GROUPS}}
        for part in filter(None, (values[:rare], values[rare:]) if self._has_groups else ()):
            products = sum(counts[value] for value in part)
            within = require(query, [match_any(self._schema, facet, part)])
            result = self._searcher.aggregate(self._select(within, products), request)
            buckets = {bucket["key"]: bucket for bucket in result[facet]["buckets"]}
            for value in buckets.keys() & part:
                seen, groups = buckets[value]["doc_count"], buckets[value]["groups"]["value"]
                is_sample = products > SAMPLE_PRODUCTS
                grouped[value] = _extrapolate(counts[value], is_sample, seen, groups)
        return grouped

    def _select(self, query: Query, products: int) -> Query:
        """Return the variants among a few products, or else a sample of all the products."""
        if products <= SAMPLE_PRODUCTS:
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
