"""What a payment wants of the provider, as calls, and what the provider said, as events."""

from typing import Protocol

from dynamo_protos.shop import provider_pb2, provider_pb2_grpc
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.money import as_message
from dynamo_shop.payment.events import Phase, Step
from dynamo_shop.payment.logic import Payment, Request
from dynamo_shop.runtime.peers import Peers, asked

PHASES = {
    "succeeded": Phase.SUCCEEDED,
    "declined": Phase.FAILED,
    "requires_action": Phase.CHALLENGED,
}
"""What the provider's results mean."""
REFUSALS = ("INVALID_ARGUMENT", "FAILED_PRECONDITION")
"""With these it says that it will never carry a request out."""


class Provider(Protocol):
    """Whoever moves the money."""

    async def ask(
        self, payment_id: str, payment: Payment, request: Request, timeout_ms: float
    ) -> tuple[Phase, str]:
        """What became of a request, and the reason or challenge. Raises PeerFailed if that is not
        known; it may be asked again, and answers the same."""


class ProviderOverGrpc:
    """The provider that `dynamo-shop serve` knows as `provider`."""

    def __init__(self, peers: Peers) -> None:
        stub = peers.stub("provider", provider_pb2_grpc.ProviderServiceStub)
        self._ledger = stub.ListLedger
        self._methods = {
            Step.AUTHORIZE: stub.Authorize,
            Step.CONFIRM: stub.Confirm,
            Step.CAPTURE: stub.Capture,
            Step.VOID: stub.Void,
            Step.REFUND: stub.Refund,
        }

    async def ask(
        self, payment_id: str, payment: Payment, request: Request, timeout_ms: float
    ) -> tuple[Phase, str]:
        """As `Provider` says."""
        event = request.asked
        wanted = provider_pb2.ProviderRequest(
            key=f"{payment_id}/{event.request_id}",
            payment_id=payment_id,
            amount=as_message(payment.amount if event.step is Step.CONFIRM else event.amount),
            card_token=payment.intent.card_token,
            last_four=payment.intent.last_four,
            answer=event.remark if event.step is Step.CONFIRM else "",
        )
        try:
            answer = await asked(self._methods[event.step], wanted, timeout_ms)
        except PeerFailed as error:
            if error.code not in REFUSALS:
                raise
            return Phase.FAILED, error.reason
        return PHASES[answer.result], answer.reason or answer.challenge

    async def entry(self, number: int, timeout_ms: float) -> provider_pb2.LedgerEntry | None:
        """What the ledger has under a number. Raises PeerFailed."""
        wanted = provider_pb2.ListLedgerRequest(after=number - 1, limit=1)
        found = (await asked(self._ledger, wanted, timeout_ms)).entries
        return found[0] if found and found[0].entry == number else None
