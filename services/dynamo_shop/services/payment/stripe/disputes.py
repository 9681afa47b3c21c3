"""What a dispute has taken and returned, by its balance transactions.

The status does not tell: a lost dispute can be partly returned, and a prevented one can refund the
cardholder. Both totals only grow, so an outdated reading adds no event.
"""

from dynamo_shop.domain.money import Money
from dynamo_shop.domain.stripe_amounts import from_stripe_amount
from dynamo_shop.services.payment.events import PaymentEvent, PaymentStep, Phase
from dynamo_shop.services.payment.logic import Payment
from dynamo_shop.services.payment.stripe.objects import Dispute


def plan_dispute_event(payment: Payment, dispute: Dispute, now_ms: int) -> PaymentEvent | None:
    """Return the next event that the payment lacks. Concurrent callers choose the same id."""
    taken, returned = _measure(payment, dispute)
    booked, id = _sum_booked(payment, dispute.id)
    if taken > booked:
        return PaymentEvent(PaymentStep.DISPUTE, Phase.SUCCEEDED, id, now_ms, taken - booked)
    if dispute.is_won and returned == taken:
        returned = booked  # earlier releases booked the disputed amount, which may be higher
    booked, id = _sum_booked(payment, f"{dispute.id} won")
    if returned > booked:
        return PaymentEvent(PaymentStep.REINSTATE, Phase.SUCCEEDED, id, now_ms, returned - booked)
    return None


def _measure(payment: Payment, dispute: Dispute) -> tuple[Money, Money]:
    """Return what was withdrawn and what came back, in the payment's currency."""
    code, moves = payment.amount.currency_code, dispute.balance_transactions
    taken = -sum(each.amount for each in moves if each.amount < 0)
    returned = min(taken, sum(each.amount for each in moves if each.amount > 0))
    if not taken or all(each.currency.upper() == code for each in moves):
        return from_stripe_amount(code, taken), from_stripe_amount(code, returned)
    is_same = dispute.currency.upper() == code
    whole = from_stripe_amount(code, dispute.amount) if is_same else payment.captured
    if dispute.is_won and returned:  # any difference comes from the exchange rate
        return whole, whole
    return whole, Money(code, whole.nanos * returned // taken).rounded()


def _sum_booked(payment: Payment, name: str) -> tuple[Money, str]:
    """Return the total of the events `(name)`, `(name 2)` and so on, and the next such id."""
    booked, id, count = payment.amount.times(0), f"({name})", 1
    while known := payment.requests.get(id):
        booked, count = booked + known.first_event.amount, count + 1
        id = f"({name} {count})"
    return booked, id
