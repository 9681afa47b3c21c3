"""Queries on one commit of the index. Methods block; call the long ones in a thread.

Queries are built from analyzed words. A user's text never reaches tantivy's query parser.
"""

from collections.abc import Iterable, Iterator, Sequence
from difflib import SequenceMatcher
from typing import NamedTuple

import tantivy
from tantivy import Occur, Query

from dynamo_protos.shop import catalog_pb2, search_pb2
from dynamo_shop.domain.products.categories import fold_category, list_level_pairs, list_levels
from dynamo_shop.domain.products.groups import VARIANTS_MAX
from dynamo_shop.domain.products.results import ALL_FACET_VALUES, FACET_VALUES
from dynamo_shop.services.search.facets import (
    FacetCounter,
    FacetCounts,
    GroupCount,
    match_any,
    require,
)
from dynamo_shop.services.search.ranking import Candidates
from dynamo_shop.services.search.schema import (
    ANALYZERS,
    BOOSTS,
    FACETS,
    collect_texts,
    hash_group,
    hash_key,
    is_unspaced,
    list_terms,
    split_words,
)
from dynamo_shop.services.search.windows import WindowFinder

SUGGESTIONS = 8
_CORRECTION_SAMPLE = 20
_COMMON_WORD_PRODUCTS = 1_000


class PriceRange(NamedTuple):
    """Inclusive bounds for the products in one currency, on the index's scale."""

    currency_code: str
    low: float | None
    high: float | None


class Criteria(NamedTuple):
    """Everything that determines the matches of a search. It has nothing about the user."""

    words: tuple[str, ...] | None
    """None matches every product."""
    filters: tuple[tuple[str, ...], ...]
    """The accepted values of each of FACETS."""
    prices: tuple[PriceRange, ...]
    """Empty accepts every price."""
    market: str
    sort: search_pb2.SearchSort.ValueType
    all_facet_values: bool = False
    every_variant: bool = False


class Matches(NamedTuple):
    candidates: Candidates
    """The first window. A best seller may occur twice."""
    summary: search_pb2.SearchResponse
    """The total, the facets and the corrected query."""


class _Group(NamedTuple):
    """Filter values that are alternatives: the categories, the brands, or one attribute's."""

    facet: str
    prefix: str


class _CatalogCounts:
    """The counts of all products, once they are known. Every category's page shows them."""

    def __init__(self) -> None:
        self.total: GroupCount | None = None
        self.facets: dict[int, FacetCounts] = {}
        """By the number of values."""
        self.spellings: dict[str, str] | None = None


