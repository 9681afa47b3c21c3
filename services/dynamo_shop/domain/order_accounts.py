"""The account of an order's money: what the shop owes, and whether the order may ship.

    refunded + charged back + paid by hand + declined = promised + surplus

Returns, refunds by staff and a cancellation promise money. Refunds and chargebacks repay it,
whoever started them. A surplus was repaid without a promise, as in the provider's dashboard.

See design/shop.md#the-orders-account.
"""

from typing import NamedTuple

from dynamo_protos.shop import order_pb2
from dynamo_protos.shop.order_pb2 import Order, OrderReturn, PaymentShare
from dynamo_shop.domain.money import Money, share_of_units, total
from dynamo_shop.domain.orders import (
    charged_back_total,
    count_refundable,
    has_refund_in_flight,
    is_cancelled,
    is_paid,
    is_shipped,
    list_accepted,
    list_charges,
    list_received,
    list_refunds,
    owed_for,
    payments_of,
    read_amount,
    refunded_total,
)


class OrderAccount(NamedTuple):
    captured: Money
    refunded: Money
    """Accepted by the provider, including refunds that failed later."""
    charged_back: Money
    """Without the disputes that the shop has won."""
    paid_by_hand: Money
    unpaid: Money
    """Refunds that are in flight or were declined."""
    promised: Money

    @property
    def kept(self) -> Money:
        """What the shop has of the customer's money."""
        return _at_least_zero(self.captured - self.refunded - self.charged_back - self.paid_by_hand)

    @property
    def balance(self) -> Money:
        """The surplus, or if negative the promises that no refund covers.

        It counts a refund in flight twice from the payment's report until its entry is finished.
        """
        return self.refunded + self.charged_back + self.paid_by_hand + self.unpaid - self.promised

    @property
    def surplus(self) -> Money:
        return _at_least_zero(self.balance)


def derive_account(order: Order) -> OrderAccount:
    currency, received = order.total.currency_code, list_received(list_refunds(order))
    was_captured = is_paid(order) or bool(find_disputed(order))
    captured = read_amount(order, order.total).times(int(was_captured))
    by_hand = (read_amount(order, each.declined) for each in received if each.settlement_note)
    return OrderAccount(
        captured=captured,
        refunded=refunded_total(order),
        charged_back=charged_back_total(order),
        paid_by_hand=total(currency, by_hand),
        unpaid=total(currency, map(owed_for, received)),
        promised=captured if is_cancelled(order) else sum_promises(order, received),
    )


def sum_promises(order: Order, refunds: list[OrderReturn]) -> Money:
    """A refund that follows a dispute pays an earlier promise, so it does not count."""
    amounts = (read_amount(order, each.refund) for each in refunds if not each.follows_dispute)
    return total(order.total.currency_code, amounts)


def find_disputed(order: Order) -> set[str]:
    """Return the ids of the payments that have had a chargeback, even if the shop won."""
    return {each.payment_id for each in (*order.chargebacks, *order.reinstated)}


def list_paid_by_hand(order: Order) -> list[PaymentShare]:
    """Return the parts of the payments that staff have given back in another way."""
    shares = []
    for each in list_refunds(order):
        if each.settlement_note:
            declined = [s for s in each.payments if s.payment_id in each.declined_payment_ids]
            shares += declined or [PaymentShare(payment_id=order.payment_id, amount=each.declined)]
    return shares


def shortfall_total(order: Order) -> Money:
    """Return what disputes have left unpaid, and no refund covers yet.

    A cancellation's saga refunds only the payments that are not disputed.
    """
    shortfall, disputed = derive_account(order).balance.times(-1), find_disputed(order)
    if is_cancelled(order):
        repaid = [*order.refunds, *list_paid_by_hand(order)]
        for shares, sign in ((payments_of(order), -1), (repaid, 1)):
            for share in shares:
                if share.payment_id not in disputed:
                    shortfall += read_amount(order, share.amount).times(sign)
    return _at_least_zero(shortfall) if disputed else shortfall.times(0)


