"""An order's three state machines.

    order       CONFIRMED ─▶ COMPLETED | CANCELLED
    payment     AUTHORIZED ─▶ CAPTURED ─▶ PARTIALLY_REFUNDED ─▶ REFUNDED    AUTHORIZED ─▶ VOIDED
    fulfilment  UNFULFILLED ─▶ SHIPPED ─▶ DELIVERED ─▶ RETURNED         UNFULFILLED ─▶ CANCELLED

They advance independently, except that only a paid and delivered order can complete and a shipped
order cannot be cancelled.
"""

from collections.abc import Iterable, Mapping, MutableSequence
from typing import Any

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order, PaymentShare
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    MalformedRecord,
    UnsupportedFormat,
)
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.money import as_message, from_message, total
from dynamo_shop.domain.order_credits import extend_credits
from dynamo_shop.domain.order_numbers import derive_order_number
from dynamo_shop.domain.orders import (
    is_cancelled,
    list_refunds,
    payments_of,
    read_amount,
    refunded_total,
)
from dynamo_shop.domain.recipients import check_address_lengths
from dynamo_shop.domain.shipping_names import check_name
from dynamo_shop.services.order.history import extend_history
from dynamo_shop.services.order.refund_requests import record_lost_refunds
from dynamo_shop.services.order.returns import record_late_failure, settle_cancellation

LINES_MAX = 500
"""Matches the cart limit."""

_FORMAT = 2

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
    if submitted.shipping_option:
        check_id("order.shipping_option", submitted.shipping_option)
    check_name("order.shipping_option_name", submitted.shipping_option_name)
    _check_total(submitted)
    _check_payments(submitted)
    order = Order()
    order.CopyFrom(submitted)
    del order.refunds[:], order.chargebacks[:], order.returns[:], order.history[:]
    del order.staff_refunds[:], order.late_failures[:], order.reinstated[:], order.credits[:]
    del order.lost_refunds[:]
    order.ClearField("tracking")
    order.ClearField("cancellation_refund_declined")
    order.invoice_number, order.ships_anyway = "", False
    order.number = derive_order_number(order.order_id)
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
    if submitted.HasField("breakdown"):
        charges = submitted.breakdown
        if len(charges.lines) != len(submitted.lines):
            raise InvalidArgument("order.breakdown", "breakdown needs one charge for each line")
        parts = (*charges.lines, charges.shipping)
        amounts = [from_message("order.breakdown.total", each.total) for each in parts]
    if {each.currency_code for each in amounts} != {stated.currency_code}:
        raise InvalidArgument("order", "all amounts in an order must use one currency")
    if total(stated.currency_code, amounts) != stated:
        raise InvalidArgument(
            "order.total", f"total {stated.amount} is not the sum of the lines and shipping"
        )


def _check_payments(submitted: Order) -> None:
    shares, stated = submitted.payments, from_message("order.total", submitted.total)
    if not shares:
        return
    ids = [share.payment_id for share in shares]
    for id in ids:
        check_id("order.payments.payment_id", id)
    amounts = [from_message("order.payments.amount", share.amount) for share in shares]
    if (
        len(set(ids)) < len(ids)
        or any(each.currency_code != stated.currency_code or each.nanos <= 0 for each in amounts)
        or total(stated.currency_code, amounts) != stated
    ):
        message = f"payments must be distinct, positive and add up to {stated.amount}"
        raise InvalidArgument("order.payments", message)


def is_same(order: Order, submitted: Order) -> bool:
    """Compare two orders, ignoring what changes after confirmation."""
    stored, target = confirm_order(order), confirm_order(submitted)
    target.tracking_id = stored.tracking_id
    return stored in (target, erase_personal_data(confirm_order(target)))


def erase_personal_data(order: Order) -> Order:
    """Blank what identifies the customer, keeping what accounting needs."""
    order.email = ""
    if order.HasField("address"):
        order.address.street_address = order.address.city = order.address.postal_code = ""
        order.address.name = order.address.phone = ""
    if order.HasField("tracking"):
        order.tracking.number = order.tracking.url = ""
    for each in list_refunds(order):
        each.reason, each.settlement_note = "", each.settlement_note and "(erased)"
        each.rejection_note = ""
    for failure in order.late_failures:
        failure.settlement_note = failure.settlement_note and "(erased)"
    return order


def cancel_order(order: Order) -> Order:
    """Raises FailedPrecondition if the order has shipped."""
    if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED and not is_cancelled(order):
        raise FailedPrecondition(
            "ALREADY_PACKED", "the order has shipped; request a return instead"
        )
    order.state = order_pb2.ORDER_STATE_CANCELLED
    order.fulfilment_state = order_pb2.FULFILMENT_STATE_CANCELLED
    return order


