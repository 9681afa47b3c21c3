"""Keep an order's refunds in line with its account, and divide them among its payments.

Invariant, whenever no refund is in flight: a declined refund asks only for what the customer has
not got back in another way, and whatever a dispute has left unpaid is a declined refund.

See design/shop.md#the-orders-account.
"""

from collections import Counter
from collections.abc import Iterable

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order, OrderReturn, PaymentShare
from dynamo_shop.domain.errors import Busy
from dynamo_shop.domain.money import Money, as_message, from_message
from dynamo_shop.domain.order_accounts import derive_account, find_disputed, shortfall_total
from dynamo_shop.domain.orders import (
    has_refund_in_flight,
    list_received,
    list_refunds,
    payments_of,
    read_amount,
    sum_refunds,
)


class RefundInFlight(Busy):
    """The account is ambiguous until another refund of the order has finished."""


def balance_order(order: Order) -> Order:
    """Restore the invariant. Every change of a stored order ends with this."""
    if not (order.refunds or find_disputed(order)) or has_refund_in_flight(order):
        return order
    for each in list_refunds(order):
        # Without `declined_payment_ids`, nothing says which card's part to lower.
        if each.state == order_pb2.RETURN_STATE_REFUND_FAILED and each.declined_payment_ids:
            _credit_declined(order, each)
    surplus = derive_account(order).surplus
    for each in list_refunds(order):
        if read_amount(order, each.repaid_separately) > surplus:
            each.repaid_separately.CopyFrom(as_message(surplus))
    if (shortfall := shortfall_total(order)).nanos:
        _add_shortfall(order, shortfall)
    return order


def find_surplus(order: Order) -> Money:
    """Return what was repaid outside of the order's refunds. Raises RefundInFlight."""
    surplus = derive_account(order).surplus
    if surplus.nanos:
        check_no_refund_in_flight(order)
    return surplus


def check_no_refund_in_flight(order: Order) -> None:
    if has_refund_in_flight(order):
        raise RefundInFlight("another refund of this order is being paid; try again")


def add_debt(order: Order, name: str, amount: Money, payments: list[PaymentShare]) -> OrderReturn:
    """Add a refund that counts as declined, with an id that starts with `name`."""
    taken = {each.return_id for each in list_refunds(order)}
    ids = (f"{name}-{number}" for number in range(1, len(taken) + 2))
    return order.staff_refunds.add(
        return_id=next(id for id in ids if id not in taken),
        state=order_pb2.RETURN_STATE_REFUND_FAILED,
        refund=as_message(amount),
        declined=as_message(amount),
        payments=payments,
        declined_payment_ids=[each.payment_id for each in payments],
    )


def split_refund(order: Order, index: int) -> dict[str, Money]:
    """Return each payment's part of an entry of `list_refunds`.

    Release 0.2.0 did not store the parts: its returns use up the payments in order.
    """
    found = list_refunds(order)[index]
    if found.payments or found.HasField("credited") or not found.lines:
        return {each.payment_id: from_message("amount", each.amount) for each in found.payments}
    start = sum_refunds(order, order.returns[:index]).nanos
    end = start + from_message("refund", found.refund).nanos
    parts: dict[str, Money] = {}
    for share in payments_of(order):
        paid = from_message("amount", share.amount)
        if (nanos := min(end, paid.nanos) - max(start, 0)) > 0:
            parts[share.payment_id] = paid._replace(nanos=nanos)
        start, end = start - paid.nanos, end - paid.nanos
    return parts


def choose_payments(order: Order, refund: Money) -> list[PaymentShare]:
    """Divide a new refund among the payments, first from what each can still give back."""
    unspent, paid = _count_unspent(order), _count_nanos(payments_of(order))
    disputed = {each.payment_id for each in order.chargebacks}
    payable = Counter({id: nanos for id, nanos in unspent.items() if id not in disputed})
    return _divide(refund, payable, unspent, paid)


def _credit_declined(order: Order, refund: OrderReturn) -> None:
    declined = read_amount(order, refund.declined)
    surplus = derive_account(order).surplus - read_amount(order, refund.repaid_separately)
    credit = left = min(declined, surplus)
    if credit.nanos <= 0:
        return
    for share in refund.payments:
        if share.payment_id in refund.declined_payment_ids:
            part = read_amount(order, share.amount)
            share.amount.CopyFrom(as_message(part - min(part, left)))
            left -= min(part, left)
    refund.credited.CopyFrom(as_message(read_amount(order, refund.credited) + credit))
    refund.declined.CopyFrom(as_message(declined - credit))
    if credit == declined:
        refund.state = order_pb2.RETURN_STATE_REFUNDED
        refund.ClearField("declined")
        refund.ClearField("declined_payment_ids")


def _add_shortfall(order: Order, shortfall: Money) -> None:
    """Staff pay it: the provider refuses to refund a payment while it is disputed."""
    unspent, disputed = _count_unspent(order), find_disputed(order)
    preferred = Counter({id: nanos for id, nanos in unspent.items() if id in disputed})
    payments = _divide(shortfall, preferred, unspent, _count_nanos(payments_of(order)))
    add_debt(order, "dispute", shortfall, payments).follows_dispute = True


def _count_unspent(order: Order) -> Counter[str]:
    """Return what is left of each payment after its chargebacks, and refunds made or promised."""
    promised, unpaid = Counter[str](), Counter[str]()
    for index, each in enumerate(list_refunds(order)):
        if list_received([each]):
            for id, part in split_refund(order, index).items():
                promised[id] += part.nanos
                unpaid[id] += part.nanos if id in each.declined_payment_ids else 0
    spent = promised | (_count_nanos(order.refunds) + unpaid)
    return _count_nanos(payments_of(order)) - spent - _count_nanos(order.chargebacks)


def _divide(refund: Money, *tiers: Counter[str]) -> list[PaymentShare]:
    """Fill each tier's limits per payment before those of the next, which are no lower."""
    parts = Counter[str]()
    for limits in tiers:
        for id, nanos in limits.items():
            parts[id] += min(nanos - parts[id], refund.nanos - parts.total())
    return [
        PaymentShare(payment_id=id, amount=as_message(refund._replace(nanos=nanos)))
        for id, nanos in (+parts).items()
    ]


def _count_nanos(shares: Iterable[PaymentShare]) -> Counter[str]:
    return Counter({each.payment_id: from_message("amount", each.amount).nanos for each in shares})
