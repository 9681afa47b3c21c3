"""The handlers of `shop.v1.PaymentService` that concern only Stripe."""

import json
from typing import NamedTuple

from dynamo_protos.shop import payment_pb2, payment_pb2_grpc, privacy_pb2, vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.stripe_settings import StripeSettings
from dynamo_shop.runtime.calls import read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.payment.stripe.api import StripeApi
from dynamo_shop.services.payment.stripe.cards import StripeCards
from dynamo_shop.services.payment.stripe.failed_refunds import FailedRefunds
from dynamo_shop.services.payment.stripe.provider import StripeProvider
from dynamo_shop.services.payment.stripe.records import STRIPE_RECORDS, customer_key
from dynamo_shop.util.deadline import Deadline


class StripeAdapter(NamedTuple):
    api: StripeApi
    provider: StripeProvider
    cards: StripeCards


class StripeHandlers(payment_pb2_grpc.PaymentServiceServicer):
    _failed_refunds: FailedRefunds

    def __init__(self, host: ServiceHost, settings: StripeSettings | None) -> None:
        self.calls = host.calls
        self._vault: vault_pb2_grpc.VaultServiceAsyncStub = host.peers.stub(
            "vault", vault_pb2_grpc.VaultServiceStub
        )
        self._records = records = host.tables.strong(STRIPE_RECORDS.name)
        self.stripe: StripeAdapter | None = None
        if settings is not None:
            api = StripeApi(settings)
            store_id = str(host.tables.get_table_ids()[STRIPE_RECORDS.name])
            self.stripe = StripeAdapter(
                api, StripeProvider(api, records, store_id), StripeCards(api, records)
            )

    @slow_write_rpc
    async def AddStripeCard(
        self, request: payment_pb2.AddStripeCardRequest, timeout_ms: float
    ) -> vault_pb2.Card:
        check_id("user_id", request.user_id)
        cards, deadline = self._require_stripe().cards, Deadline(timeout_ms)
        card = await cards.add(request.user_id, request.stripe_token, deadline)
        store = vault_pb2.StoreProviderCardRequest(card=card, user_id=request.user_id)
        card = await call_peer(self._vault.StoreProviderCard, store, deadline.left_ms())
        card.ClearField("provider_card")
        return card

    @read_rpc
    async def GetClientSecret(
        self, request: payment_pb2.GetPaymentRequest, timeout_ms: float
    ) -> payment_pb2.ClientSecret:
        """Stripe forbids storing the secret, so it is fetched each time."""
        check_id("payment_id", request.payment_id)
        provider = self._require_stripe().provider
        intent = await provider.load_intent(request.payment_id, Deadline(timeout_ms))
        return payment_pb2.ClientSecret(client_secret=intent.client_secret or "")

    @read_rpc
    async def ListFailedRefunds(
        self, request: payment_pb2.ListFailedRefundsRequest, timeout_ms: float
    ) -> payment_pb2.ListFailedRefundsResponse:
        refunds, token = await self._failed_refunds.list_owed(
            request.page_token, Deadline(timeout_ms)
        )
        return payment_pb2.ListFailedRefundsResponse(refunds=refunds, next_page_token=token)

    @slow_write_rpc
    async def RetryFailedRefund(
        self, request: payment_pb2.FailedRefundRequest, timeout_ms: float
    ) -> payment_pb2.FailedRefund:
        check_id("refund_id", request.refund_id)
        provider = self._require_stripe().provider
        return await self._failed_refunds.retry(request.refund_id, provider, Deadline(timeout_ms))

    @write_rpc
    async def SettleFailedRefund(
        self, request: payment_pb2.FailedRefundRequest, timeout_ms: float
    ) -> payment_pb2.FailedRefund:
        check_id("refund_id", request.refund_id)
        deadline = Deadline(timeout_ms)
        return await self._failed_refunds.settle(request.refund_id, request.note, deadline)

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        data = privacy_pb2.UserData()
        if customer := await self._find_customer(request.user_id, timeout_ms):
            data.records.add(kind="stripe_customer", json=json.dumps({"customer_id": customer}))
        return data

    @slow_write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        deadline = Deadline(timeout_ms)
        if customer := await self._find_customer(request.user_id, timeout_ms):
            await self._require_stripe().cards.erase(request.user_id, customer, deadline)
        return privacy_pb2.Erasure()

    async def _find_customer(self, user_id: str, timeout_ms: float) -> str:
        check_id("user_id", user_id)
        item = await self._records.get(customer_key(user_id), timeout_ms=timeout_ms)
        return str(item.get() or "")

    def _require_stripe(self) -> StripeAdapter:
        if self.stripe is None:
            raise FailedPrecondition("STRIPE_OFF", "this shop is not set up for Stripe")
        return self.stripe
