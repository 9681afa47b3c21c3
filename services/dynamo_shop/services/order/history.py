"""An order's events, derived from the difference between two of its versions."""

from collections.abc import Iterator

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order, OrderEvent
from dynamo_shop.domain.money import as_message
from dynamo_shop.domain.order_accounts import cancellation_due_total
from dynamo_shop.domain.orders import (
    charged_back_total,
    is_cancelled,
    is_paid,
    is_shipped,
    list_refunds,
    refunded_total,
    reinstated_total,
)

_REFUNDED = (
    order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED,
    order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
)


def extend_history(before: Order, after: Order, now_ms: int) -> None:
    """Append to `after` the events that lead to it. An empty `before` is a new order."""
    for event in _derive_events(before, after):
        event.sequence, event.at_ms = len(after.history) + 1, now_ms
        after.history.append(event)


def _derive_events(before: Order, after: Order) -> Iterator[OrderEvent]:
    reached = _list_milestones(before)
    yield from (OrderEvent(kind=f"order.{k}") for k in _list_milestones(after) if k not in reached)
    # An erasure blanks the email with the tracking.
    if "shipped" in reached and after.email and before.tracking != after.tracking:
        yield OrderEvent(kind="order.tracking_changed")
    states = {each.return_id: each.state for each in list_refunds(before)}
    for each in list_refunds(after):
        was = states.get(each.return_id)
        if was is None:
            if each.lines:
                yield OrderEvent(kind="order.return_requested", return_id=each.return_id)
            elif each.settlement_note:
                yield OrderEvent(kind="order.refund_settled", return_id=each.return_id)
            elif each.follows_dispute:
                yield OrderEvent(kind="order.refund_failed", return_id=each.return_id)
        elif was != each.state == order_pb2.RETURN_STATE_REJECTED:
            yield OrderEvent(kind="order.return_rejected", return_id=each.return_id)
        elif was == order_pb2.RETURN_STATE_REQUESTED != each.state:
            yield OrderEvent(kind="order.returned", return_id=each.return_id)
        elif was != each.state == order_pb2.RETURN_STATE_REFUND_FAILED:
            yield OrderEvent(kind="order.refund_failed", return_id=each.return_id)
        elif was != each.state and each.settlement_note:
            yield OrderEvent(kind="order.refund_settled", return_id=each.return_id)
    is_returned = after.fulfilment_state == order_pb2.FULFILMENT_STATE_RETURNED
    if is_returned and before.fulfilment_state != after.fulfilment_state and not after.returns:
        yield OrderEvent(kind="order.returned")
    increase_nanos = refunded_total(after).nanos - refunded_total(before).nanos
    if increase_nanos:
        amount = as_message(refunded_total(after)._replace(nanos=increase_nanos))
        yield OrderEvent(kind="order.refunded", amount=amount)
    elif before.payment_state != after.payment_state and after.payment_state in _REFUNDED:
        yield OrderEvent(kind="order.refunded")
    if after.cancellation_refund_declined and not before.cancellation_refund_declined:
        due = as_message(cancellation_due_total(after))
        yield OrderEvent(kind="order.refund_failed", amount=due)
    yield from _derive_late_failure_events(before, after)
    if (after.chargebacks, after.reinstated) != (before.chargebacks, before.reinstated):
        won = reinstated_total(after) - reinstated_total(before)
        taken = charged_back_total(after) - charged_back_total(before) + won
        for kind, increase in (("order.charged_back", taken), ("order.dispute_won", won)):
            if increase.nanos:
                yield OrderEvent(kind=kind, amount=as_message(increase))


def _derive_late_failure_events(before: Order, after: Order) -> Iterator[OrderEvent]:
    was_owed = {each.refund_id for each in before.late_failures if each.is_owed}
    for each in after.late_failures:
        if each.is_owed != (each.refund_id in was_owed):
            kind = "failed" if each.is_owed else "settled" if each.settlement_note else "resent"
            yield OrderEvent(
                kind=f"order.refund_{kind}", amount=each.amount, return_id=each.return_id
            )


def _list_milestones(order: Order) -> list[str]:
    """Return what has happened to the order, of the things that happen at most once."""
    milestones = {
        "confirmed": bool(order.order_id),
        "paid": is_paid(order),
        "shipped": is_shipped(order),
        "delivered": order.fulfilment_state == order_pb2.FULFILMENT_STATE_DELIVERED,
        "completed": order.state == order_pb2.ORDER_STATE_COMPLETED,
        "cancelled": is_cancelled(order),
        "voided": order.payment_state == order_pb2.ORDER_PAYMENT_STATE_VOIDED,
    }
    return [name for name, is_reached in milestones.items() if is_reached]
