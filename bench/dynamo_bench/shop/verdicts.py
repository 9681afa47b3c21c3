"""Checks the shop's invariants on stock, money, orders and mail."""

from collections import Counter
from collections.abc import Set

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.shop.buyers import PRODUCT, Buyers
from dynamo_bench.shop.checks import FINAL, ShopState
from dynamo_protos.shop import checkout_pb2, common_pb2

NANOS = 10**9


def build_verdicts(units: int, buyers: Buyers, state: ShopState) -> list[Verdict]:
    return [
        _check_stock(units, state),
        _check_reservations(state),
        _check_payments(state),
        _check_completion(buyers, state),
        _check_orders(buyers, state),
        _check_mails(state),
    ]


def _check_stock(units: int, state: ShopState) -> Verdict:
    sold = sum(
        line.quantity
        for order in state.orders
        for line in order.lines
        if line.product_id == PRODUCT
    )
    detail = f"{sold} sold and {state.stock.on_hand} in stock, of {units}"
    return Verdict("never sold twice", sold + state.stock.on_hand == units, detail)


def _check_reservations(state: ShopState) -> Verdict:
    detail = f"{state.stock.held} held after the last purchase; abandoned reservations "
    detail += "were released" if state.abandoned_released else "outlived their TTL"
    return Verdict("nothing stays held", state.abandoned_released and not state.stock.held, detail)


def _check_payments(state: ShopState) -> Verdict:
    owed = {order.payment_id: nanos_of(order.total) for order in state.orders}
    taken = {id: nanos for id, nanos in state.captured.items() if nanos}
    detail = f"{sum(taken.values()) / NANOS:,.2f} captured, {sum(owed.values()) / NANOS:,.2f} owed"
    if state.open_authorizations:
        detail += f"; still authorized: {_abbreviate(state.open_authorizations)}"
    if wrong := {id for id in owed.keys() | taken.keys() if owed.get(id) != taken.get(id)}:
        detail += f"; wrong: {_abbreviate(wrong)}"
    return Verdict(
        "money captured is money owed", owed == taken and not state.open_authorizations, detail
    )


def _check_completion(buyers: Buyers, state: ShopState) -> Verdict:
    detail = ", ".join(f"{count} {stage}" for stage, count in sorted(state.stages.items()))
    if reasons := Counter(
        each.checkout.reason for each in buyers.purchases if each.checkout.reason
    ):
        detail += f" ({', '.join(f'{count} {reason}' for reason, count in reasons.most_common())})"
    holds = (
        set(state.stages) <= set(FINAL) and not buyers.unanswered and not buyers.unexpected_errors
    )
    if buyers.unanswered:
        detail += f"; {buyers.unanswered} customers had no answer"
    if errors := buyers.unexpected_errors:
        detail += f"; {len(errors)} unexpected errors, such as {errors[0]!r}"
    return Verdict("every purchase has ended", holds, detail)


def _check_orders(buyers: Buyers, state: ShopState) -> Verdict:
    confirmed = checkout_pb2.CHECKOUT_STATE_CONFIRMED
    confirmed_ids = {
        each.checkout.order_id for each in buyers.purchases if each.checkout.state == confirmed
    }
    ids = [order.order_id for order in state.orders]
    detail = f"{len(confirmed_ids)} purchases confirmed, {len(ids)} orders stored; "
    detail += f"on repeat, {state.changed or 'no'} responses changed"
    holds = len(set(ids)) == len(ids) and set(ids) == confirmed_ids and not state.changed
    return Verdict("one order for each purchase", holds, detail)


def _check_mails(state: ShopState) -> Verdict:
    ids = {order.order_id for order in state.orders}
    detail = f"{len(state.mails)} mails, delivered {sum(state.mails.values())} times"
    if wrong := ids ^ state.mails.keys():
        detail += f"; wrong: {_abbreviate(wrong)}"
    return Verdict("one mail for each order", ids == state.mails.keys(), detail)


def nanos_of(money: common_pb2.Money) -> int:
    return money.units * NANOS + money.nanos


def _abbreviate(ids: Set[str]) -> str:
    return ", ".join(sorted(ids)[:3]) + (" …" if len(ids) > 3 else "")
