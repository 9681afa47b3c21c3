"""Double-entry rules for a seller's ledger. Credits are positive; every entry adds up to zero.

    sale        customers -100    commission +15    payable +85
    reversal    the opposite, for the reversed part
    payout      payable -85       paid_out +85

Entries book the difference between an order's cumulative amounts and what was booked before. Those
amounts only grow, so events may be repeated, reordered or skipped. A won dispute lowers the
reversed part, so each entry also records the order's reinstated total, to recognize older events.
"""

from collections.abc import Mapping
from decimal import Decimal
from typing import NamedTuple

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.domain.errors import FailedPrecondition
from dynamo_shop.domain.money import Money, from_message, share_of_units
from dynamo_shop.domain.orders import (
    charged_back_total,
    count_goods,
    list_credited_goods,
    refunded_total,
    reinstated_total,
)
from dynamo_shop.domain.products.offers import seller_of
from dynamo_shop.services.seller.accounts import WHOLE_BP

CUSTOMERS, COMMISSION, PAYABLE, PAID_OUT = "customers", "commission", "payable", "paid_out"
SALE, REVERSAL, REINSTATEMENT, PAYOUT = "SALE", "REVERSAL", "REINSTATEMENT", "PAYOUT"

_UNPAID = (order_pb2.ORDER_PAYMENT_STATE_AUTHORIZED, order_pb2.ORDER_PAYMENT_STATE_VOIDED)


class Share(NamedTuple):
    """A seller's part of an order so far, after discounts and without tax."""

    sold: Money
    reversed: Money
    reinstated: int = 0
    """What the whole order has regained in disputes, in nanos."""


class Booking(NamedTuple):
    """A journal entry. Amounts are in nanos."""

    kind: str
    reference: str
    currency_code: str
    postings: Mapping[str, int]
    commission_bp: int = 0
    """The rate at the time of the sale."""
    reversed: int = 0
    """The order's cumulative reversals."""
    reinstated: int = 0


def find_sellers(order: Order) -> list[str]:
    return sorted({seller_of(line.product_id) for line in order.lines} - {""})


def compute_share(order: Order, seller_id: str) -> Share | None:
    """Return None until the order is paid. Returns reverse their own units; any other refund or
    chargeback is divided in proportion to what is left of the order."""
    if order.payment_state in _UNPAID:
        return None
    total = from_message("total", order.total)
    sold = returned = Money(total.currency_code, 0)
    received = list_credited_goods(order)
    units = count_goods(received)
    for position, item in enumerate(order.lines):
        if seller_of(item.product_id) == seller_id:
            amount = _net_amount(order, position)
            sold += amount
            returned += share_of_units(amount, item.quantity, 0, units[item.product_id])
    reinstated = reinstated_total(order).nanos
    is_refunded = order.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED
    if is_refunded or order.state == order_pb2.ORDER_STATE_CANCELLED:
        return Share(sold, sold, reinstated)
    # A declined refund counts too: staff make it by hand, and its units are already reversed.
    for_returns = sum(from_message("refund", each.refund).nanos for each in received)
    paid_back = refunded_total(order) + charged_back_total(order)
    other, left = paid_back.nanos - for_returns, total.nanos - for_returns
    if other > 0:
        returned += _scale(sold - returned, other, max(left, other))
    return Share(sold, returned, reinstated)


def book_order(
    order_id: str, share: Share, commission_bp: int, last: Booking | None
) -> Booking | None:
    """Return the order's next entry after `last`, or None if it is up to date."""
    currency, sold = share.sold
    if last is None:
        postings = _post_difference(currency, 0, sold, commission_bp)
        return Booking(SALE, order_id, currency, postings, commission_bp, 0, share.reinstated)
    reversed = share.reversed.nanos
    if (share.reinstated, reversed) <= (last.reinstated, last.reversed):
        return None
    postings = _post_difference(currency, sold - last.reversed, sold - reversed, last.commission_bp)
    kind = REVERSAL if reversed > last.reversed else REINSTATEMENT
    return Booking(
        kind, order_id, currency, postings, last.commission_bp, reversed, share.reinstated
    )


def book_payout(payout_id: str, payable: Money) -> Booking:
    """Raises FailedPrecondition unless the shop owes the seller money."""
    currency, nanos = payable
    if nanos <= 0:
        message = f"the payable balance is {payable.amount} {currency}; wait for more sales"
        raise FailedPrecondition("NOTHING_PAYABLE", message)
    return Booking(PAYOUT, payout_id, currency, {PAYABLE: -nanos, PAID_OUT: nanos})


def _post_difference(currency: str, before: int, after: int, commission_bp: int) -> dict[str, int]:
    """Round the commission on the cumulative amounts, so that a full reversal leaves nothing."""
    old, new = (_scale(Money(currency, net), commission_bp, WHOLE_BP) for net in (before, after))
    gross, commission = after - before, (new - old).nanos
    return {CUSTOMERS: -gross, COMMISSION: commission, PAYABLE: gross - commission}


def _scale(amount: Money, numerator: int, denominator: int) -> Money:
    return Money.of(
        amount.currency_code, amount.amount * Decimal(numerator) / denominator
    ).rounded()


def _net_amount(order: Order, position: int) -> Money:
    if order.breakdown.lines:
        charge = order.breakdown.lines[position]
        tax = charge.tax if charge.HasField("tax") else None
        paid = from_message("total", charge.total)
        return paid - from_message("tax", tax) if tax else paid
    line = order.lines[position]
    return from_message("price", line.price).times(line.quantity)
