"""The stored purchase record: the priced request, the saga log and the lease."""

import hashlib
from typing import Any, NamedTuple

from dynamo_protos.shop import checkout_pb2, order_pb2
from dynamo_shop.checkout import saga
from dynamo_shop.domain.errors import UnreadableValue

ID_HEX = 24
"""Hex digits of the hash in an order id (96 bits)."""

_FORMAT = 1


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
    card_token: str
    cart_id: str
    cart_context: bytes
    """The cart edits being bought; later ones stay in the cart."""
    log: saga.SagaLog
    lease: Lease = Lease()


def is_waiting(purchase: Purchase) -> bool:
    """Return whether the purchase awaits a challenge answer."""
    return purchase.log.entries[-1].state == "waiting"


def order_id_of(user_id: str, idempotency_key: str) -> str:
    """Derive the order id, so that every process computes the same one."""
    digest = hashlib.sha256(f"{user_id}/{idempotency_key}".encode()).hexdigest()
    return f"o{digest[:ID_HEX]}"


def hash_request(request: checkout_pb2.PlaceOrderRequest) -> bytes:
    """Hash the request without its challenge answer, which only a later retry carries."""
    copy = checkout_pb2.PlaceOrderRequest()
    copy.CopyFrom(request)
    copy.challenge_answer = ""
    return hashlib.sha256(copy.SerializeToString(deterministic=True)).digest()


def as_value(purchase: Purchase) -> list[Any]:
    digest, order, *rest, log, lease = purchase
    data = order.SerializeToString(deterministic=True)
    return [_FORMAT, digest, data, *rest, saga.as_value(log), list(lease)]


def from_value(value: Any) -> Purchase:
    try:
        format, digest, data, card_token, cart_id, context, log, lease = value
        holder, epoch, until_ms = lease
        purchase = Purchase(
            bytes(digest),
            order_pb2.Order.FromString(data),
            str(card_token),
            str(cart_id),
            bytes(context),
            saga.from_value(log),
            Lease(str(holder), int(epoch), int(until_ms)),
        )
    except (TypeError, ValueError) as error:
        raise UnreadableValue(
            f"cannot decode the stored purchase: {error}; check what else writes to its table"
        ) from error
    if format != _FORMAT:
        raise UnreadableValue(f"unsupported purchase format {format!r}; upgrade the shop")
    return purchase
