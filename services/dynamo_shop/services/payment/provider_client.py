"""The payment service's client for the payment provider."""

from typing import Protocol, TypeAlias

from dynamo_protos.shop import provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import as_message
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.services.payment.events import PaymentStep, Phase
from dynamo_shop.services.payment.logic import Payment, PaymentRequest

PHASES = {
    "succeeded": Phase.SUCCEEDED,
    "declined": Phase.FAILED,
    "requires_action": Phase.CHALLENGED,
}
PERMANENT_CODES = ("INVALID_ARGUMENT", "FAILED_PRECONDITION")
"""Status codes with which the provider rejects a request permanently."""
CARD_NOT_USABLE = "CARD_NOT_USABLE"
"""The card was saved for another provider or account, and must be entered again."""

Outcome: TypeAlias = tuple[Phase, str]


class Provider(Protocol):
    async def ask(
        self, payment_id: str, payment: Payment, request: PaymentRequest, timeout_ms: float
    ) -> Outcome:
        """Send an idempotent request; return its phase and the reason or challenge.

        Raises PeerFailed if the outcome is unknown.
        """


class ProviderRouter:
    """Keeps each payment with the provider that its card belongs to."""

    def __init__(self, peer: Provider, stripe: Provider | None) -> None:
        self._peer, self._stripe = peer, stripe

    async def ask(
        self, payment_id: str, payment: Payment, request: PaymentRequest, timeout_ms: float
    ) -> Outcome:
        provider = self._stripe if payment.intent.provider else self._peer
        if provider is None:  # left open for a process that has the keys
            message = "this payment needs Stripe; set the DYNAMO_STRIPE_ variables"
            raise PeerFailed("UNAVAILABLE", "STRIPE_OFF", message, unknown=True)
        is_new = request.first_event.step is PaymentStep.AUTHORIZE
        if is_new and self._stripe not in (None, provider):
            return Phase.FAILED, CARD_NOT_USABLE
        return await provider.ask(payment_id, payment, request, timeout_ms)


class GrpcProvider:
    """Calls the peer named `provider`."""

    def __init__(self, peers: Peers) -> None:
        stub = peers.stub("provider", provider_pb2_grpc.ProviderServiceStub)
        self._ledger = stub.ListLedger
        self._methods = {
            PaymentStep.AUTHORIZE: stub.Authorize,
            PaymentStep.CONFIRM: stub.Confirm,
            PaymentStep.CAPTURE: stub.Capture,
            PaymentStep.VOID: stub.Void,
            PaymentStep.REFUND: stub.Refund,
        }

    async def ask(
        self, payment_id: str, payment: Payment, request: PaymentRequest, timeout_ms: float
    ) -> Outcome:
        event = request.first_event
        message = provider_pb2.ProviderRequest(
            key=f"{payment_id}/{event.request_id}",
            payment_id=payment_id,
            amount=as_message(
                payment.amount if event.step is PaymentStep.CONFIRM else event.amount
            ),
            card_token=payment.intent.card_token,
            last_four=payment.intent.last_four,
            answer=event.remark if event.step is PaymentStep.CONFIRM else "",
            require_challenge=payment.intent.require_challenge,
        )
        try:
            answer = await call_peer(self._methods[event.step], message, timeout_ms)
        except PeerFailed as error:
            if error.code not in PERMANENT_CODES:
                raise
            return Phase.FAILED, error.reason
        return PHASES[answer.result], answer.reason or answer.challenge

    async def entry(self, number: int, timeout_ms: float) -> provider_pb2.LedgerEntry | None:
        """Fetch a ledger entry by number. Raises PeerFailed."""
        message = provider_pb2.ListLedgerRequest(after=number - 1, limit=1)
        entries = (await call_peer(self._ledger, message, timeout_ms)).entries
        return entries[0] if entries and entries[0].entry == number else None

    async def list_entries(
        self, after: int, timeout_ms: float, payment_id: str = ""
    ) -> list[provider_pb2.LedgerEntry]:
        """Fetch a page of the ledger, or of one payment's entries. Raises PeerFailed."""
        message = provider_pb2.ListLedgerRequest(after=after, payment_id=payment_id)
        return list((await call_peer(self._ledger, message, timeout_ms)).entries)
