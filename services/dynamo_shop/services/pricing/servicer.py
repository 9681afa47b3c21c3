"""gRPC handlers for `shop.v1.PricingService`; see pricing.proto."""

from collections.abc import Sequence

from dynamo_protos.shop import (
    catalog_pb2,
    catalog_pb2_grpc,
    currency_pb2,
    currency_pb2_grpc,
    events_pb2,
    pricing_pb2,
    pricing_pb2_grpc,
)
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, PeerFailed
from dynamo_shop.domain.ids import check_id, hash_message
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.places import check_places
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.clients.currencies import check_known, list_currencies
from dynamo_shop.runtime.events import ORDERS, consume_batches
from dynamo_shop.runtime.failures import PERMANENT_CODES, after_first_write
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.pricing.basket import (
    BasketItem,
    Delivery,
    build_breakdown,
    check_line_count,
    parse_delivery,
    parse_items,
)
from dynamo_shop.services.pricing.demand import SALES, apply_demand, parse_policies
from dynamo_shop.services.pricing.history import HISTORY, PriceHistories, add_first_price
from dynamo_shop.services.pricing.promotions import (
    PROMOTIONS_MAX,
    Promotion,
    find_obstacle,
    parse_codes,
    parse_promotion,
    parse_promotions,
    stack_promotions,
)
from dynamo_shop.services.pricing.redemptions import REDEMPTIONS, Redemptions, exhausted_error
from dynamo_shop.services.pricing.tax import check_rates, compute_tax, parse_tax_table
from dynamo_shop.services.pricing.updates import PriceUpdater
from dynamo_shop.services.pricing.uses import UseCounter
from dynamo_shop.store.policies import Policy, PolicyTable
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import run_together
from dynamo_shop.util.deadline import Deadline

POLICIES = TableSpec("shop_pricing", "strong")
ORDER_KINDS, ORDER_PACE_S = ("order.confirmed", "order.cancelled", "order.voided"), 2.0


