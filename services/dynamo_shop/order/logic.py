"""An order's three state machines.

    order       CONFIRMED ─▶ COMPLETED | CANCELLED
    payment     AUTHORIZED ─▶ CAPTURED ─▶ PARTIALLY_REFUNDED ─▶ REFUNDED    AUTHORIZED ─▶ VOIDED
    fulfilment  UNFULFILLED ─▶ SHIPPED ─▶ DELIVERED ─▶ RETURNED         UNFULFILLED ─▶ CANCELLED

They advance independently, except that only a paid and delivered order can complete and a shipped
order cannot be cancelled.
"""

from collections.abc import Mapping
from typing import Any

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    UnreadableValue,
)
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import from_message, total
from dynamo_shop.domain.recipients import check_address_lengths

LINES_MAX = 500
"""Matches the cart limit."""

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
"""Allowed transitions. States without an entry are final."""


def confirm_order(submitted: Order) -> Order:
    """Validate an order and return a copy in its initial states."""
    check_id("order.order_id", submitted.order_id)
    check_id("order.user_id", submitted.user_id)
    check_id("order.payment_id", submitted.payment_id)
    if not 1 <= len(submitted.lines) <= LINES_MAX:
        raise LimitExceeded(f"an order needs 1 to {LINES_MAX} lines, got {len(submitted.lines)}")
    check_address_lengths(submitted.email, submitted.address)
    if submitted.tracking_id:
        check_id("order.tracking_id", submitted.tracking_id)
    _check_total(submitted)
    order = Order()
    order.CopyFrom(submitted)
    order.state = order_pb2.ORDER_STATE_CONFIRMED
    order.payment_state = order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED
    order.fulfilment_state = order_pb2.FULFILMENT_STATE_UNFULFILLED
    return order


def _check_total(submitted: Order) -> None:
    """Raise InvalidArgument unless the total equals the lines plus shipping."""
    stated = from_message("order.total", submitted.total)
    amounts = [from_message("order.shipping_cost", submitted.shipping_cost)]
    for line in submitted.lines:
        check_id("order.lines.product_id", line.product_id)
        if line.quantity < 1:
            raise InvalidArgument(
                "order.lines.quantity",
                f"quantity of {line.product_id!r} must be positive, got {line.quantity}",
            )
        amounts.append(from_message("order.lines.price", line.price).times(line.quantity))
    if {each.currency_code for each in amounts} != {stated.currency_code}:
        raise InvalidArgument("order", "all amounts in an order must use one currency")
    if total(stated.currency_code, amounts) != stated:
        raise InvalidArgument(
            "order.total", f"total {stated.amount} is not the sum of the lines and shipping"
        )


def is_same(order: Order, submitted: Order) -> bool:
    """Compare two orders, ignoring their states and tracking ids."""
    target = confirm_order(submitted)
    target.state, target.payment_state = order.state, order.payment_state
    target.fulfilment_state, target.tracking_id = order.fulfilment_state, order.tracking_id
    return bool(target == order)


def advance_order(order: Order, request: order_pb2.AdvanceRequest) -> Order:
    """Apply the requested transitions idempotently. Raises FailedPrecondition."""
    if request.tracking_id:
        check_id("tracking_id", request.tracking_id)
    after = Order()
    after.CopyFrom(order)
    after.state = _transition("order", ORDER, order.state, request.state)
    after.payment_state = _transition(
        "payment", PAYMENT, order.payment_state, request.payment_state
    )
    after.fulfilment_state = _transition(
        "fulfilment", FULFILMENT, order.fulfilment_state, request.fulfilment_state
    )
    after.tracking_id = request.tracking_id or order.tracking_id
    _check_combination(after)
    return after


def _transition(machine: str, legal: Mapping[int, tuple[int, ...]], state: int, target: int) -> Any:
    """Validate one transition; a target of 0 keeps the state."""
    if target in (0, state):
        return state
    if target not in legal.get(state, ()):
        raise FailedPrecondition(
            "ILLEGAL_TRANSITION", f"the {machine} cannot go from {state} to {target}"
        )
    return target


def _check_combination(order: Order) -> None:
    is_shipped = order.fulfilment_state in (
        order_pb2.FULFILMENT_STATE_SHIPPED,
        order_pb2.FULFILMENT_STATE_DELIVERED,
    )
    if order.state == order_pb2.ORDER_STATE_CANCELLED and is_shipped:
        raise FailedPrecondition("ILLEGAL_TRANSITION", "a shipped order cannot be cancelled")
    is_paid = order.payment_state not in (
        order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED,
        order_pb2.ORDER_PAYMENT_STATE_VOIDED,
    )
    is_delivered = order.fulfilment_state in (
        order_pb2.FULFILMENT_STATE_DELIVERED,
        order_pb2.FULFILMENT_STATE_RETURNED,
    )
    if order.state == order_pb2.ORDER_STATE_COMPLETED and not (is_paid and is_delivered):
        raise FailedPrecondition(
            "ILLEGAL_TRANSITION", "only a delivered and paid order can be completed"
        )


def as_value(order: Order) -> list[Any]:
    """Store the protobuf itself, so that fields can be added."""
    return [_FORMAT, order.SerializeToString(deterministic=True)]


def from_value(value: Any) -> Order:
    try:
        format, data = value
        order = Order.FromString(data)
    except (TypeError, ValueError) as error:
        raise UnreadableValue(
            f"cannot decode the stored order: {error}; check what else writes to its table"
        ) from error
    if format != _FORMAT:
        raise UnreadableValue(f"unsupported order format {format!r}; upgrade the shop")
    return order
