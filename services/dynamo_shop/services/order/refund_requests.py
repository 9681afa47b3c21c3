"""The request ids of an order's refunds, and those that a restore has lost.

An id names a refund's position in its order and its attempt. A restore frees positions, so the
order records each id that was sent but belongs to none of its refunds, and later attempts skip it.

Invariant: a payment's ids for one position are used in sequence.

See design/shop.md#restores.
"""

import hashlib
from collections.abc import Iterable

from dynamo_protos.shop.order_pb2 import Order, SentRefund
from dynamo_shop.domain.orders import list_received, list_refunds, payments_of

REST = ":rest"
"""Ends the id of an attempt that asks for whatever is left of the payment."""


def derive_request_id(order: Order, index: int) -> str:
    """Return how the request ids for an entry of `list_refunds` start."""
    digest, returns = _digest(order), len(order.returns)
    return f"return:{digest}:{index}" if index < returns else f"refund:{digest}:{index - returns}"


def list_request_ids(order: Order, index: int, payment_id: str) -> list[str]:
    """Return the id of each attempt so far to refund this payment's part of an entry."""
    first = derive_request_id(order, index)
    lost = (each for each in order.lost_refunds if each.payment_id == payment_id)
    taken = {each.request_id.removesuffix(REST) for each in lost}
    attempts = list_refunds(order)[index].refund_retries + 1
    ids = [first, *(f"{first}:{attempt}" for attempt in range(1, attempts + len(taken)))]
    return [id for id in ids if id not in taken][:attempts]


def find_sender(order: Order, payment_id: str, request_id: str) -> str:
    """Return the id of the return or refund that has sent a request, or an empty string."""
    id = request_id.removesuffix(REST)
    for index, each in enumerate(list_refunds(order)):
        if list_received([each]) and id in list_request_ids(order, index, payment_id):
            return each.return_id
    return ""


def record_lost_refunds(order: Order, reports: Iterable[SentRefund]) -> None:
    """A refund is stored before it is sent, so a request without one was lost."""
    for sent in reports:
        key = sent.payment_id, sent.request_id
        known = next((r for r in order.lost_refunds if (r.payment_id, r.request_id) == key), None)
        if known is not None:
            known.is_resolved |= sent.is_resolved
        elif _is_from_order(order, sent) and not find_sender(order, *key):
            order.lost_refunds.append(sent)


def _is_from_order(order: Order, sent: SentRefund) -> bool:
    prefixes = f"return:{_digest(order)}:", f"refund:{_digest(order)}:"
    is_own_payment = any(each.payment_id == sent.payment_id for each in payments_of(order))
    return is_own_payment and sent.request_id.startswith(prefixes)


def _digest(order: Order) -> str:
    return hashlib.sha256(order.order_id.encode()).hexdigest()[:32]
