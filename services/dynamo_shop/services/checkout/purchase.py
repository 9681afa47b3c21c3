"""The stored purchase record: the priced request, the saga log and the lease."""

import hashlib
from typing import Any, NamedTuple

from dynamo_protos.shop import checkout_pb2, fraud_pb2, order_pb2
from dynamo_shop.domain.errors import MalformedRecord, UnsupportedFormat
from dynamo_shop.services.checkout import saga

ID_HEX = 24
"""Hex digits of the hash in an order id (96 bits)."""

_FORMAT = 2
_VARYING_FIELDS = (
    "challenge_answer",
    "challenge_id",
    "ip_address",
    "account_created_ms",
    "billing_country",
    "card_fingerprint",
    "verify_address",
    "account_name",
    "guest_cart_id",
)


class Lease(NamedTuple):
    """The orchestrator that owns a purchase, and until when."""

    holder: str = ""
    epoch: int = 0
    until_ms: int = 0


class Purchase(NamedTuple):
    digest: bytes
    """Hash of the request, to detect reuse of an idempotency key."""
    order: order_pb2.Order
    """The order to confirm, with final prices."""
    card_tokens: tuple[str, ...]
    """One for each payment."""
    cart_id: str
    cart_context: bytes
    """The cart edits being bought; later ones stay in the cart."""
    log: saga.SagaLog
    signals: fraud_pb2.EvaluateRequest
    """What the front end knows about the customer."""
    trace_parent: str = ""
    lease: Lease = Lease()


def is_waiting(purchase: Purchase) -> bool:
    """Return whether the purchase awaits a challenge answer."""
    last = purchase.log.entries[-1]
    return last.state == "waiting" and last.step is saga.SagaStep.AUTHORIZE


def holds_for_challenge(purchase: Purchase) -> bool:
    """Return whether the purchase has stock and promotions only because of an open challenge."""
    log = purchase.log
    is_releasing = log.stage is saga.Stage.UNDOING and bool(log.challenge)
    return (is_waiting(purchase) or is_releasing) and not log.parked


def is_in_review(purchase: Purchase) -> bool:
    return purchase.log.is_reviewed and purchase.log.entries[-1].step is saga.SagaStep.FRAUD


def is_settled(purchase: Purchase) -> bool:
    """Return whether the caller has a result: confirmed, failed or challenged."""
    log = purchase.log
    return saga.is_confirmed(log) or log.stage is saga.Stage.FAILED or is_waiting(purchase)


def hold_ms_of(purchase: Purchase) -> int:
    """Return a reservation TTL that outlasts the steps before the pivot, apart from a review."""
    return len(purchase.card_tokens) * saga.CHALLENGE_MS + 300_000


def order_id_of(user_id: str, idempotency_key: str) -> str:
    """Derive the order id, so that every process computes the same one."""
    digest = hashlib.sha256(f"{user_id}/{idempotency_key}".encode()).hexdigest()
    return f"o{digest[:ID_HEX]}"


def hash_request(request: checkout_pb2.PlaceOrderRequest) -> bytes:
    """Hash the request without the fields that may differ between retries."""
    copy = checkout_pb2.PlaceOrderRequest()
    copy.CopyFrom(request)
    for name in _VARYING_FIELDS:
        copy.ClearField(name)  # type: ignore[arg-type]
    return hashlib.sha256(copy.SerializeToString(deterministic=True)).digest()


def as_value(purchase: Purchase) -> list[Any]:
    return [
        _FORMAT,
        purchase.digest,
        purchase.order.SerializeToString(deterministic=True),
        list(purchase.card_tokens),
        purchase.cart_id,
        purchase.cart_context,
        saga.as_value(purchase.log),
        list(purchase.lease),
        purchase.signals.SerializeToString(),
        purchase.trace_parent,
    ]


def from_value(value: Any) -> Purchase:
    """Decode a purchase. Format 1 has one card and ends with the lease."""
    try:
        format, digest, data, cards, cart_id, context, log, lease, *rest = value
        if format not in (1, _FORMAT):
            raise UnsupportedFormat("purchase", format)
        holder, epoch, until_ms = lease
        signals, trace_parent = rest or (b"", "")
        return Purchase(
            bytes(digest),
            order_pb2.Order.FromString(data),
            tuple(cards) if format == _FORMAT else (str(cards),),
            str(cart_id),
            bytes(context),
            saga.from_value(log),
            fraud_pb2.EvaluateRequest.FromString(signals),
            str(trace_parent),
            Lease(str(holder), int(epoch), int(until_ms)),
        )
    except (TypeError, ValueError) as error:
        raise MalformedRecord("purchase", error) from error


def has_expiry(value: Any) -> bool:
    """Return whether a finished purchase in this format was stored with a TTL."""
    return bool(value[0] == _FORMAT)
