"""Facts that several services derive from an order."""

from dynamo_protos.shop import common_pb2
from dynamo_protos.shop.order_pb2 import Order, PaymentShare
from dynamo_shop.domain.money import Money, from_message, total


def payments_of(order: Order) -> list[PaymentShare]:
    """Return the order's payments. A free order has none."""
    if order.payments or not (order.total.units or order.total.nanos):
        return list(order.payments)
    return [PaymentShare(payment_id=order.payment_id, amount=order.total)]


def refunded_total(order: Order) -> Money:
    amounts = (from_message("refunds.amount", each.amount) for each in order.refunds)
    return total(order.total.currency_code, amounts)


def lines_of(order: Order) -> list[common_pb2.Line]:
    return [
        common_pb2.Line(product_id=line.product_id, quantity=line.quantity) for line in order.lines
    ]
