"""The promises of a shop, each as yes or no with a sentence."""

from collections import Counter
from collections.abc import Iterator, Set

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.shop.buyers import PRODUCT, Buyers
from dynamo_bench.shop.checks import FINAL, Seen
from dynamo_protos.shop import checkout_pb2, common_pb2

NANOS = 10**9


def verdicts(units: int, buyers: Buyers, seen: Seen) -> list[Verdict]:
    """All of them, those that matter most first."""
    return [
        _goods(units, seen),
        _holds(seen),
        _money(seen),
        _ends(buyers, seen),
        _orders(buyers, seen),
        _mails(seen),
    ]


def _goods(units: int, seen: Seen) -> Verdict:
    sold = sum(
        line.quantity for order in seen.orders for line in order.lines if line.product_id == PRODUCT
    )
    said = f"{sold} sold and {seen.stock.on_hand} on the shelves, of {units}"
    return Verdict("never sold twice", sold + seen.stock.on_hand == units, said)


def _holds(seen: Seen) -> Verdict:
    said = f"{seen.stock.held} held after the last purchase; "
    said += "what nobody fetched is free again" if seen.is_lying_free else "what nobody fetched is"
    said += "" if seen.is_lying_free else " still held after its time"
    return Verdict("nothing stays held", seen.is_lying_free and not seen.stock.held, said)


def _money(seen: Seen) -> Verdict:
    owed = {order.payment_id: nanos_of(order.total) for order in seen.orders}
    taken = {id: nanos for id, nanos in seen.captured.items() if nanos}
    said = f"{sum(taken.values()) / NANOS:,.2f} captured, {sum(owed.values()) / NANOS:,.2f} owed"
    if seen.aside:
        said += f"; still set aside: {_few(seen.aside)}"
    if wrong := {id for id in owed.keys() | taken.keys() if owed.get(id) != taken.get(id)}:
        said += f"; wrong: {_few(wrong)}"
    return Verdict("money captured is money owed", owed == taken and not seen.aside, said)


def _ends(buyers: Buyers, seen: Seen) -> Verdict:
    said = ", ".join(f"{count} {stage}" for stage, count in sorted(seen.stages.items()))
    if reasons := Counter(
        each.checkout.reason for each in buyers.purchases if each.checkout.reason
    ):
        said += f" ({', '.join(f'{count} {reason}' for reason, count in reasons.most_common())})"
    holds = set(seen.stages) <= set(FINAL) and not buyers.unanswered and not buyers.refusals
    if buyers.unanswered:
        said += f"; {buyers.unanswered} customers had no answer"
    if buyers.refusals:
        said += f"; {len(buyers.refusals)} were told such as {buyers.refusals[0]!r}"
    return Verdict("every purchase has ended", holds, said)


def _orders(buyers: Buyers, seen: Seen) -> Verdict:
    confirmed = checkout_pb2.CHECKOUT_STATE_CONFIRMED
    told = {each.checkout.order_id for each in buyers.purchases if each.checkout.state == confirmed}
    ids = [order.order_id for order in seen.orders]
    said = f"{len(told)} customers were told that they bought, {len(ids)} orders are there; "
    said += f"asked again, {seen.changed or 'no'} purchases answered otherwise"
    holds = len(set(ids)) == len(ids) and set(ids) == told and not seen.changed
    return Verdict("one order for each purchase", holds, said)


def _mails(seen: Seen) -> Verdict:
    ids = {order.order_id for order in seen.orders}
    said = f"{len(seen.mails)} mails, delivered {sum(seen.mails.values())} times"
    if wrong := ids ^ seen.mails.keys():
        said += f"; wrong: {_few(wrong)}"
    return Verdict("one mail for each order", ids == seen.mails.keys(), said)


def nanos_of(money: common_pb2.Money) -> int:
    """An amount in billionths."""
    return money.units * NANOS + money.nanos


def _few(ids: Set[str]) -> str:
    return ", ".join(_first(ids)) + (" …" if len(ids) > 3 else "")


def _first(ids: Set[str]) -> Iterator[str]:
    yield from sorted(ids)[:3]
