"""The nine Online Boutique services, forwarded to the shop's own.

Deadlines and error statuses pass through unchanged. checkout.py implements PlaceOrder.
"""

import secrets
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import grpc.aio

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos import hipstershop_pb2_grpc as demo_grpc
from dynamo_protos.shop import (
    ads_pb2,
    ads_pb2_grpc,
    cart_pb2,
    cart_pb2_grpc,
    catalog_pb2,
    catalog_pb2_grpc,
    currency_pb2,
    currency_pb2_grpc,
    email_pb2,
    email_pb2_grpc,
    payment_pb2,
    payment_pb2_grpc,
    pricing_pb2,
    pricing_pb2_grpc,
    recommendation_pb2,
    recommendation_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
    vault_pb2_grpc,
)
from dynamo_shop.domain.errors import FailedPrecondition, Indeterminate, PeerFailed
from dynamo_shop.runtime.calls import read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.hipstershop import translated
from dynamo_shop.services.hipstershop.checkout import CheckoutAdapter
from dynamo_shop.util.deadline import Deadline

RECOMMENDATION_COUNT = 5
PRICING_TIMEOUT_MS = 300
"""After this, a page shows list prices."""


class BoutiqueService(
    demo_grpc.CartServiceServicer,
    demo_grpc.RecommendationServiceServicer,
    demo_grpc.ProductCatalogServiceServicer,
    demo_grpc.ShippingServiceServicer,
    demo_grpc.CurrencyServiceServicer,
    demo_grpc.PaymentServiceServicer,
    demo_grpc.EmailServiceServicer,
    demo_grpc.CheckoutServiceServicer,
    demo_grpc.AdServiceServicer,
):
    def __init__(self, host: ServiceHost) -> None:
        peers, self.calls = host.peers, host.calls
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._recommendations = peers.stub(
            "recommendation", recommendation_pb2_grpc.RecommendationServiceStub
        )
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._pricing = peers.stub("pricing", pricing_pb2_grpc.PricingServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        self._currencies = peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)
        self._mails = peers.stub("email", email_pb2_grpc.EmailServiceStub)
        self._ads = peers.stub("ads", ads_pb2_grpc.AdsServiceStub)
        self._purchases = CheckoutAdapter(host)

    @write_rpc
    async def AddItem(self, request: demo.AddItemRequest, timeout_ms: float) -> demo.Empty:
        """Not idempotent: the API has no request id."""
        add = cart_pb2.AddItemRequest(
            cart_id=translated.to_native_id(request.user_id),
            product_id=request.item.product_id,
            quantity=request.item.quantity,
            request_id=secrets.token_hex(16),
            display=cart_pb2.CART_DISPLAY_NONE,
        )
        await call_peer(self._carts.AddItem, add, timeout_ms)
        return demo.Empty()

    @read_rpc
    async def GetCart(self, request: demo.GetCartRequest, timeout_ms: float) -> demo.Cart:
        """This API cannot say that a cart is incomplete, so it needs a replica."""
        get = cart_pb2.GetCartRequest(
            cart_id=translated.to_native_id(request.user_id), require_replica=True
        )
        cart = await call_peer(self._carts.GetCart, get, timeout_ms)
        items = [
            demo.CartItem(product_id=line.product_id, quantity=line.quantity) for line in cart.lines
        ]
        return demo.Cart(user_id=request.user_id, items=items)

    @write_rpc
    async def EmptyCart(self, request: demo.EmptyCartRequest, timeout_ms: float) -> demo.Empty:
        """Remove the observed items; concurrent additions survive."""
        cart_id, deadline = translated.to_native_id(request.user_id), Deadline(timeout_ms)
        get = cart_pb2.GetCartRequest(
            cart_id=cart_id, require_replica=True, display=cart_pb2.CART_DISPLAY_NONE
        )
        cart = await call_peer(self._carts.GetCart, get, deadline.left_ms())
        if cart.lines:
            clear = cart_pb2.ClearObservedRequest(
                cart_id=cart_id, context=cart.context, request_id=secrets.token_hex(16)
            )
            await call_peer(self._carts.ClearObserved, clear, deadline.left_ms())
        return demo.Empty()

    @read_rpc
    async def ListRecommendations(
        self, request: demo.ListRecommendationsRequest, timeout_ms: float
    ) -> demo.ListRecommendationsResponse:
        forwarded = recommendation_pb2.ListRecommendationsRequest(
            product_ids=request.product_ids, limit=RECOMMENDATION_COUNT
        )
        response = await call_peer(self._recommendations.ListRecommendations, forwarded, timeout_ms)
        return demo.ListRecommendationsResponse(product_ids=response.product_ids)

    @read_rpc
    async def ListProducts(
        self, request: demo.Empty, timeout_ms: float
    ) -> demo.ListProductsResponse:
        """Return featured products only, because front ends convert each price serially."""
        response = await call_peer(
            self._catalog.ListFeatured, catalog_pb2.ListFeaturedRequest(), timeout_ms
        )
        return demo.ListProductsResponse(products=await self._price_products(response.products))

    @read_rpc
    async def GetProduct(self, request: demo.GetProductRequest, timeout_ms: float) -> demo.Product:
        """Include removed products, which carts may still hold."""
        get = catalog_pb2.GetProductRequest(product_id=request.id, even_removed=True)
        product = await call_peer(self._catalog.GetProduct, get, timeout_ms)
        return (await self._price_products([product]))[0]

    @read_rpc
    async def SearchProducts(
        self, request: demo.SearchProductsRequest, timeout_ms: float
    ) -> demo.SearchProductsResponse:
        """Search the names and descriptions of featured products."""
        response = await call_peer(
            self._catalog.ListFeatured, catalog_pb2.ListFeaturedRequest(), timeout_ms
        )
        words = request.query.lower().split()
        results = [
            product
            for product in response.products
            if all(word in f"{product.name} {product.description}".lower() for word in words)
        ]
        return demo.SearchProductsResponse(results=await self._price_products(results))

    @read_rpc
    async def GetQuote(
        self, request: demo.GetQuoteRequest, timeout_ms: float
    ) -> demo.GetQuoteResponse:
        forwarded = shipping_pb2.GetQuoteRequest(
            address=translated.to_native_address(request.address),
            lines=translated.to_native_lines(request.items),
        )
        quote = await call_peer(self._shipping.GetQuote, forwarded, timeout_ms)
        return demo.GetQuoteResponse(cost_usd=translated.to_demo_money(quote.cost))

    @write_rpc
    async def ShipOrder(
        self, request: demo.ShipOrderRequest, timeout_ms: float
    ) -> demo.ShipOrderResponse:
        """Not idempotent: each call creates a shipment."""
        parcel = shipping_pb2.CreateShipmentRequest(
            shipment_id=secrets.token_hex(16),
            address=translated.to_native_address(request.address),
            lines=translated.to_native_lines(request.items),
        )
        sent = await call_peer(self._shipping.CreateShipment, parcel, timeout_ms)
        return demo.ShipOrderResponse(tracking_id=sent.tracking_id)

    @read_rpc
    async def GetSupportedCurrencies(
        self, request: demo.Empty, timeout_ms: float
    ) -> demo.GetSupportedCurrenciesResponse:
        forwarded = currency_pb2.ListCurrenciesRequest()
        response = await call_peer(self._currencies.ListCurrencies, forwarded, timeout_ms)
        return demo.GetSupportedCurrenciesResponse(currency_codes=response.currency_codes)

    @read_rpc
    async def Convert(
        self, request: demo.CurrencyConversionRequest, timeout_ms: float
    ) -> demo.Money:
        forwarded = currency_pb2.ConvertRequest(
            amount=translated.to_native_money(getattr(request, "from")),
            to_currency_code=request.to_code,
        )
        return translated.to_demo_money(
            await call_peer(self._currencies.Convert, forwarded, timeout_ms)
        )

    @slow_write_rpc
    async def Charge(self, request: demo.ChargeRequest, timeout_ms: float) -> demo.ChargeResponse:
        """Not idempotent: each call creates and captures a payment."""
        deadline, payment_id = Deadline(timeout_ms), secrets.token_hex(16)
        card = await call_peer(
            self._vault.Tokenize, translated.to_native_card(request.credit_card), deadline.left_ms()
        )
        intent = payment_pb2.CreateIntentRequest(
            payment_id=payment_id,
            amount=translated.to_native_money(request.amount),
            card_token=card.card_token,
        )
        await call_peer(self._payments.CreateIntent, intent, deadline.left_ms())
        authorize = payment_pb2.AuthorizeRequest(payment_id=payment_id, request_id="authorize")
        payment = await call_peer(self._payments.Authorize, authorize, deadline.left_ms())
        if payment.state != payment_pb2.PAYMENT_STATE_AUTHORIZED:
            if payment.pending:
                raise Indeterminate(
                    "the provider has not responded yet; the card may still be charged"
                )
            raise FailedPrecondition(
                payment.decline_reason or "CARD_DECLINED",
                "the card was not charged; use another card",
            )
        capture = payment_pb2.CaptureRequest(payment_id=payment_id, request_id="capture")
        with after_first_write():
            await call_peer(self._payments.Capture, capture, deadline.left_ms())
        return demo.ChargeResponse(transaction_id=payment_id)

    @slow_write_rpc
    async def SendOrderConfirmation(
        self, request: demo.SendOrderConfirmationRequest, timeout_ms: float
    ) -> demo.Empty:
        order = translated.to_native_order(request.email, request.order)
        deadline = Deadline(timeout_ms)
        for line in order.lines:
            get = catalog_pb2.GetProductRequest(product_id=line.product_id, even_removed=True)
            with suppress(PeerFailed):  # the email then shows the product id
                line.name = (
                    await call_peer(self._catalog.GetProduct, get, deadline.left_ms())
                ).name
        mail = email_pb2.SendOrderConfirmationRequest(order=order)
        await call_peer(self._mails.SendOrderConfirmation, mail, deadline.left_ms())
        return demo.Empty()

    @slow_write_rpc
    async def PlaceOrder(
        self, request: demo.PlaceOrderRequest, timeout_ms: float
    ) -> demo.PlaceOrderResponse:
        order = await self._purchases.place_order(request, Deadline(timeout_ms))
        return demo.PlaceOrderResponse(order=order)

    @read_rpc
    async def GetAds(self, request: demo.AdRequest, timeout_ms: float) -> demo.AdResponse:
        forwarded = ads_pb2.GetAdsRequest(context_keys=request.context_keys)
        response = await call_peer(self._ads.GetAds, forwarded, timeout_ms)
        ads = [demo.Ad(redirect_url=ad.redirect_url, text=ad.text) for ad in response.ads]
        return demo.AdResponse(ads=ads)

    async def _price_products(self, products: Sequence[catalog_pb2.Product]) -> list[demo.Product]:
        """Translate products, showing the demand prices that checkout will charge."""
        shown, request = (
            list(map(translated.to_demo_product, products)),
            pricing_pb2.GetPricesRequest(),
        )
        for product in products:
            request.lines.add(product_id=product.product_id, list_price=product.price)
        with suppress(PeerFailed):
            response = await call_peer(self._pricing.GetPrices, request, PRICING_TIMEOUT_MS)
            for each, price in zip(shown, response.prices, strict=True):
                each.price_usd.CopyFrom(translated.to_demo_money(price))
        return shown


def _register(servicer: Any, server: grpc.aio.Server) -> None:
    for name in demo.DESCRIPTOR.services_by_name:
        getattr(demo_grpc, f"add_{name}Servicer_to_server")(servicer, server)


SERVICE = Service(
    name="hipstershop",
    grpc_names=tuple(each.full_name for each in demo.DESCRIPTOR.services_by_name.values()),
    needs=(
        "ads",
        "cart",
        "catalog",
        "checkout",
        "currency",
        "email",
        "order",
        "payment",
        "recommendation",
        "shipping",
        "vault",
    ),
    uses=("pricing",),
    make=BoutiqueService,
    register=_register,
)
