"""Facts that several services derive from an order."""

from collections import Counter
from collections.abc import Iterable, Sequence

from dynamo_protos.shop import common_pb2, order_pb2
from dynamo_protos.shop.order_pb2 import Order, PaymentShare
from dynamo_protos.shop.pricing_pb2 import Charge
from dynamo_protos.shop.warehouse_pb2 import JOB_STATE_PACKED, Pick
from dynamo_shop.domain.ids import tracking_id_of
from dynamo_shop.domain.money import NANOS, Money, as_message, from_message, total

REDEMPTIONS_MAX = 10_000
"""A promotion's highest cap and count of uses. Each use adds 10 bytes to a record that every use
rewrites."""
STANDARD_SHIPPING = "standard"
"""The default shipping option, which every rate table has."""


def payments_of(order: Order) -> list[PaymentShare]:
    """Return the order's payments. A free order has none."""
    if order.payments or not (order.total.units or order.total.nanos):
        return list(order.payments)
    return [PaymentShare(payment_id=order.payment_id, amount=order.total)]


def items_total(order: Order) -> Money:
    """Return the price of the lines, before discounts."""
    amounts = (from_message("price", line.price).times(line.quantity) for line in order.lines)
    return total(order.total.currency_code, amounts)


def list_charges(order: Order) -> list[Charge]:
    """Return the charge of each line, and then that of shipping."""
    if order.HasField("breakdown"):
        return [*order.breakdown.lines, order.breakdown.shipping]
    zero = common_pb2.Money(currency_code=order.total.currency_code)
    shipping = order_pb2.OrderLine(quantity=1, price=order.shipping_cost)
    return [
        Charge(
            product_id=line.product_id,
            quantity=line.quantity,
            unit_price=line.price,
            discount=zero,
            tax=zero,
            total=as_message(from_message("price", line.price).times(line.quantity)),
        )
        for line in (*order.lines, shipping)
    ]


def read_amount(order: Order, amount: common_pb2.Money) -> Money:
    """Convert one of the order's amounts. An unset one is zero."""
    return Money(order.total.currency_code, amount.units * NANOS + amount.nanos)


def refunded_total(order: Order) -> Money:
    """Return the refunds that the provider has accepted, including late failures."""
    return _sum_shares(order, order.refunds)


def delivered_refunds_total(order: Order) -> Money:
    """Return the refunds without the late failures that are still owed."""
    delivered = refunded_total(order) - late_failures_total(order)
    return delivered._replace(nanos=max(0, delivered.nanos))


def late_failures_total(order: Order) -> Money:
    owed = (read_amount(order, each.amount) for each in order.late_failures if each.is_owed)
    return total(order.total.currency_code, owed)


def reinstated_total(order: Order) -> Money:
    return _sum_shares(order, order.reinstated)


def charged_back_total(order: Order) -> Money:
    return _sum_shares(order, order.chargebacks)


def list_refunds(order: Order) -> list[order_pb2.OrderReturn]:
    """Return the returns and the staff's refunds, which are paid and retried alike."""
    return [*order.returns, *order.staff_refunds]


def list_accepted(returns: Iterable[order_pb2.OrderReturn]) -> list[order_pb2.OrderReturn]:
    return [each for each in returns if each.state != order_pb2.RETURN_STATE_REJECTED]


def list_received(returns: Iterable[order_pb2.OrderReturn]) -> list[order_pb2.OrderReturn]:
    return [r for r in list_accepted(returns) if r.state != order_pb2.RETURN_STATE_REQUESTED]


def list_credited_goods(order: Order) -> list[order_pb2.OrderReturn]:
    """Return the received returns, and the refunds by staff that name their units."""
    return [*list_received(order.returns), *(r for r in order.staff_refunds if r.refunded_lines)]


def count_goods(refunds: Iterable[order_pb2.OrderReturn]) -> Counter[str]:
    """Return the units that these returns and refunds are for."""
    return count_units(line for each in refunds for line in (*each.lines, *each.refunded_lines))


def count_refundable(order: Order) -> Counter[str]:
    """Return the units that are in no return or refund yet."""
    return count_units(lines_of(order)) - count_goods(list_accepted(list_refunds(order)))