def list_owed_failures(order: Order) -> list[order_pb2.LateFailure]:
    """Return the refunds that failed late, except those that a chargeback has wholly repaid.

    They are owed again if the shop wins the dispute, or if a later return uses the chargeback.
    """
    account, owed = derive_account(order), []
    surplus, charged_back = account.surplus, account.charged_back
    separate = {each.return_id: each.repaid_separately for each in list_refunds(order)}
    for each in (each for each in order.late_failures if each.is_owed):
        amount = read_amount(order, each.amount)
        if each.return_id in separate:
            spare = surplus - read_amount(order, separate[each.return_id])
        else:  # one from the provider's dashboard is itself a part of the surplus
            spare = surplus if is_cancelled(order) else surplus - amount
        if amount > min(spare, charged_back):
            owed.append(each)
        else:
            surplus, charged_back = surplus - amount, charged_back - amount
    return owed


def owed_failures_total(order: Order) -> Money:
    amounts = (read_amount(order, each.amount) for each in list_owed_failures(order))
    return total(order.total.currency_code, amounts)


def cancellation_due_total(order: Order) -> Money:
    """Return what a cancellation has yet to refund, apart from the refunds that the order lists."""
    account = derive_account(order)
    if not is_cancelled(order) or order.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED:
        return account.captured.times(0)
    return _at_least_zero(account.kept - account.unpaid - shortfall_total(order))


def owed_total(order: Order) -> Money:
    """Return the refunds that are due and have not reached the customer.

    That of a cancellation counts once it has been declined.
    """
    owed = derive_account(order).unpaid + shortfall_total(order) + owed_failures_total(order)
    return owed + cancellation_due_total(order) if order.cancellation_refund_declined else owed


def refundable_total(order: Order) -> Money:
    """Return what staff can still refund. Open returns and declined refunds keep their part."""
    account = derive_account(order)
    if not is_paid(order) or is_cancelled(order):
        return account.captured.times(0)
    promised = sum_promises(order, list_accepted(list_refunds(order)))
    return _at_least_zero(account.captured - promised - account.surplus)


def lost_refunds_total(order: Order, *, only_unresolved: bool = False) -> Money:
    """Return the refunds whose cause a restore has lost, unless it has been entered again."""
    lost = (each for each in order.lost_refunds if not (only_unresolved and each.is_resolved))
    amount = total(order.total.currency_code, (read_amount(order, each.amount) for each in lost))
    return min(amount, derive_account(order).surplus) if amount.nanos else amount


def find_hold(order: Order) -> str:
    """Return why the order must not be packed, or an empty string."""
    if order.ships_anyway or is_shipped(order) or is_cancelled(order):
        return ""
    if order.chargebacks:
        return "the customer's bank has charged the payment back"
    if order.payment_state == order_pb2.ORDER_PAYMENT_STATE_REFUNDED:
        return "the whole payment was refunded"
    if not (order.refunds or order.staff_refunds):
        return ""
    if not count_refundable(order):
        return "every item was refunded"
    account = derive_account(order)
    unpaid = account.unpaid.times(int(not has_refund_in_flight(order)))  # it may count twice
    if 0 < account.captured.nanos <= max(account.promised, account.refunded + unpaid).nanos:
        return "the whole payment is being refunded"
    is_card_refunded = any(each in order.refunds for each in order.payments)
    if is_card_refunded and account.refunded > account.promised:
        return "one card's whole payment was refunded at the provider"
    if _may_have_lost_items(order):
        return "a refund from before the restore may have been for items, and is not resolved"
    return ""


def _may_have_lost_items(order: Order) -> bool:
    """Return whether the unresolved lost refunds would pay for one of the order's units."""
    if not (lost := lost_refunds_total(order, only_unresolved=True)).nanos:
        return False
    lines = (each for each in list_charges(order)[:-1] if each.quantity)
    prices = (share_of_units(read_amount(order, each.total), each.quantity, 0, 1) for each in lines)
    return any(0 < each.nanos <= lost.nanos for each in prices)


def _at_least_zero(amount: Money) -> Money:
    return amount._replace(nanos=max(0, amount.nanos))
