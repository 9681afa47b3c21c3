"""gRPC handlers for `shop.v1.SearchService`; see search.proto.

Matches are cached per commit of the index and shared by all users. Ranking follows the cache, so
one user's history never affects another's results.

A page token names the ranking of the first page, which this process keeps and extends by a window
when a page needs one. Another process ranks again and continues after the token's last product.
"""

import asyncio
import hashlib
import re
import secrets
from collections.abc import Awaitable, Callable, Sequence, Sized
from pathlib import Path
from typing import NamedTuple

import structlog

from dynamo_client import DynamoError
from dynamo_protos.shop import catalog_pb2, search_pb2, search_pb2_grpc
from dynamo_shop.domain.errors import InvalidArgument, ShopError
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import from_message
from dynamo_shop.domain.products.categories import fold_category
from dynamo_shop.domain.products.listings import apply_listing, parse_market
from dynamo_shop.domain.products.results import RESULTS_SHOWN_MAX
from dynamo_shop.domain.settings import Feature
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.runtime.traffic import Traffic
from dynamo_shop.services.search.indexer import RETRY_DELAY_S, Indexer, build_indexing_error
from dynamo_shop.services.search.prices import PriceFilters
from dynamo_shop.services.search.queries import Criteria, IndexReader, Matches
from dynamo_shop.services.search.ranking import Candidates, Ranking, rank
from dynamo_shop.services.search.schema import FACETS, hash_key, split_words
from dynamo_shop.services.search.signals import SIGNALS, SignalStore
from dynamo_shop.store.paging import parse_limit
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import Deadline

QUERY_CHARS_MAX = 200
QUERY_WORDS_MAX = 12
FILTER_VALUES_MAX = 50
PAGE_DEFAULT, PAGE_MAX = 24, 50
CACHED_SEARCHES_MAX = 200
"""For matches and rankings each. Raising it costs up to 60 KB per search."""
CACHED_LONG_RANKINGS_MAX = 16
"""Those with over LONG_RANKING_HITS, at 56 bytes per hit."""
LONG_RANKING_HITS = 1_200
CACHE_TTL_S = 600.0
PAGE_WINDOWS_MAX = 64
"""Above PAGE_MAX, since a window may have one group. Raising it lets deeper tokens outlast their
ranking, and lets one call take longer."""

_TOKEN = re.compile(r"([0-9a-f]{8})-([0-9a-f]{16})-([0-9]{1,9})-([0-9a-f]{1,16})")


class _Position(NamedTuple):
    ranking_id: str
    offset: int = 0
    last_key: int = 0

    def find_start(self, keys: Sequence[int]) -> int:
        is_known = self.offset and self.last_key in keys
        return keys.index(self.last_key) + 1 if is_known else self.offset