def drop_refunded_units(order: Order, picks: Sequence[Pick]) -> None:
    """Take the units that were refunded before shipping out of the picks, unpacked ones first."""
    left = count_goods(each for each in order.staff_refunds if each.before_shipping)
    for pick in sorted(picks, key=lambda each: each.state == JOB_STATE_PACKED):
        for at in reversed(range(len(pick.lines))):
            line = pick.lines[at]
            units = min(line.quantity, left[line.product_id])
            left[line.product_id] -= units
            line.quantity -= units
            if not line.quantity:
                del pick.lines[at]


def list_parcel_lines(order: Order) -> list[common_pb2.Line]:
    """Return the units that ship. An order that was wholly refunded and ships anyway has all."""
    parcel = Pick(lines=lines_of(order))
    drop_refunded_units(order, [parcel])
    return list(parcel.lines) or lines_of(order)


def list_open(order: Order) -> list[order_pb2.OrderReturn]:
    """Return the returns and refunds that await a parcel or a payment."""
    accepted = list_accepted(list_refunds(order))
    return [each for each in accepted if each.state != order_pb2.RETURN_STATE_REFUNDED]


def has_refund_in_flight(order: Order) -> bool:
    return any(each.state == order_pb2.RETURN_STATE_RECEIVED for each in list_refunds(order))


def sum_refunds(order: Order, returns: Iterable[order_pb2.OrderReturn]) -> Money:
    return total(order.total.currency_code, (from_message("refund", r.refund) for r in returns))


def owed_for(each: order_pb2.OrderReturn) -> Money:
    """Return what the shop still owes for received goods, or for a refund by staff."""
    refund = from_message("refund", each.refund)
    if each.state not in (order_pb2.RETURN_STATE_RECEIVED, order_pb2.RETURN_STATE_REFUND_FAILED):
        return refund.times(0)
    if each.HasField("declined"):
        return from_message("declined", each.declined)
    return refund - from_message("credited", each.credited) if each.HasField("credited") else refund


def _sum_shares(order: Order, shares: Iterable[PaymentShare]) -> Money:
    amounts = (from_message("amount", each.amount) for each in shares)
    return total(order.total.currency_code, amounts)


def lines_of(order: Order) -> list[common_pb2.Line]:
    return [
        common_pb2.Line(product_id=line.product_id, quantity=line.quantity) for line in order.lines
    ]


def is_paid(order: Order) -> bool:
    """Return whether the order's money was captured, even if it has been refunded since."""
    return order.payment_state in (
        order_pb2.ORDER_PAYMENT_STATE_CAPTURED,
        order_pb2.ORDER_PAYMENT_STATE_PARTIALLY_REFUNDED,
        order_pb2.ORDER_PAYMENT_STATE_REFUNDED,
    )


def is_shipped(order: Order) -> bool:
    return order.fulfilment_state in (
        order_pb2.FULFILMENT_STATE_SHIPPED,
        order_pb2.FULFILMENT_STATE_DELIVERED,
        order_pb2.FULFILMENT_STATE_RETURNED,
    )


def is_only_packed(order: Order) -> bool:
    """Return whether the shop has created a shipment, and staff have named no carrier for it.

    Such an order is SHIPPED, but its parcel may not have left, and it has no tracking number.
    """
    return not order.tracking.carrier and order.tracking_id == tracking_id_of(order.order_id)


def is_cancelled(order: Order) -> bool:
    """Return whether the order was cancelled, or its payment voided, before it shipped."""
    if order.fulfilment_state != order_pb2.FULFILMENT_STATE_UNFULFILLED:
        return order.fulfilment_state == order_pb2.FULFILMENT_STATE_CANCELLED
    is_void = order.payment_state == order_pb2.ORDER_PAYMENT_STATE_VOIDED
    return is_void or order.state == order_pb2.ORDER_STATE_CANCELLED


def count_units(lines: Iterable[common_pb2.Line]) -> Counter[str]:
    """Return the total quantity of each product."""
    units = Counter[str]()
    for line in lines:
        units[line.product_id] += line.quantity
    return units