class IndexReader:
    def __init__(
        self,
        schema: tantivy.Schema,
        searcher: tantivy.Searcher,
        same_products: IndexReader | None = None,
    ) -> None:
        """`same_products` is an earlier commit that differs only in what is sold out."""
        self._schema, self._searcher = schema, searcher
        terms = searcher.terms_with_prefix("currency", "", Query.all_query())
        self.currency_codes = sorted(term for term, count in terms if count)
        self._facets = FacetCounter(schema, searcher)
        stored = searcher.terms_with_prefix("currency", "")
        self._deleted = sum(searcher.doc_freq("currency", code) for code, _ in stored) - len(self)
        """The replaced and removed documents that term frequencies still include."""
        self._catalog: _CatalogCounts = (
            same_products._catalog if same_products else _CatalogCounts()
        )

    def __len__(self) -> int:
        return self._searcher.num_docs

    def may_have(self, key: int) -> bool:
        """Check the term dictionary, which is faster than a search but has removed products too."""
        return self._searcher.doc_freq("key", key) > 0

    def find_product(self, key: int, is_sold_out: bool | None = None) -> catalog_pb2.Product | None:
        """With `is_sold_out`, find the product only if it is marked accordingly."""
        query = self._term("key", key)
        if is_sold_out is not None:
            occur = Occur.Must if is_sold_out else Occur.MustNot
            query = Query.boolean_query(
                [(Occur.Must, query), (occur, self._term("sold_out", "yes"))]
            )
        return next(self._load(query, 1), None)

    def list_variants(self, product_ids: Iterable[str]) -> list[catalog_pb2.Product]:
        """Return the products' variants, with only the fields that choosing among them needs."""
        products = (self.find_product(hash_key(id)) for id in product_ids)
        group_ids = {each.group_id for each in products if each and each.group_id}
        return [
            catalog_pb2.Product(
                product_id=each.product_id,
                group_id=each.group_id,
                attributes=each.attributes,
                price=each.price,
            )
            for id in group_ids
            for each in self._load(self._term("group_key", hash_group(id)), VARIANTS_MAX)
        ]

    def list_sold_out(self) -> set[int]:
        limit = self._searcher.doc_freq("sold_out", "yes") + 1
        hits = self._searcher.search(self._term("sold_out", "yes"), limit, count=False).hits
        keys = self._searcher.fast_field_values("key", [address for _, address in hits])
        return {int(key or 0) for key in keys}

    def select_indexed(self, product_ids: Iterable[str]) -> list[str]:
        return [id for id in product_ids if self._has_match(self._term("key", hash_key(id)))]

    def list_products(self) -> Iterator[catalog_pb2.Product]:
        return self._load(Query.all_query(), len(self) or 1)

    def prepare_counts(self) -> None:
        """Count the facets of the whole catalog now, so that no page has to."""
        for limit in (FACET_VALUES, ALL_FACET_VALUES):
            self._count_catalog(limit)
        self._count_catalog_total()
        self._find_spellings()

    def search(
        self, criteria: Criteria, best_sellers: Sequence[int], omit_facets: bool = False
    ) -> Matches:
        """Count the matches, and find their first window. It includes matching `best_sellers`."""
        text, corrected_query = self._match_text(criteria)
        query = self._restrict(text, criteria)
        candidates, total = self._build_finder(query, criteria).find_first(best_sellers)
        summary = search_pb2.SearchResponse(total=total, corrected_query=corrected_query)
        if not omit_facets:
            self._count_facets(text, criteria, summary)
            if candidates.is_last:
                count = GroupCount(len(set(candidates.group_keys)))
            elif total == len(self):
                count = self._count_catalog_total()
            else:
                count = self._facets.count_total(query, total)
            summary.grouped_total, summary.estimated = count
        return Matches(candidates, summary)

    def find_window(self, criteria: Criteria, listed: Sequence[int]) -> Candidates:
        """Find the best matches outside the groups in `listed`, a ranking's `group_keys`."""
        query = self._restrict(self._match_text(criteria)[0], criteria)
        return self._build_finder(query, criteria).find_next(listed)

    def suggest(self, words: Sequence[str]) -> list[str]:
        """Complete the last word with words of the products that match the others."""
        *start, last = words
        start = [self._correct(word) for word in start]
        within = self._match_words(start, Occur.Must) if start else Query.all_query()
        for prefix in (last, None):
            terms = self._complete(prefix or self._correct(last), within, SUGGESTIONS + len(start))
            if terms := [term for term in terms if term not in start]:
                break
        return [" ".join([*start, term]) for term in terms[:SUGGESTIONS]]

    def _match_text(self, criteria: Criteria) -> tuple[Query, str]:
        """Also return the words, if one of them was corrected."""
        if criteria.words is None:
            return Query.all_query(), ""
        words = tuple(map(self._correct, criteria.words))
        text = self._match_words(words, Occur.Must)
        if len(list_terms(words)) > 1 and not self._has_match(text):
            text = self._match_words(words, Occur.Should)
        return text, " ".join(words) if words != criteria.words else ""

    def _build_finder(self, query: Query, criteria: Criteria) -> WindowFinder:
        return WindowFinder(
            self._schema,
            self._searcher,
            query,
            criteria.sort,
            has_words=criteria.words is not None,
            every_variant=criteria.every_variant,
        )

    def _complete(self, prefix: str, within: Query, limit: int) -> list[str]:
        terms = self._searcher.terms_with_prefix("title_words", prefix, within, limit)
        return [term for term, count in terms if count]

    def _correct(self, word: str) -> str:
        """Replace a word that no product has with the nearest that one has, or complete it."""
        if len(word) < 3 or not word.isalpha() or is_unspaced(word) or self._is_known(word):
            return word
        for distance in (1, 2) if len(word) > 5 else (1,):
            near = Query.fuzzy_term_query(self._schema, "all_words", word, distance)
            sample = [
                each
                for product in self._load(near, _CORRECTION_SAMPLE)
                for each in split_words(collect_texts(product)["all_words"])
                if abs(len(each) - len(word)) <= distance
            ]
            if sample:
                return max(sorted(set(sample)), key=lambda each: _measure_likeness(word, each))
        return next(iter(self._complete(word, Query.all_query(), 1)), word)

    def _is_known(self, word: str) -> bool:
        """A search would visit every product that has a common word."""
        is_common = self._searcher.doc_freq("all_words", word) > max(
            self._deleted, _COMMON_WORD_PRODUCTS
        )
        return is_common or self._has_match(self._match_word(word))

    def _match_words(self, words: Sequence[str], occur: Occur) -> Query:
        return Query.boolean_query([(occur, self._match_word(term)) for term in list_terms(words)])

    def _match_word(self, word: str) -> Query:
        fields = [
            Query.boost_query(self._term(field, stem), boost)
            for stem in ANALYZERS["stems"].analyze(word)
            for field, boost in BOOSTS.items()
        ]
        return Query.boolean_query([(Occur.Should, field) for field in fields])

    def _restrict(self, text: Query, criteria: Criteria, ignore: _Group | None = None) -> Query:
        """Apply the filters. A group's values are alternatives; all groups must match."""
        filters = [
            self._match_filter(group.facet, values)
            for group, values in _group_filters(criteria).items()
            if group != ignore
        ]
        if criteria.prices:
            ranges = [(Occur.Should, self._match_price(each)) for each in criteria.prices]
            filters.append(Query.boolean_query(ranges))
        query = require(text, filters)
        if criteria.market:
            return query.and_must_not_match(self._term("unavailable_in", criteria.market))
        return query

    def _match_filter(self, facet: str, values: Sequence[str]) -> Query:
        """A category may be a path, which requires all of its levels."""
        exact = match_any(self._schema, facet, values)
        paths = [self._match_path(each) for each in values if ">" in each and facet == "categories"]
        if not paths:
            return exact
        return Query.boolean_query([(Occur.Should, each) for each in (exact, *paths)])

    def _match_path(self, path: str) -> Query:
        """Match the products for which `meets_condition` holds."""
        levels = [(Occur.Must, self._term("categories", level)) for level in list_levels(path)]
        pairs = [
            self._term("separate_categories", ">".join(each)) for each in list_level_pairs(path)
        ]
        return Query.boolean_query([*levels, *((Occur.MustNot, each) for each in pairs)])

    def _match_price(self, prices: PriceRange) -> Query:
        kind = tantivy.FieldType.Float
        within = Query.range_query(self._schema, "price", kind, prices.low, prices.high)
        return require(self._term("currency", prices.currency_code), [within])

    def _count_facets(
        self, text: Query, criteria: Criteria, summary: search_pb2.SearchResponse
    ) -> None:
        """Add the facets to a summary that has its total.

        The values of a filtered group are counted with a query that ignores its filter.
        """
        filtered = list(_group_filters(criteria))
        shared = self._count(text, criteria, None, summary.total)
        for facet in FACETS:
            spellings = self._find_spellings() if facet == "categories" else {}
            own = [group for group in filtered if group.facet == facet]
            prefixes, found = tuple(group.prefix for group in own), []
            for group in own if "" in prefixes else [None, *own]:
                counts = self._count(text, criteria, group, summary.total) if group else shared
                found += [
                    search_pb2.FacetCount(
                        value=spellings.get(value, value),
                        count=n,
                        grouped_count=counts.groups[facet][value].groups,
                        estimated=counts.groups[facet][value].is_estimate,
                    )
                    for value, n in counts.products[facet].items()
                    if group or not value.startswith(prefixes)
                ]
            getattr(summary, facet).extend(sorted(found, key=lambda e: (-e.count, e.value)))

    def _count(
        self, text: Query, criteria: Criteria, group: _Group | None, matches: int
    ) -> FacetCounts:
        """`matches` is the number of products that pass every filter."""
        limit = ALL_FACET_VALUES if criteria.all_facet_values else FACET_VALUES
        query = self._restrict(text, criteria, ignore=group)
        if query is text and criteria.words is None and not (group and group.prefix):
            return self._count_catalog(limit)
        if group is None:
            return self._facets.count(query, matches, FACETS, limit)
        return self._facets.count_one(query, matches, group.facet, group.prefix, limit)

    def _count_catalog(self, limit: int) -> FacetCounts:
        if limit not in self._catalog.facets:
            self._catalog.facets[limit] = self._facets.count_catalog(FACETS, limit)
        return self._catalog.facets[limit]

    def _find_spellings(self) -> dict[str, str]:
        """Map folded categories to the most frequent of their other spellings, if they have any."""
        if self._catalog.spellings is None:
            terms = self._searcher.terms_with_prefix("category_spellings", "", Query.all_query())
            ranked = sorted((count, term) for term, count in terms if count)
            self._catalog.spellings = {fold_category(term): term for _, term in ranked}
        return self._catalog.spellings

    def _count_catalog_total(self) -> GroupCount:
        if self._catalog.total is None:
            self._catalog.total = self._facets.count_total(Query.all_query(), len(self))
        return self._catalog.total

    def _term(self, field: str, value: str | int) -> Query:
        return Query.term_query(self._schema, field, value, "freq")

    def _has_match(self, query: Query) -> bool:
        return bool(self._searcher.search(query, 1, count=False).hits)

    def _load(self, query: Query, limit: int) -> Iterator[catalog_pb2.Product]:
        for _, address in self._searcher.search(query, limit, count=False).hits:
            yield catalog_pb2.Product.FromString(bytes(self._searcher.doc(address)["product"][0]))


def _group_filters(criteria: Criteria) -> dict[_Group, list[str]]:
    groups: dict[_Group, list[str]] = {}
    for facet, values in zip(FACETS, criteria.filters, strict=True):
        for value in values:
            prefix = value.partition(":")[0] + ":" if facet == "attributes" else ""
            groups.setdefault(_Group(facet, prefix), []).append(value)
    return groups


def _measure_likeness(typed: str, word: str) -> float:
    """Compare letters in order and regardless of order, so that a transposition scores high."""
    matcher = SequenceMatcher(None, typed, word)
    return matcher.ratio() + matcher.quick_ratio()
