"""Have an order's payments report the refunds and disputes whose webhooks are late."""

from dynamo_protos.shop import payment_pb2, payment_pb2_grpc
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import Indeterminate, PeerFailed
from dynamo_shop.domain.orders import is_shipped, payments_of
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.util.deadline import Deadline

PACKING_TIMEOUT_MS = 5_000
"""How long packing waits for the provider, and at most half of its call."""


async def sync_payments(peers: Peers, order: Order, deadline: Deadline) -> None:
    """Raises PeerFailed."""
    payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
    for share in payments_of(order):
        request = payment_pb2.GetPaymentRequest(payment_id=share.payment_id)
        with ignore_reasons("NOT_FOUND", "PEER_MISSING", "UNIMPLEMENTED"):
            await call_peer(payments.SyncPayment, request, deadline.left_ms())


async def sync_before_packing(
    peers: Peers, order: Order, deadline: Deadline, *, was_restored: bool
) -> None:
    """An outage of the provider must not stop the warehouse, which then relies on the webhooks.

    A restore loses what they have reported. Until all payments have been compared again, an outage
    therefore raises PeerFailed.
    """
    if is_shipped(order):
        return
    try:
        await sync_payments(peers, order, Deadline(min(PACKING_TIMEOUT_MS, deadline.left_ms() / 2)))
    except (PeerFailed, Indeterminate) as error:
        if not was_restored:
            return
        payments = peers.stub("payment", payment_pb2_grpc.PaymentServiceStub)
        request = payment_pb2.GetReconciliationRequest()
        if (await call_peer(payments.GetReconciliation, request, deadline.left_ms())).is_pending:
            problem = "the store was restored, so this order may have been refunded"
            message = f"{problem}; try again when the payment provider answers"
            raise PeerFailed("FAILED_PRECONDITION", "NOT_RECONCILED", message, False) from error