class SearchService(search_pb2_grpc.SearchServiceServicer):
    def __init__(self, host: ServiceHost, index_directory: Path | None = None) -> None:
        self.calls, self._flags = host.calls, host.flags
        self._prices, self._signals = PriceFilters(host.peers), SignalStore(host)
        self._indexer = Indexer(host.peers, index_directory, self._signals.sold_out)
        self._cached_reader: IndexReader | None = None
        self._matches = Cache[tuple[Criteria, bool, int], Matches](CACHED_SEARCHES_MAX, CACHE_TTL_S)
        self._short_rankings, self._long_rankings = (
            Cache[tuple[str, str, str], Ranking](size, CACHE_TTL_S)
            for size in (CACHED_SEARCHES_MAX, CACHED_LONG_RANKINGS_MAX)
        )

    async def follow_sources(self) -> None:
        signals = self._signals
        loops = (signals.mirror_table, signals.consume_orders, signals.consume_stock)
        async with asyncio.TaskGroup() as tasks:
            for loop in (
                self._indexer.run,
                self._indexer.follow_stock,
                self._consume_views,
                *loops,
            ):
                tasks.create_task(_restart_on_error(loop))

    async def _consume_views(self) -> None:
        if self._indexer.reader is not None:  # otherwise the restart tries again
            await self._signals.consume_views(self._get_reader)

    @read_rpc
    async def Search(
        self, request: search_pb2.SearchRequest, timeout_ms: float
    ) -> search_pb2.SearchResponse:
        limit = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX)
        if request.user_id:
            check_id("user_id", request.user_id)
        criteria = await self._parse_criteria(request, timeout_ms)
        fingerprint = hashlib.sha256(repr(criteria).encode()).hexdigest()[:8]
        position = _parse_token(request.page_token, fingerprint)
        reader, omit_facets = self._get_reader(), request.omit_facets
        sellers = self._signals.list_best_sellers(criteria.sort)
        matches = await self._matches.get(
            (criteria, omit_facets, len(sellers)),  # a product's first sale may change the window
            lambda: asyncio.to_thread(reader.search, criteria, sellers, omit_facets),
        )
        ranking_key = (position.ranking_id, fingerprint, request.user_id)
        ranking = self._long_rankings.peek(ranking_key) or self._short_rankings.peek(ranking_key)
        if ranking is None:
            ranking = await self._rank(matches.candidates, criteria, request.user_id, reader)
        for _ in range(PAGE_WINDOWS_MAX):
            start = position.find_start(ranking.keys)
            if ranking.is_complete or start + limit < len(ranking.keys):
                break
            window = await asyncio.to_thread(reader.find_window, criteria, ranking.group_keys)
            ranking = ranking.append(await self._rank(window, criteria, request.user_id, reader))
        else:
            raise InvalidArgument("page_token", "page_token has expired; start at the first page")
        response, keys = search_pb2.SearchResponse(degraded=ranking.is_degraded), ranking.keys
        response.MergeFrom(matches.summary)
        for at in range(start, min(start + limit, len(keys))):
            if hit := self._render(reader, ranking, at, criteria):
                response.hits.append(hit)
        if start + limit < len(keys):
            is_long = len(keys) > LONG_RANKING_HITS
            (self._long_rankings if is_long else self._short_rankings).put(ranking_key, ranking)
            end = f"{start + limit}-{keys[start + limit - 1]:x}"
            response.next_page_token = f"{fingerprint}-{position.ranking_id}-{end}"
        return response

    @read_rpc
    async def GetIndexedProducts(
        self, request: search_pb2.GetIndexedProductsRequest, timeout_ms: float
    ) -> catalog_pb2.BatchGetProductsResponse:
        _check_product_count(request.product_ids)
        reader, response = self._get_reader(), catalog_pb2.BatchGetProductsResponse()
        for id in request.product_ids:
            if product := reader.find_product(hash_key(id)):
                response.products.append(apply_listing(product, ""))
            else:
                response.missing.append(id)
        return response

    @read_rpc
    async def ListAlternatives(
        self, request: search_pb2.ListAlternativesRequest, timeout_ms: float
    ) -> search_pb2.Alternatives:
        _check_product_count(request.product_ids)
        reader = self._get_reader()
        ids = list(request.product_ids)
        sold_out_ids = [id for id in ids if hash_key(id) in self._signals.sold_out.keys]
        if request.only_sold_out:
            ids = sold_out_ids
        offer_ids = self._indexer.list_offers(ids)
        has_variants = ids and request.with_variants
        variants = await asyncio.to_thread(reader.list_variants, ids) if has_variants else []
        return search_pb2.Alternatives(
            variants=variants, offer_ids=offer_ids, sold_out_ids=sold_out_ids
        )

    @read_rpc
    async def Suggest(
        self, request: search_pb2.SuggestRequest, timeout_ms: float
    ) -> search_pb2.SuggestResponse:
        words = _parse_words("prefix", request.prefix)
        if not self._flags.is_enabled(Feature.SUGGESTIONS):
            return search_pb2.SuggestResponse(degraded=True)
        found = await asyncio.to_thread(self._get_reader().suggest, words) if words else []
        return search_pb2.SuggestResponse(suggestions=found)

    @read_rpc
    async def GetIndexStatus(
        self, request: search_pb2.GetIndexStatusRequest, timeout_ms: float
    ) -> search_pb2.IndexStatus:
        return await self._indexer.describe(request.verify, Deadline(timeout_ms))

    @write_rpc
    async def RebuildIndex(
        self, request: search_pb2.RebuildIndexRequest, timeout_ms: float
    ) -> search_pb2.RebuildIndexResponse:
        self._indexer.request_rebuild()
        return search_pb2.RebuildIndexResponse()

    async def _rank(
        self, window: Candidates, criteria: Criteria, user_id: str, reader: IndexReader
    ) -> Ranking:
        signals = await self._signals.collect(user_id, reader)
        if signals is None and criteria.sort:  # an explicit order does not need the history
            signals = await self._signals.collect("", reader)
        return rank(window, signals, criteria.sort, criteria.every_variant)

    def _get_reader(self) -> IndexReader:
        """Return the latest commit, dropping the cached matches of an earlier one."""
        reader = self._indexer.reader
        if reader is None:
            raise build_indexing_error()
        if reader is not self._cached_reader:
            self._matches.clear()
            self._cached_reader = reader
        return reader

    async def _parse_criteria(
        self, request: search_pb2.SearchRequest, timeout_ms: float
    ) -> Criteria:
        if request.sort not in search_pb2.SearchSort.values():
            raise InvalidArgument("sort", f"unknown sort {request.sort}; see SearchSort")
        if request.omit_facets and request.all_facet_values:
            raise InvalidArgument("omit_facets", "give omit_facets or all_facet_values, not both")
        for facet in FACETS:
            if len(getattr(request, facet)) > FILTER_VALUES_MAX:
                raise InvalidArgument(facet, f"give at most {FILTER_VALUES_MAX} {facet}")
        low, high = [
            from_message(field, getattr(request, field)) if request.HasField(field) else None
            for field in ("min_price", "max_price")
        ]
        deadline, build_ranges = Deadline(timeout_ms), self._prices.build_ranges
        if low and high:
            ((_, start, end),) = await build_ranges(low, high, [low.currency_code], deadline)
            if start is not None and end is not None and start > end:
                raise InvalidArgument("min_price", "min_price exceeds max_price; swap them")
        words = _parse_words("query", request.query)
        accepted = {facet: set(getattr(request, facet)) for facet in FACETS}
        accepted["categories"] = set(map(fold_category, request.categories))
        filters = tuple(tuple(sorted(accepted[facet] - {""})) for facet in FACETS)
        market = parse_market(request.market)
        is_browsing = not request.query.strip()
        prices = await build_ranges(low, high, self._get_reader().currency_codes, deadline)
        return Criteria(
            None if is_browsing else words,
            filters,
            prices,
            market,
            request.sort,
            request.all_facet_values,
            request.every_variant,
        )

    def _render(
        self, reader: IndexReader, ranking: Ranking, at: int, criteria: Criteria
    ) -> search_pb2.SearchHit | None:
        """Return None for a product that was removed after the first page."""
        key, factors = ranking.keys[at], ranking.weigh(at)
        product = reader.find_product(key)
        if product is None or (product := apply_listing(product, criteria.market)).removed:
            return None
        is_for_training = at < RESULTS_SHOWN_MAX and not (criteria.sort or ranking.is_degraded)
        return search_pb2.SearchHit(
            product=product,
            score=sum(factors),
            factors=factors._asdict(),
            sold_out=key in self._signals.sold_out.keys,
            features=ranking.get_features(at) if is_for_training else (),
        )


