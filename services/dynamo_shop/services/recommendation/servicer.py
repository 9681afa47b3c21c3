"""gRPC handlers for `shop.v1.RecommendationService`; see recommendation.proto."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial

from dynamo_client import Unavailable
from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    clickstream_pb2,
    clickstream_pb2_grpc,
    events_pb2,
    experiment_pb2,
    experiment_pb2_grpc,
    privacy_pb2,
    recommendation_pb2,
    recommendation_pb2_grpc,
)
from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_protos.shop.recommendation_pb2 import ModelVersions, Recommendations, RecommendRequest
from dynamo_shop.domain.errors import Indeterminate, InvalidArgument, LimitExceeded, PeerFailed
from dynamo_shop.domain.experiments import METHOD_EXPERIMENT, METHODS
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.products.categories import drop_paths, fold_category, is_for_sale
from dynamo_shop.domain.products.groups import drop_variants
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.domain.settings import Feature
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.clients.consent import has_opted_out
from dynamo_shop.runtime.events import ORDERS, consume_batches, read_order_change
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.recommendation.logic import (
    BLEND,
    INPUT_PRODUCTS_MAX,
    ITEM,
    LIMIT_DEFAULT,
    LIMIT_MAX,
    SESSION_PRODUCTS,
    TOP_SELLERS,
    USER,
    Neighbors,
    rank,
    rank_by_category,
)
from dynamo_shop.services.recommendation.models import TABLES, TIMEOUT_MS, ModelStore
from dynamo_shop.services.recommendation.pairs import BASKET_PRODUCTS_MAX
from dynamo_shop.store.paging import parse_limit
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import Deadline

TOP_SELLERS_TTL_S = 5.0
"""Raising it shows a removed product for longer; lowering it adds catalog calls under overload."""
NORMAL_SHARE = 0.7
"""The part of a call's time after which it falls back to the top sellers."""
ORDERS_PACE_S = 5.0
"""Raising it merges more orders into one write per product, and delays their effect."""

_FAILURES = (Unavailable, PeerFailed, Indeterminate)