def record_refund(order: Order, refunded: PaymentShare, is_whole: bool = False) -> Order:
    """Record a payment's total refunds; `is_whole` if they equal its captures.

    Reports only move the order forward, so they may be repeated or reordered. One about another
    order's payment is ignored.
    """
    if not _raise_total(order, order.refunds, "refunded.amount", refunded):
        return order
    is_whole = is_whole and len(payments_of(order)) == 1
    if is_whole or refunded_total(order).nanos >= from_message("total", order.total).nanos:
        order.payment_state = order_pb2.ORDER_PAYMENT_STATE_REFUNDED
    elif order.payment_state != order_pb2.ORDER_PAYMENT_STATE_REFUNDED:
        order.payment_state = order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED
    return order


def _raise_total(
    order: Order, totals: MutableSequence[PaymentShare], field: str, report: PaymentShare
) -> bool:
    """Raise a payment's entry in `totals`; return False if the order was not paid with it."""
    amount, shares = from_message(field, report.amount), payments_of(order)
    paid = next((each.amount for each in shares if each.payment_id == report.payment_id), None)
    if paid is None or order.payment_state == order_pb2.ORDER_PAYMENT_STATE_VOIDED:
        return False
    if amount.currency_code != paid.currency_code or amount.nanos <= 0:
        raise InvalidArgument(field, f"{field} must be a positive amount in {paid.currency_code}")
    known = next((each for each in totals if each.payment_id == report.payment_id), None)
    if known is None:
        totals.append(report)
    elif from_message("amount", known.amount).nanos < amount.nanos:
        known.amount.CopyFrom(report.amount)
    return True


def _record_chargeback(order: Order, request: order_pb2.AdvanceRequest) -> None:
    """Both reported totals only grow, so reports may be reordered. Store their difference."""
    id = request.charged_back.payment_id

    def count_nanos(shares: Iterable[PaymentShare]) -> int:
        return sum(
            read_amount(order, each.amount).nanos for each in shares if each.payment_id == id
        )

    taken_nanos = count_nanos(order.chargebacks) + count_nanos(order.reinstated)
    if not _raise_total(order, order.chargebacks, "charged_back.amount", request.charged_back):
        return
    if request.HasField("reinstated"):
        won = PaymentShare(payment_id=id, amount=request.reinstated)
        _raise_total(order, order.reinstated, "reinstated", won)
    taken = from_message("charged_back.amount", request.charged_back.amount)
    lost = taken._replace(nanos=max(taken_nanos, taken.nanos) - count_nanos(order.reinstated))
    at = [each.payment_id for each in order.chargebacks].index(id)
    if lost.nanos > 0:
        order.chargebacks[at].amount.CopyFrom(as_message(lost))
    else:
        del order.chargebacks[at]


def advance_order(order: Order, request: order_pb2.AdvanceRequest) -> Order:
    """Apply the requested transitions idempotently. Raises FailedPrecondition."""
    if request.tracking_id:
        check_id("tracking_id", request.tracking_id)
    after = Order()
    after.CopyFrom(order)
    after.state = _transition("order", ORDER, order.state, request.state)
    if request.HasField("refunded"):
        is_whole = request.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED
        after = record_refund(after, request.refunded, is_whole)
    else:
        after.payment_state = _transition(
            "payment", PAYMENT, order.payment_state, request.payment_state
        )
    record_lost_refunds(after, request.sent_refunds)
    if request.HasField("charged_back"):
        _record_chargeback(after, request)
    if request.HasField("late_failure"):
        record_late_failure(after, request.late_failure, request.refund_request_id)
    after.fulfilment_state = _transition(
        "fulfilment", FULFILMENT, order.fulfilment_state, request.fulfilment_state
    )
    after.tracking_id = request.tracking_id or order.tracking_id
    _check_combination(after)
    if request.cancellation_refund_declined and is_cancelled(after):
        after.cancellation_refund_declined = True
    if request.paid_by_hand:
        settle_cancellation(after)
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


def as_value(order: Order, published: int = 0) -> list[Any]:
    """Store the protobuf itself, so that fields can be added, and its count of published events."""
    return [_FORMAT, order.SerializeToString(deterministic=True), published]


def from_value(value: Any) -> Order:
    """Decode a stored order. History and credits that an earlier release omitted are derived."""
    try:
        format, data, *_ = value
        order = Order.FromString(data)
    except (TypeError, ValueError) as error:
        raise MalformedRecord("order", error) from error
    order.number = order.number or derive_order_number(order.order_id)
    if format == 1:
        extend_history(Order(), order, order.placed_ms)
    elif format != _FORMAT:
        raise UnsupportedFormat("order", format)
    extend_credits(order, order.history[-1].at_ms if order.history else order.placed_ms)
    return order


def count_published(value: Any, order: Order) -> int:
    """A derived history counts as published: its consumers did not exist."""
    return int(value[2]) if value[0] == _FORMAT else len(order.history)
