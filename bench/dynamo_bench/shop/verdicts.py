"""Checks the shop's invariants on stock, money, orders and mail."""

from collections import Counter
from collections.abc import Set

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.shop.buyers import CODE_CAP, PRODUCT, Sales
from dynamo_bench.shop.checks import FINAL, ShopState
from dynamo_protos.shop import checkout_pb2, common_pb2, order_pb2

NANOS = 10**9


def build_verdicts(units: int, sales: Sales, state: ShopState) -> list[Verdict]:
    return [*check_sales(units, sales, state), _check_promotion(state)]


def check_sales(units: int, sales: Sales, state: ShopState) -> list[Verdict]:
    return [
        _check_stock(units, state),
        _check_reservations(state),
        _check_payments(state),
        _check_completion(sales, state),
        _check_orders(sales, state),
        _check_mails(state),
    ]


def _check_stock(units: int, state: ShopState) -> Verdict:
    sold = sum(
        line.quantity
        for order in _list_uncancelled(state)
        for line in order.lines
        if line.product_id == PRODUCT
    )
    returned = sum(
        line.quantity for order in state.orders for each in order.returns for line in each.lines
    )
    detail = f"{sold} sold, {returned} returned and {state.stock.on_hand} in stock, of {units}"
    return Verdict("never sold twice", sold - returned + state.stock.on_hand == units, detail)


def _check_reservations(state: ShopState) -> Verdict:
    detail = f"{state.stock.held} held after the last purchase; abandoned reservations "
    detail += "were released" if state.abandoned_released else "outlived their TTL"
    return Verdict("nothing stays held", state.abandoned_released and not state.stock.held, detail)


def _check_payments(state: ShopState) -> Verdict:
    balances = Counter[str]()
    for order in _list_uncancelled(state):
        shares = {each.payment_id: nanos_of(each.amount) for each in order.payments}
        balances.update(shares or {order.payment_id: nanos_of(order.total)})
        balances.subtract({each.payment_id: nanos_of(each.amount) for each in order.refunds})
    owed = {id: nanos for id, nanos in balances.items() if nanos}
    taken = {id: nanos for id, nanos in state.captured.items() if nanos}
    detail = f"{sum(taken.values()) / NANOS:,.2f} captured, {sum(owed.values()) / NANOS:,.2f} owed"
    if state.open_authorizations:
        detail += f"; still authorized: {_abbreviate(state.open_authorizations)}"
    if wrong := {id for id in owed.keys() | taken.keys() if owed.get(id) != taken.get(id)}:
        detail += f"; wrong: {_abbreviate(wrong)}"
    return Verdict(
        "money captured is money owed", owed == taken and not state.open_authorizations, detail
    )


def _check_completion(sales: Sales, state: ShopState) -> Verdict:
    detail = ", ".join(f"{count} {stage}" for stage, count in sorted(state.stages.items()))
    if reasons := Counter(each.checkout.reason for each in sales.purchases if each.checkout.reason):
        detail += f" ({', '.join(f'{count} {reason}' for reason, count in reasons.most_common())})"
    holds = set(state.stages) <= set(FINAL) and not sales.unanswered and not sales.unexpected_errors
    if sales.unanswered:
        detail += f"; {sales.unanswered} customers had no answer"
    if errors := sales.unexpected_errors:
        detail += f"; {len(errors)} unexpected errors, such as {errors[0]!r}"
    return Verdict("every purchase has ended", holds, detail)


def _check_orders(sales: Sales, state: ShopState) -> Verdict:
    confirmed = checkout_pb2.CHECKOUT_STATE_CONFIRMED
    confirmed_ids = {
        each.checkout.order_id for each in sales.purchases if each.checkout.state == confirmed
    }
    ids = [order.order_id for order in state.orders]
    detail = f"{len(confirmed_ids)} purchases confirmed, {len(ids)} orders stored; "
    detail += f"on repeat, {state.changed or 'no'} responses changed"
    holds = len(set(ids)) == len(ids) and set(ids) == confirmed_ids and not state.changed
    if wrong := sales.cancelled ^ (set(ids) - {each.order_id for each in _list_uncancelled(state)}):
        holds, detail = False, f"{detail}; wrongly cancelled or not: {_abbreviate(wrong)}"
    return Verdict("one order for each purchase", holds, detail)


def _check_mails(state: ShopState) -> Verdict:
    """A cancelled order may or may not have been confirmed by mail."""
    ids = {order.order_id for order in state.orders}
    due = {order.order_id for order in _list_uncancelled(state)}
    detail = f"{len(state.mails)} mails, delivered {sum(state.mails.values())} times"
    if wrong := (due - state.mails.keys()) | (state.mails.keys() - ids):
        detail += f"; wrong: {_abbreviate(wrong)}"
    return Verdict("one mail for each order", not wrong, detail)


def _check_promotion(state: ShopState) -> Verdict:
    discounted = sum(bool(order.breakdown.promotions) for order in _list_uncancelled(state))
    detail = f"{discounted} discounted orders, {state.redemptions} redemptions, cap {CODE_CAP}"
    return Verdict("the promotion's cap holds", discounted == state.redemptions <= CODE_CAP, detail)


def _list_uncancelled(state: ShopState) -> list[order_pb2.Order]:
    return [order for order in state.orders if order.state != order_pb2.ORDER_STATE_CANCELLED]


def nanos_of(money: common_pb2.Money) -> int:
    return money.units * NANOS + money.nanos


def _abbreviate(ids: Set[str]) -> str:
    return ", ".join(sorted(ids)[:3]) + (" …" if len(ids) > 3 else "")
