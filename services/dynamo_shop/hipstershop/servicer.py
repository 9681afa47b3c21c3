"""All nine services of the demo's API, translated: ask the shop's own service, render its answer.

Each method is one call of another service, with the caller's deadline; what they refuse is refused
here with the same status. `checkout.py` has the one that is more.
"""

import secrets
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
    recommendation_pb2,
    recommendation_pb2_grpc,
    shipping_pb2,
    shipping_pb2_grpc,
    vault_pb2_grpc,
)
from dynamo_shop.domain.errors import Precluded, Unsettled
from dynamo_shop.hipstershop import translated
from dynamo_shop.hipstershop.checkout import Purchases
from dynamo_shop.runtime.calls import changes, reads
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.failures import once_begun
from dynamo_shop.runtime.peers import asked
from dynamo_shop.runtime.service import Host, Service

RECOMMENDED = 5


class Demo(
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
    """The servicer of them all."""

    def __init__(self, host: Host) -> None:
        peers, self.calls = host.peers, host.calls
        self._carts = peers.stub("cart", cart_pb2_grpc.CartServiceStub)
        self._recommendations = peers.stub(
            "recommendation", recommendation_pb2_grpc.RecommendationServiceStub
        )
        self._catalog = peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._shipping = peers.stub("shipping", shipping_pb2_grpc.ShippingServiceStub)
        self._currencies = peers.stub("currency", currency_pb2_grpc.CurrencyServiceStub)
        self._payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        self._vault = peers.stub("vault", vault_pb2_grpc.VaultServiceStub)
        self._mails = peers.stub("email", email_pb2_grpc.EmailServiceStub)
        self._ads = peers.stub("ads", ads_pb2_grpc.AdsServiceStub)
        self._purchases = Purchases(host)

    @changes
    async def AddItem(self, request: demo.AddItemRequest, timeout_ms: float) -> demo.Empty:
        """Each call adds: there is nothing by which a repetition could be known."""
        add = cart_pb2.AddItemRequest(
            cart_id=translated.id_of(request.user_id),
            product_id=request.item.product_id,
            quantity=request.item.quantity,
            request_id=secrets.token_hex(16),
        )
        await asked(self._carts.AddItem, add, timeout_ms)
        return demo.Empty()

    @reads
    async def GetCart(self, request: demo.GetCartRequest, timeout_ms: float) -> demo.Cart:
        """Empty if nobody has filled it."""
        get = cart_pb2.GetCartRequest(cart_id=translated.id_of(request.user_id))
        cart = await asked(self._carts.GetCart, get, timeout_ms)
        items = [
            demo.CartItem(product_id=line.product_id, quantity=line.quantity) for line in cart.lines
        ]
        return demo.Cart(user_id=request.user_id, items=items)

    @changes
    async def EmptyCart(self, request: demo.EmptyCartRequest, timeout_ms: float) -> demo.Empty:
        """What is in it now; what is added meanwhile stays."""
        cart_id, until = translated.id_of(request.user_id), Deadline(timeout_ms)
        get = cart_pb2.GetCartRequest(cart_id=cart_id)
        cart = await asked(self._carts.GetCart, get, until.left_ms())
        if cart.lines:
            clear = cart_pb2.ClearObservedRequest(
                cart_id=cart_id, context=cart.context, request_id=secrets.token_hex(16)
            )
            await asked(self._carts.ClearObserved, clear, until.left_ms())
        return demo.Empty()

    @reads
    async def ListRecommendations(
        self, request: demo.ListRecommendationsRequest, timeout_ms: float
    ) -> demo.ListRecommendationsResponse:
        """None of those asked with."""
        wanted = recommendation_pb2.ListRecommendationsRequest(
            product_ids=request.product_ids, limit=RECOMMENDED
        )
        found = await asked(self._recommendations.ListRecommendations, wanted, timeout_ms)
        return demo.ListRecommendationsResponse(product_ids=found.product_ids)

    @reads
    async def ListProducts(
        self, request: demo.Empty, timeout_ms: float
    ) -> demo.ListProductsResponse:
        """The featured ones: callers convert each price in turn."""
        found = await asked(
            self._catalog.ListFeatured, catalog_pb2.ListFeaturedRequest(), timeout_ms
        )
        return demo.ListProductsResponse(products=map(translated.product, found.products))

    @reads
    async def GetProduct(self, request: demo.GetProductRequest, timeout_ms: float) -> demo.Product:
        """Also one that is not sold any more: carts may hold it."""
        get = catalog_pb2.GetProductRequest(product_id=request.id, even_removed=True)
        return translated.product(await asked(self._catalog.GetProduct, get, timeout_ms))

    @reads
    async def SearchProducts(
        self, request: demo.SearchProductsRequest, timeout_ms: float
    ) -> demo.SearchProductsResponse:
        """Featured products whose name or description has the words."""
        found = await asked(
            self._catalog.ListFeatured, catalog_pb2.ListFeaturedRequest(), timeout_ms
        )
        words = request.query.lower().split()
        results = [
            product
            for product in found.products
            if all(word in f"{product.name} {product.description}".lower() for word in words)
        ]
        return demo.SearchProductsResponse(results=map(translated.product, results))

    @reads
    async def GetQuote(
        self, request: demo.GetQuoteRequest, timeout_ms: float
    ) -> demo.GetQuoteResponse:
        """The address may be absent."""
        wanted = shipping_pb2.GetQuoteRequest(
            address=translated.native_address(request.address),
            lines=translated.native_lines(request.items),
        )
        quote = await asked(self._shipping.GetQuote, wanted, timeout_ms)
        return demo.GetQuoteResponse(cost_usd=translated.money(quote.cost))

    @changes
    async def ShipOrder(
        self, request: demo.ShipOrderRequest, timeout_ms: float
    ) -> demo.ShipOrderResponse:
        """Each call sends a parcel."""
        parcel = shipping_pb2.CreateShipmentRequest(
            shipment_id=secrets.token_hex(16),
            address=translated.native_address(request.address),
            lines=translated.native_lines(request.items),
        )
        sent = await asked(self._shipping.CreateShipment, parcel, timeout_ms)
        return demo.ShipOrderResponse(tracking_id=sent.tracking_id)

    @reads
    async def GetSupportedCurrencies(
        self, request: demo.Empty, timeout_ms: float
    ) -> demo.GetSupportedCurrenciesResponse:
        """All that there is a rate for."""
        known = currency_pb2.ListCurrenciesRequest()
        found = await asked(self._currencies.ListCurrencies, known, timeout_ms)
        return demo.GetSupportedCurrenciesResponse(currency_codes=found.currency_codes)

    @reads
    async def Convert(
        self, request: demo.CurrencyConversionRequest, timeout_ms: float
    ) -> demo.Money:
        """The field is called `from`, which Python does not let one write."""
        wanted = currency_pb2.ConvertRequest(
            amount=translated.native_money(getattr(request, "from")),
            to_currency_code=request.to_code,
        )
        return translated.money(await asked(self._currencies.Convert, wanted, timeout_ms))

    @changes
    async def Charge(self, request: demo.ChargeRequest, timeout_ms: float) -> demo.ChargeResponse:
        """Each call is a payment of its own, taken at once."""
        until, payment_id = Deadline(timeout_ms), secrets.token_hex(16)
        card = await asked(
            self._vault.Tokenize, translated.native_card(request.credit_card), until.left_ms()
        )
        intent = payment_pb2.CreateIntentRequest(
            payment_id=payment_id,
            amount=translated.native_money(request.amount),
            card_token=card.card_token,
        )
        await asked(self._payments.CreateIntent, intent, until.left_ms())
        authorize = payment_pb2.AuthorizeRequest(payment_id=payment_id, request_id="authorize")
        payment = await asked(self._payments.Authorize, authorize, until.left_ms())
        if payment.state != payment_pb2.PAYMENT_STATE_AUTHORIZED:
            if payment.pending:
                raise Unsettled("the provider has not answered yet")
            raise Precluded(payment.decline_reason or "CARD_DECLINED", "the card was not charged")
        capture = payment_pb2.CaptureRequest(payment_id=payment_id, request_id="capture")
        with once_begun():
            await asked(self._payments.Capture, capture, until.left_ms())
        return demo.ChargeResponse(transaction_id=payment_id)

    @changes
    async def SendOrderConfirmation(
        self, request: demo.SendOrderConfirmationRequest, timeout_ms: float
    ) -> demo.Empty:
        """A mail about an order."""
        order = translated.native_order(request.email, request.order)
        mail = email_pb2.SendOrderConfirmationRequest(order=order)
        await asked(self._mails.SendOrderConfirmation, mail, timeout_ms)
        return demo.Empty()

    @changes
    async def PlaceOrder(
        self, request: demo.PlaceOrderRequest, timeout_ms: float
    ) -> demo.PlaceOrderResponse:
        """What is in the cart."""
        order = await self._purchases.placed(request, Deadline(timeout_ms))
        return demo.PlaceOrderResponse(order=order)

    @reads
    async def GetAds(self, request: demo.AdRequest, timeout_ms: float) -> demo.AdResponse:
        """Never none."""
        wanted = ads_pb2.GetAdsRequest(context_keys=request.context_keys)
        found = await asked(self._ads.GetAds, wanted, timeout_ms)
        ads = [demo.Ad(redirect_url=ad.redirect_url, text=ad.text) for ad in found.ads]
        return demo.AdResponse(ads=ads)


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
    make=Demo,
    register=_register,
)
