"""Test client for the payment service, vault and provider on one server."""

from typing import Any

from dynamo_protos.shop import common_pb2, payment_pb2, payment_pb2_grpc, vault_pb2, vault_pb2_grpc
from dynamo_shop.runtime.hosting.server import ShopServer
from dynamo_shop.tools.simulated.provider.ledger import Ledger

CARDS = {
    "good": "4242424242424242",
    "challenged": "4000002500003155",
    "poor": "4000000000009995",
    "disputed": "4000000000000259",
}


class PaymentStack:
    def __init__(self, server: ShopServer, channel: Any, ledger: Ledger) -> None:
        self.ledger = ledger
        self.vault: Any = vault_pb2_grpc.VaultServiceStub(channel)  # type: ignore[no-untyped-call]
        self.payments: Any = payment_pb2_grpc.PaymentServiceStub(channel)  # type: ignore[no-untyped-call]
        servicers = {service.name: servicer for service, servicer in server.running}
        self.payment, self.provider = servicers["payment"], servicers["provider"]

    async def create(self, card: str = "good", id: str = "p") -> Any:
        """Tokenize a card and create a payment."""
        token = (await self.vault.Tokenize(card_of(CARDS[card]))).card_token
        return await self.payments.CreateIntent(intent(token, id))

    async def call(self, method: str, **fields: Any) -> str:
        """Call an RPC and return the payment's state. The request id defaults to `method`."""
        kind = getattr(payment_pb2, f"{method}Request")
        request = kind(**{"payment_id": "p", "request_id": method, **fields})
        return state_of(await getattr(self.payments, method)(request))

    async def read_ledger(self) -> list[tuple[str, str]]:
        """Return (kind, result) of each ledger entry."""
        entries = await self.ledger.list_entries(0, 100)
        return [(entry.request.kind, entry.result) for _, entry in entries]

    async def kinds(self) -> list[str]:
        """Return the kinds of the payment's events."""
        response = await self.payments.ListEvents(payment_pb2.ListEventsRequest(payment_id="p"))
        return [event.kind for event in response.events]


def card_of(number: str, year: int = 2099) -> vault_pb2.TokenizeRequest:
    return vault_pb2.TokenizeRequest(
        number=number, security_code="123", expiration_year=year, expiration_month=1
    )


def intent(token: str, id: str = "p", units: int = 10) -> payment_pb2.CreateIntentRequest:
    return payment_pb2.CreateIntentRequest(
        payment_id=id, order_id="order", amount=euros(units), card_token=token
    )


def euros(units: int) -> common_pb2.Money:
    return common_pb2.Money(currency_code="EUR", units=units)


def state_of(payment: Any) -> str:
    name: str = payment_pb2.PaymentState.Name(payment.state)
    return name.removeprefix("PAYMENT_STATE_")
