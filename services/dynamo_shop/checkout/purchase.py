"""What is stored of a purchase: the request as it was frozen, and the saga's log."""

import hashlib
from typing import Any, NamedTuple

from dynamo_protos.shop import checkout_pb2, order_pb2
from dynamo_shop.checkout import saga
from dynamo_shop.domain.errors import Unreadable

ID_HEX = 24
"""Characters of an order's id that are its hash: 96 bits."""

_FORMAT = 1


class Lease(NamedTuple):
    """Who carries a purchase on, and until when nobody else tries."""

    holder: str = ""
    epoch: int = 0
    until_ms: int = 0


class Purchase(NamedTuple):
    """One purchase, whole."""

    digest: bytes
    """Of the request: the same idempotency key with another one is refused."""
    order: order_pb2.Order
    """As it will be confirmed; its prices do not change any more."""
    card_token: str
    cart_id: str
    cart_context: bytes
    """What of the cart is bought; what comes later stays in it."""
    log: saga.Log
    lease: Lease = Lease()


def is_waiting(purchase: Purchase) -> bool:
    """Whether a card's holder has to answer."""
    return purchase.log.entries[-1].state == "waiting"


def order_id_of(user_id: str, idempotency_key: str) -> str:
    """The id of a customer's purchase of that name: everybody makes the same one."""
    named = hashlib.sha256(f"{user_id}/{idempotency_key}".encode()).hexdigest()
    return f"o{named[:ID_HEX]}"


def digest_of(request: checkout_pb2.PlaceOrderRequest) -> bytes:
    """What must be equal for two requests to be one. The answer to a challenge comes later."""
    asked = checkout_pb2.PlaceOrderRequest()
    asked.CopyFrom(request)
    asked.challenge_answer = ""
    return hashlib.sha256(asked.SerializeToString(deterministic=True)).digest()


def as_value(purchase: Purchase) -> list[Any]:
    """What is stored; `from_value` is its inverse."""
    digest, order, *rest, log, lease = purchase
    data = order.SerializeToString(deterministic=True)
    return [_FORMAT, digest, data, *rest, saga.as_value(log), list(lease)]


def from_value(value: Any) -> Purchase:
    """The purchase of a stored value. Raises Unreadable."""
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
        raise Unreadable(f"the table holds what is no purchase: {error}") from error
    if format != _FORMAT:
        raise Unreadable(f"a purchase of format {format!r}; this service reads {_FORMAT}")
    return purchase