class RecommendationService(recommendation_pb2_grpc.RecommendationServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._flags, self._peers = host.calls, host.flags, host.peers
        self._host = host
        self._models = ModelStore(host.tables)
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._clicks = host.peers.stub("clickstream", clickstream_pb2_grpc.ClickstreamServiceStub)
        self._experiments = host.peers.stub("experiment", experiment_pb2_grpc.ExperimentServiceStub)
        self._top_sellers = Cache[str, list[Product]](1, TOP_SELLERS_TTL_S)
        self._last_top_sellers: list[Product] | None = None

    async def follow_orders(self) -> None:
        kinds, record = ("order.confirmed",), self.record_orders
        await consume_batches(self._host, ORDERS, "recommendation", record, kinds, ORDERS_PACE_S)

    async def record_orders(self, events: Sequence[events_pb2.Event]) -> None:
        """Add the orders that the active model's training cannot have seen."""
        model, baskets = await self._models.get_active(Deadline(TIMEOUT_MS)), {}
        if not model.updated_from_ms:
            return
        for event in events:
            order = read_order_change(event).order
            ids = sorted({line.product_id for line in order.lines if not is_offer(line.product_id)})
            if order.placed_ms > model.updated_from_ms and len(ids) <= BASKET_PRODUCTS_MAX:
                baskets[event.offset] = ids
        await self._models.record_baskets(model.version, baskets)

    @read_rpc
    async def ListRecommendations(
        self, request: recommendation_pb2.ListRecommendationsRequest, timeout_ms: float
    ) -> recommendation_pb2.ListRecommendationsResponse:
        if not 0 <= request.limit <= LIMIT_MAX:
            raise LimitExceeded(f"limit {request.limit} is not within 1 to {LIMIT_MAX}")
        limit, inputs = request.limit or LIMIT_DEFAULT, _parse_inputs(request.product_ids)
        excluded = set(request.product_ids)
        find = partial(self._find_related, inputs, excluded, limit)
        found = await self._find_or_degrade(find, excluded, limit, timeout_ms)
        return recommendation_pb2.ListRecommendationsResponse(
            product_ids=[each.product_id for each in found.products], degraded=found.degraded
        )

    @read_rpc
    async def Recommend(self, request: RecommendRequest, timeout_ms: float) -> Recommendations:
        inputs = _parse_inputs(request.product_ids)
        limit = parse_limit(request.limit, LIMIT_DEFAULT, LIMIT_MAX)
        if request.method and request.method not in METHODS.values():
            raise InvalidArgument("method", f"unknown method; choose from {', '.join(METHODS)}")
        if request.visitor_id:
            check_id("visitor_id", request.visitor_id)
        find = partial(self._find_by_method, request, inputs, limit)
        return await self._find_or_degrade(find, set(request.product_ids), limit, timeout_ms)

    @read_rpc
    async def ListModels(
        self, request: recommendation_pb2.ListModelsRequest, timeout_ms: float
    ) -> ModelVersions:
        return await self._models.list_versions(timeout_ms)

    @write_rpc
    async def ActivateModel(
        self, request: recommendation_pb2.ActivateModelRequest, timeout_ms: float
    ) -> ModelVersions:
        check_id("version", request.version)
        return await self._models.activate(request.version, timeout_ms)

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        check_id("user_id", request.user_id)
        data = privacy_pb2.UserData()
        for row in await self._models.list_user_rows(request.user_id, Deadline(timeout_ms)):
            fields = {"model_version": row.sort_key.decode(), "product_ids": row.value}
            data.records.add(kind="recommendations", json=json.dumps(fields))
        return data

    @write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        check_id("user_id", request.user_id)
        deadline = Deadline(timeout_ms)
        rows = await self._models.list_user_rows(request.user_id, deadline)
        await self._models.delete_rows(rows, deadline.left_ms())
        return privacy_pb2.Erasure()

    async def _find_or_degrade(
        self,
        find: Callable[[Deadline], Awaitable[Recommendations]],
        excluded: Collection[str],
        limit: int,
        timeout_ms: float,
    ) -> Recommendations:
        deadline = Deadline(timeout_ms)
        if self._flags.is_enabled(Feature.RECOMMENDATIONS):
            with suppress(*_FAILURES):
                return await find(Deadline(timeout_ms * NORMAL_SHARE))
        products = _select(await self._get_top_sellers(deadline), excluded, limit)
        return Recommendations(products=products, method=TOP_SELLERS, degraded=True)

    async def _find_related(
        self, inputs: list[str], excluded: Collection[str], limit: int, deadline: Deadline
    ) -> Recommendations:
        version = (await self._models.get_active(deadline)).version
        best = rank(ITEM, await self._get_neighbors(version, inputs, deadline), (), excluded)
        products = await self._load_on_sale(best[: 2 * limit], deadline)
        if len(_select(products, excluded, limit)) < limit:
            products += await self._rank_featured(inputs, deadline)
        return Recommendations(products=_select(products, excluded, limit))

    async def _find_by_method(
        self, request: RecommendRequest, inputs: list[str], limit: int, deadline: Deadline
    ) -> Recommendations:
        method, visitor_id = request.method, request.visitor_id
        if visitor_id and await has_opted_out(self._peers, visitor_id, deadline):
            visitor_id = ""
        method = method or await self._choose_method(visitor_id, deadline)
        inputs = inputs or await self._list_clicked(visitor_id, deadline)
        version, personal = (await self._models.get_active(deadline)).version, []
        if visitor_id and method in (USER, BLEND):
            personal = list(await self._models.read_personal(version, visitor_id, deadline))
        excluded = {*request.product_ids, *inputs}
        best = rank(
            method, await self._get_neighbors(version, inputs, deadline), personal, excluded
        )
        products = await self._load_on_sale(best[: 2 * limit], deadline)
        method = method if products else TOP_SELLERS
        if len(_select(products, excluded, limit)) < limit:
            products += await self._get_top_sellers(deadline)
        products = _select(products, excluded, limit)
        return Recommendations(products=products, method=method, model_version=version)

    async def _choose_method(
        self, visitor_id: str, deadline: Deadline
    ) -> recommendation_pb2.RecommendationMethod.ValueType:
        if not visitor_id or self._peers.missing("experiment"):
            return BLEND
        request = experiment_pb2.ExposeRequest(
            experiment_id=METHOD_EXPERIMENT, visitor_id=visitor_id
        )
        exposure = await call_peer(self._experiments.Expose, request, deadline.left_ms())
        return METHODS.get(exposure.variant, BLEND)

    async def _list_clicked(self, visitor_id: str, deadline: Deadline) -> list[str]:
        """Return the visitor's latest products, newest first."""
        if not visitor_id or self._peers.missing("clickstream"):
            return []
        request = clickstream_pb2.ListClicksRequest(visitor_id=visitor_id)
        clicks = await call_peer(self._clicks.ListClicks, request, deadline.left_ms())
        ids = dict.fromkeys(click.product_id for click in clicks.events)
        return [id for id in ids if id and not is_offer(id)][:SESSION_PRODUCTS]

    async def _get_neighbors(
        self, version: str, ids: list[str], deadline: Deadline
    ) -> list[Neighbors]:
        loads = [self._models.get_neighbors(version, id, deadline) for id in ids]
        return [await loads[0]] if len(loads) == 1 else await asyncio.gather(*loads)

    async def _get_top_sellers(self, deadline: Deadline) -> list[Product]:
        """Return the top sellers and featured products, or their last copy after a failure."""

        async def load() -> list[Product]:
            try:
                products = await self._load_on_sale(model.top_sellers, deadline)
                self._last_top_sellers = products + await self._rank_featured([], deadline)
            except _FAILURES:
                if self._last_top_sellers is None:
                    raise
            return self._last_top_sellers

        model = await self._models.get_active(deadline)
        return await self._top_sellers.get(model.version, load)

    async def _load_on_sale(self, product_ids: Sequence[str], deadline: Deadline) -> list[Product]:
        if not product_ids:
            return []
        request = catalog_pb2.BatchGetProductsRequest(
            product_ids=product_ids[:INPUT_PRODUCTS_MAX], ignore_schedules=True
        )
        response = await call_peer(self._catalog.BatchGetProducts, request, deadline.left_ms())
        return [each for each in response.products if is_for_sale(each.categories)]

    async def _rank_featured(self, inputs: list[str], deadline: Deadline) -> list[Product]:
        request = catalog_pb2.ListFeaturedRequest(ignore_schedules=True)
        response = await call_peer(self._catalog.ListFeatured, request, deadline.left_ms())
        featured = {each.product_id: each for each in response.products}
        categories = {
            id: [*map(fold_category, drop_paths(each.categories))] for id, each in featured.items()
        }
        return [featured[id] for id in rank_by_category(categories, inputs)]


def _parse_inputs(product_ids: Sequence[str]) -> list[str]:
    inputs = list(dict.fromkeys(product_ids))[:INPUT_PRODUCTS_MAX]
    for product_id in inputs:
        check_id("product_ids", product_id)
    return inputs


def _select(products: Sequence[Product], excluded: Collection[str], limit: int) -> list[Product]:
    return drop_variants(each for each in products if each.product_id not in excluded)[:limit]


SERVICE = Service(
    name="recommendation",
    grpc_names=("shop.v1.RecommendationService",),
    needs=("catalog",),
    uses=("clickstream", "events", "experiment", "user"),
    make=RecommendationService,
    register=recommendation_pb2_grpc.add_RecommendationServiceServicer_to_server,
    tables=TABLES,
    work=RecommendationService.follow_orders,
)
