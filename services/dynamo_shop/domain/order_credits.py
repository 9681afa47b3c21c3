"""What cancellations and refunds take off a sale, by tax rate.

Invariant: at no rate do an order's credits exceed what was sold, and they equal it once the whole
order is refunded. A chargeback is not a credit unless it repays a promise: the sale still stands.

See design/shop.md#order-and-invoice-numbers.
"""

from collections import Counter
from collections.abc import Iterable

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.common_pb2 import Line
from dynamo_protos.shop.order_pb2 import Order, OrderReturn
from dynamo_protos.shop.pricing_pb2 import Charge, TaxShare
from dynamo_shop.domain.money import Money, allocate, as_message
from dynamo_shop.domain.order_accounts import derive_account, lost_refunds_total
from dynamo_shop.domain.orders import (
    count_goods,
    count_units,
    has_refund_in_flight,
    is_cancelled,
    lines_of,
    list_charges,
    list_credited_goods,
    read_amount,
)


def list_tax_shares(order: Order) -> list[TaxShare]:
    """Return what was sold at each rate."""
    totals, taxes = _sum_by_rate(order, _list_sold(order))
    return [_build_share(order, rate, nanos, taxes[rate]) for rate, nanos in totals.items()]


def extend_credits(order: Order, now_ms: int) -> None:
    """Add a credit for what has been promised or refunded since the last one.

    Returned or refunded units have their own rates. Any other amount is spread over what is left.
    A lost refund waits until staff have entered its cause or resolved it, if the rates differ.
    """
    if not (order.refunds or order.returns or order.staff_refunds or is_cancelled(order)):
        return
    if has_refund_in_flight(order) and not is_cancelled(order):  # the account may count it twice
        return
    left, tax_left = _sum_by_rate(order, _list_sold(order))
    credited, credited_tax = _sum_by_rate(order, (s for c in order.credits for s in c.tax_shares))
    left, tax_left = left - credited, tax_left - credited_tax
    due_nanos = _count_due_nanos(order, has_several_rates=len(left) > 1) - credited.total()
    returned = Counter[str]()
    goods = [each for each in list_credited_goods(order) if not each.is_in_credits]
    for each in goods:
        each.is_in_credits = True
        returned += _weigh_return(order, each)
    parts = _take(order, due_nanos, returned & left)
    parts += _take(order, due_nanos - parts.total(), left - parts)
    if not parts:
        return
    code, shares = order.total.currency_code, []
    for rate, nanos in parts.items():
        tax = Money(code, tax_left[rate] * nanos // left[rate])
        shares.append(_build_share(order, rate, nanos, min(tax.rounded().nanos, tax_left[rate])))
    tax_nanos = sum(read_amount(order, each.tax).nanos for each in shares)
    whole = _build_share(order, "", parts.total(), tax_nanos)
    units = count_goods(goods)
    if parts == left:  # nothing of the sale remains
        units += count_units(lines_of(order)) - count_goods(list_credited_goods(order))
    lines = [Line(product_id=id, quantity=quantity) for id, quantity in units.items()]
    order.credits.add(
        total=whole.total, tax=whole.tax, tax_shares=shares, at_ms=now_ms, lines=lines
    )


def _count_due_nanos(order: Order, *, has_several_rates: bool) -> int:
    if is_cancelled(order) or order.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED:
        return read_amount(order, order.total).nanos
    account = derive_account(order)
    repaid = account.refunded + account.paid_by_hand + account.unpaid
    if has_several_rates:  # a lost refund waits until its rate is known
        repaid -= lost_refunds_total(order, only_unresolved=True)
    return max(account.promised, repaid).nanos


def _weigh_return(order: Order, goods: OrderReturn) -> Counter[str]:
    """Return the price of the returned units by rate."""
    units, weights = count_goods([goods]), Counter[str]()
    for charge in list_charges(order)[:-1]:
        paid = read_amount(order, charge.total)
        part = paid._replace(nanos=paid.nanos * units[charge.product_id] // (charge.quantity or 1))
        weights[charge.tax_percent] += part.rounded().nanos
    return weights


def _take(order: Order, nanos: int, limits: Counter[str]) -> Counter[str]:
    """Spread up to `nanos` over the limits in proportion."""
    if nanos >= limits.total():
        return +limits
    amount = Money(order.total.currency_code, max(nanos, 0))
    shares = zip(limits, allocate(amount, list(limits.values())), strict=True)
    return Counter({rate: share.nanos for rate, share in shares}) & limits


def _list_sold(order: Order) -> list[Charge | TaxShare]:
    return [share for charge in list_charges(order) for share in charge.tax_shares or [charge]]


def _sum_by_rate(
    order: Order, shares: Iterable[Charge | TaxShare]
) -> tuple[Counter[str], Counter[str]]:
    """Return the totals and their taxes, in nanos."""
    totals, taxes = Counter[str](), Counter[str]()
    for each in shares:
        totals[each.tax_percent] += read_amount(order, each.total).nanos
        taxes[each.tax_percent] += read_amount(order, each.tax).nanos
    return +totals, taxes


def _build_share(order: Order, rate: str, nanos: int, tax_nanos: int) -> TaxShare:
    total, tax = (as_message(Money(order.total.currency_code, n)) for n in (nanos, tax_nanos))
    return TaxShare(tax_percent=rate, total=total, tax=tax)
