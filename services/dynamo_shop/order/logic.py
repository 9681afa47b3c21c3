"""An order's three machines: the order itself, its payment and its fulfilment.

order       CONFIRMED ──▶ COMPLETED | CANCELLED
payment     AUTHORIZED ──▶ CAPTURED ──▶ PARTIALLY_REFUNDED ──▶ REFUNDED    AUTHORIZED ──▶ VOIDED
fulfilment  UNFULFILLED ──▶ SHIPPED ──▶ DELIVERED ──▶ RETURNED         UNFULFILLED ──▶ CANCELLED

Each goes on by itself. Only what would be absurd together is refused: nothing is completed that was
not delivered and paid, and nothing is cancelled that is on its way.
"""

from collections.abc import Mapping
from typing import Any

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import Full, Precluded, Refused, Unreadable
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import from_message, total
from dynamo_shop.domain.recipients import check_texts

LINES_MAX = 500
"""As many as a cart has."""

_FORMAT = 1

ORDER: Mapping[int, tuple[int, ...]] = {
    order_pb2.ORDER_STATE_CONFIRMED: (
        order_pb2.ORDER_STATE_COMPLETED,
        order_pb2.ORDER_STATE_CANCELLED,
    ),
}
PAYMENT: Mapping[int, tuple[int, ...]] = {
    order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED: (
        order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
        order_pb2.ORDER_PAYMENT_STATE_VOIDED,
    ),
    order_pb2.ORDER_PAYMENT_STATE_CAPTURED: (
        order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED,
        order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
    ),
    order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED: (order_pb2.ORDER_PAYMENT_STATE_REFUNDED,),
}
FULFILMENT: Mapping[int, tuple[int, ...]] = {
    order_pb2.FULFILMENT_STATE_UNFULFILLED: (
        order_pb2.FULFILMENT_STATE_SHIPPED,
        order_pb2.FULFILMENT_STATE_CANCELLED,
    ),
    order_pb2.FULFILMENT_STATE_SHIPPED: (order_pb2.FULFILMENT_STATE_DELIVERED,),
    order_pb2.FULFILMENT_STATE_DELIVERED: (order_pb2.FULFILMENT_STATE_RETURNED,),
}
"""From a state to those that may follow; the others are ends."""


def confirmed(said: Order) -> Order:
    """A new order. Raises Refused, Full."""
    check_id("order.order_id", said.order_id)
    check_id("order.user_id", said.user_id)
    check_id("order.payment_id", said.payment_id)
    if not 1 <= len(said.lines) <= LINES_MAX:
        raise Full(f"{len(said.lines)} lines are not 1 to {LINES_MAX}")
    check_texts(said.email, said.address)
    if said.tracking_id:
        check_id("order.tracking_id", said.tracking_id)
    _check_total(said)
    order = Order()
    order.CopyFrom(said)
    order.state = order_pb2.ORDER_STATE_CONFIRMED
    order.payment_state = order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED
    order.fulfilment_state = order_pb2.FULFILMENT_STATE_UNFULFILLED
    return order


def _check_total(said: Order) -> None:
    """Raise Refused unless the total is that of the lines and their delivery."""
    whole = from_message("order.total", said.total)
    amounts = [from_message("order.shipping_cost", said.shipping_cost)]
    for line in said.lines:
        check_id("order.lines.product_id", line.product_id)
        if line.quantity < 1:
            raise Refused("order.lines.quantity", f"{line.quantity} of {line.product_id!r}")
        amounts.append(from_message("order.lines.price", line.price).times(line.quantity))
    if {each.currency_code for each in amounts} != {whole.currency_code}:
        raise Refused("order", "an order has one currency")
    if total(whole.currency_code, amounts) != whole:
        raise Refused("order.total", f"{whole.amount} is not the sum of the lines and delivery")


def is_same(order: Order, said: Order) -> bool:
    """Whether `said` would be this order, however far it is by now."""
    wanted = confirmed(said)
    wanted.state, wanted.payment_state = order.state, order.payment_state
    wanted.fulfilment_state, wanted.tracking_id = order.fulfilment_state, order.tracking_id
    return bool(wanted == order)


def advanced(order: Order, wanted: order_pb2.AdvanceRequest) -> Order:
    """The order after the steps that are asked for; what is done already changes nothing. Raises
    Precluded, Refused."""
    if wanted.tracking_id:
        check_id("tracking_id", wanted.tracking_id)
    after = Order()
    after.CopyFrom(order)
    after.state = _next("order", ORDER, order.state, wanted.state)
    after.payment_state = _next("payment", PAYMENT, order.payment_state, wanted.payment_state)
    after.fulfilment_state = _next(
        "fulfilment", FULFILMENT, order.fulfilment_state, wanted.fulfilment_state
    )
    after.tracking_id = wanted.tracking_id or order.tracking_id
    _check_together(after)
    return after


def _next(what: str, legal: Mapping[int, tuple[int, ...]], state: int, wanted: int) -> Any:
    """The next state of one machine; 0 asks for none."""
    if wanted in (0, state):
        return state
    if wanted not in legal.get(state, ()):
        raise Precluded("ILLEGAL_TRANSITION", f"the {what} cannot go from {state} to {wanted}")
    return wanted


def _check_together(order: Order) -> None:
    on_its_way = order.fulfilment_state in (
        order_pb2.FULFILMENT_STATE_SHIPPED,
        order_pb2.FULFILMENT_STATE_DELIVERED,
    )
    if order.state == order_pb2.ORDER_STATE_CANCELLED and on_its_way:
        raise Precluded("ILLEGAL_TRANSITION", "what was sent cannot be cancelled")
    is_paid = order.payment_state not in (
        order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED,
        order_pb2.ORDER_PAYMENT_STATE_VOIDED,
    )
    is_there = order.fulfilment_state in (
        order_pb2.FULFILMENT_STATE_DELIVERED,
        order_pb2.FULFILMENT_STATE_RETURNED,
    )
    if order.state == order_pb2.ORDER_STATE_COMPLETED and not (is_paid and is_there):
        raise Precluded("ILLEGAL_TRANSITION", "only what was delivered and paid is complete")


def as_value(order: Order) -> list[Any]:
    """What is stored: the message itself, whose fields may grow in number."""
    return [_FORMAT, order.SerializeToString(deterministic=True)]


def from_value(value: Any) -> Order:
    """The order of a stored value. Raises Unreadable."""
    try:
        format, data = value
        order = Order.FromString(data)
    except (TypeError, ValueError) as error:
        raise Unreadable(f"the table holds what is no order: {error}") from error
    if format != _FORMAT:
        raise Unreadable(f"an order of format {format!r}; this service reads {_FORMAT}")
    return order