def _check_product_count(product_ids: Sized) -> None:
    if len(product_ids) > PAGE_MAX:
        raise InvalidArgument("product_ids", f"give at most {PAGE_MAX} product_ids")


def _parse_words(field: str, text: str) -> tuple[str, ...]:
    if len(text) > QUERY_CHARS_MAX:
        message = f"{field} has {len(text):,} characters; use at most {QUERY_CHARS_MAX}"
        raise InvalidArgument(field, message)
    return tuple(split_words(text)[:QUERY_WORDS_MAX])


def _parse_token(token: str, fingerprint: str) -> _Position:
    if not token:
        return _Position(secrets.token_hex(8))
    match = _TOKEN.fullmatch(token)
    if not match or match[1] != fingerprint:
        message = "invalid page_token; use the next_page_token of the same search"
        raise InvalidArgument("page_token", message)
    return _Position(match[2], int(match[3]), int(match[4], 16))


async def _restart_on_error(loop: Callable[[], Awaitable[None]]) -> None:
    """Keep the other loops running while the store or a peer fails this one."""
    while True:
        try:
            await loop()
        except (ShopError, DynamoError) as error:
            structlog.get_logger().warning("a search source failed", error=str(error))
        await asyncio.sleep(RETRY_DELAY_S)


SERVICE = Service(
    name="search",
    grpc_names=("shop.v1.SearchService",),
    make=SearchService,
    register=search_pb2_grpc.add_SearchServiceServicer_to_server,
    tables=(SIGNALS,),
    needs=("catalog",),
    uses=("currency", "events", "order", "user"),
    work=SearchService.follow_sources,
    traffic=Traffic.SEARCH,
)