class PricingService(pricing_pb2_grpc.PricingServiceServicer):
    def __init__(self, host: ServiceHost) -> None:
        self.calls, self._host = host.calls, host
        table = PolicyTable(host.tables.strong(POLICIES.name))
        self._promotions = Policy(
            table, "promotions", pricing_pb2.PromotionList(), parse_promotions
        )
        self._tax = Policy(table, "tax table", pricing_pb2.TaxTable(), parse_tax_table)
        self._demands = Policy(
            table, "demand policies", pricing_pb2.DemandPolicyList(), parse_policies
        )
        self._redemptions = Redemptions(host.tables.strong(REDEMPTIONS.name))
        self._histories = PriceHistories(host.tables.table(HISTORY.name))

    @read_rpc
    async def GetPrices(
        self, request: pricing_pb2.GetPricesRequest, timeout_ms: float
    ) -> pricing_pb2.GetPricesResponse:
        check_line_count(request.lines)
        demands, response = await self._demands.get(timeout_ms), pricing_pb2.GetPricesResponse()
        for line in request.lines:
            list_price = from_message("lines.list_price", line.list_price)
            response.prices.append(as_message(apply_demand(demands, line.product_id, list_price)))
        return response

    @read_rpc
    async def PriceBasket(
        self, request: pricing_pb2.PriceBasketRequest, timeout_ms: float
    ) -> pricing_pb2.Breakdown:
        items, codes = parse_items(request), parse_codes(request.promotion_codes)
        delivery, deadline = parse_delivery(request), Deadline(timeout_ms)
        if demands := await self._demands.get(timeout_ms):
            items = [
                item._replace(unit_price=apply_demand(demands, item.product_id, item.unit_price))
                for item in items
            ]
        promotions, obstacles = await self._select_promotions(
            request, items, delivery, codes, deadline
        )
        net, applied, skipped = stack_promotions(promotions, items, delivery)
        rates = await self._tax.get(deadline.left_ms())
        breakdown = build_breakdown(items, net, *compute_tax(rates, request.address, items, net))
        for promotion, discount in applied:
            breakdown.promotions.add(
                promotion_id=promotion.definition.promotion_id,
                name=promotion.definition.name,
                discount=as_message(discount),
                capped=promotion.is_capped,
            )
        breakdown.has_exhausted_promotion = "PROMOTION_EXHAUSTED" in obstacles.values()
        for code in codes:
            if reason := obstacles[code] or skipped.get(code):
                breakdown.rejected_codes.add(code=code, reason=reason)
        return breakdown

    @write_rpc
    async def RedeemPromotions(
        self, request: pricing_pb2.RedemptionRequest, timeout_ms: float
    ) -> pricing_pb2.RedemptionResponse:
        ids, deadline = _parse_redemption(request), Deadline(timeout_ms)
        # Not the cached copy: a lowered cap must hold at once.
        stored = await self._promotions.read(timeout_ms)
        promotions = {each.promotion_id: each for each in stored.promotions}
        with after_first_write():
            for id in ids:
                if id not in promotions:
                    raise exhausted_error(id)
                await self._redemptions.redeem(
                    promotions[id], request.order_id, request.user_id, deadline
                )
        return pricing_pb2.RedemptionResponse()

    @write_rpc
    async def ReleasePromotions(
        self, request: pricing_pb2.RedemptionRequest, timeout_ms: float
    ) -> pricing_pb2.RedemptionResponse:
        ids, deadline = _parse_redemption(request), Deadline(timeout_ms)
        with after_first_write():
            for id in ids:
                await self._redemptions.release(id, request.order_id, request.user_id, deadline)
        return pricing_pb2.RedemptionResponse()

    @write_rpc
    async def PutPromotion(
        self, request: pricing_pb2.Promotion, timeout_ms: float
    ) -> pricing_pb2.Promotion:
        promotion, deadline = parse_promotion(request), Deadline(timeout_ms)
        check_places("countries", request.countries)
        for field, money in (
            ("amount", promotion.amount),
            ("min_subtotal", promotion.min_subtotal),
        ):
            if money is not None:
                listed = await list_currencies(self._host.peers, deadline.left_ms())
                check_known(listed, f"{field}.currency_code", money.currency_code)
        expected = request.expected_sha256
        request.ClearField("expected_sha256")
        request.ClearField("redemptions")
        await self._replace_promotion(request.promotion_id, [request], deadline.left_ms(), expected)
        return request

    @write_rpc
    async def DeletePromotion(
        self, request: pricing_pb2.DeletePromotionRequest, timeout_ms: float
    ) -> pricing_pb2.DeletePromotionResponse:
        check_id("promotion_id", request.promotion_id)
        await self._replace_promotion(request.promotion_id, [], timeout_ms)
        return pricing_pb2.DeletePromotionResponse()

    @read_rpc
    async def ListPromotions(
        self, request: pricing_pb2.ListPromotionsRequest, timeout_ms: float
    ) -> pricing_pb2.PromotionList:
        deadline = Deadline(timeout_ms)
        stored = await self._promotions.read(timeout_ms)
        ids = [each.promotion_id for each in stored.promotions]
        uses = await self._redemptions.count(ids, Deadline(deadline.left_ms() / 2))
        for promotion in stored.promotions:
            promotion.redemptions = uses.get(promotion.promotion_id, 0)
        stored.uncounted_ids.extend(id for id in ids if id not in uses)
        return stored

    @write_rpc
    async def PutTaxTable(
        self, request: pricing_pb2.TaxTable, timeout_ms: float
    ) -> pricing_pb2.TaxTable:
        deadline = Deadline(timeout_ms)
        check_rates(request, (await self._tax.read(timeout_ms)).rates)
        return await self._tax.replace(request, deadline.left_ms())

    @read_rpc
    async def GetTaxTable(
        self, request: pricing_pb2.GetTaxTableRequest, timeout_ms: float
    ) -> pricing_pb2.TaxTable:
        return await self._tax.read(timeout_ms)

    @write_rpc
    async def PutDemandPolicy(
        self, request: pricing_pb2.DemandPolicy, timeout_ms: float
    ) -> pricing_pb2.DemandPolicy:
        check_id("product_id", request.product_id)
        request.multiplier = "1"

        def replace(stored: pricing_pb2.DemandPolicyList) -> None:
            others = [each for each in stored.policies if each.product_id != request.product_id]
            policies = [*others, request] if request.enabled else others
            stored.CopyFrom(pricing_pb2.DemandPolicyList(policies=policies))

        await self._demands.edit(replace, timeout_ms)
        return request

    @read_rpc
    async def ListDemandPolicies(
        self, request: pricing_pb2.ListDemandPoliciesRequest, timeout_ms: float
    ) -> pricing_pb2.DemandPolicyList:
        return await self._demands.read(timeout_ms)

    @read_rpc
    async def GetPriceHistory(
        self, request: pricing_pb2.GetPriceHistoryRequest, timeout_ms: float
    ) -> pricing_pb2.PriceHistory:
        check_id("product_id", request.product_id)
        id, deadline = request.product_id, Deadline(timeout_ms)
        history = await self._histories.read(id, timeout_ms)
        catalog = self._host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        with ignore_reasons("NOT_FOUND", "PEER_MISSING", "UNIMPLEMENTED"):
            product = catalog_pb2.GetStoredProductRequest(product_id=id)
            first = await call_peer(catalog.GetFirstPrice, product, deadline.left_ms())
            add_first_price(history, first)
        return history

    async def work(self) -> None:
        prices = PriceUpdater(self._host, self._demands, self._histories)
        uses = UseCounter(self._host.peers, self._redemptions)

        async def count(events: list[events_pb2.Event]) -> None:
            await uses.count_events(events)
            await prices.count_sales(events)

        await run_together(
            prices.run(),
            uses.count_past_orders(),
            consume_batches(self._host, ORDERS, "pricing", count, ORDER_KINDS, ORDER_PACE_S),
        )

    async def _replace_promotion(
        self,
        promotion_id: str,
        new: Sequence[pricing_pb2.Promotion],
        timeout_ms: float,
        expected_sha256: str = "",
    ) -> None:
        def replace(stored: pricing_pb2.PromotionList) -> None:
            old = [each for each in stored.promotions if each.promotion_id == promotion_id]
            if expected_sha256 and expected_sha256 not in map(hash_message, old) and old != new:
                message = f"the promotion {promotion_id!r} has changed; read it again"
                raise FailedPrecondition("VERSION_CHANGED", message)
            others = [each for each in stored.promotions if each.promotion_id != promotion_id]
            stored.CopyFrom(pricing_pb2.PromotionList(promotions=[*others, *new]))

        await self._promotions.edit(replace, timeout_ms)

    async def _select_promotions(
        self,
        request: pricing_pb2.PriceBasketRequest,
        items: Sequence[BasketItem],
        delivery: Delivery,
        codes: Sequence[str],
        deadline: Deadline,
    ) -> tuple[list[Promotion], dict[str, str | None]]:
        """Return the usable promotions in the basket's currency, and obstacles by code or (id)."""
        obstacles: dict[str, str | None] = dict.fromkeys(codes, "UNKNOWN_CODE")
        currency, now_ms, usable = request.shipping_cost.currency_code, self._host.wall_ms(), []
        for stored in await self._promotions.get(deadline.left_ms()):
            if stored.code and stored.code not in codes:
                continue
            try:
                promotion = stored._replace(
                    amount=await self._convert(stored.amount, currency, deadline),
                    min_subtotal=await self._convert(stored.min_subtotal, currency, deadline),
                )
            except PeerFailed as error:  # a promotion without a usable rate must not stop sales
                if error.code not in PERMANENT_CODES:
                    raise
                obstacles[stored.code] = "CONDITIONS_NOT_MET"
                continue
            user_id = request.user_id
            obstacle = find_obstacle(promotion, items, delivery, user_id, now_ms)
            if obstacle is None and await self._redemptions.is_exhausted(
                promotion.definition, user_id, request.replaced_order_ids, deadline
            ):
                obstacle = "PROMOTION_EXHAUSTED"
            if obstacle is None:
                usable.append(promotion)
            obstacles[promotion.code or f"({promotion.definition.promotion_id})"] = obstacle
        return usable, obstacles

    async def _convert(
        self, money: Money | None, currency: str, deadline: Deadline
    ) -> Money | None:
        if money is None or money.currency_code == currency:
            return money
        currencies = self._host.peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
        request = currency_pb2.ConvertRequest(amount=as_message(money), to_currency_code=currency)
        converted = await call_peer(currencies.Convert, request, deadline.left_ms())
        return from_message("amount", converted)


def _parse_redemption(request: pricing_pb2.RedemptionRequest) -> list[str]:
    """Return the promotion ids in one order, so that two orders cannot each block the other."""
    check_id("order_id", request.order_id)
    check_id("user_id", request.user_id)
    if len(request.promotion_ids) > PROMOTIONS_MAX:
        raise InvalidArgument("promotion_ids", f"give at most {PROMOTIONS_MAX} promotion_ids")
    for id in request.promotion_ids:
        check_id("promotion_ids", id)
    return sorted(set(request.promotion_ids))


SERVICE = Service(
    name="pricing",
    grpc_names=("shop.v1.PricingService",),
    needs=("currency",),
    uses=("catalog", "events", "order"),
    make=PricingService,
    register=pricing_pb2_grpc.add_PricingServiceServicer_to_server,
    tables=(POLICIES, REDEMPTIONS, SALES, HISTORY),
    work=PricingService.work,
)
