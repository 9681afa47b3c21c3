"""A payment is the fold of its events, and what it is decides which event may come next.

    NOTHING ─CREATED─▶ created ─AUTHORIZE_REQUESTED─▶ the same ─AUTHORIZE_SUCCEEDED─▶ authorized

    next_move(payment, wish) = an event to write, unless somebody wrote another one meanwhile
                             | a question to the provider, also one that somebody else left open
                             | nothing: the wish is fulfilled

So a request is written before the provider hears of it, at most one is open at a time, and whoever
comes next ends it first: by asking again with the same key, which moves no money twice.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple

from dynamo_shop.domain.errors import Full, NotThere, Precluded, Refused, Unreadable
from dynamo_shop.domain.money import Money
from dynamo_shop.payment.events import NO_INTENT, NO_MONEY, OPEN, Event, Intent, Phase, Step

EVENTS_MAX = 120
"""Of one payment; what ends an open request, and a void, always has room. Raising it: more parts in
which a payment may be captured and refunded; one page of a query has 128."""
ALL = "all"
"""What a request says in place of an amount."""
EXPIRED_THERE = "AUTHORIZATION_EXPIRED"
"""The provider's word that it sets the amount aside no more."""

LOOK_AFTER_MS = 90_000
"""When somebody looks after a payment that was left as it is; then after twice the time, and so on.
Longer than a call may last, so that what is looked at is no call's affair any more. Raising it:
what a crash left open stays so for longer."""
UNANSWERED_MS = 16 * LOOK_AFTER_MS
"""After this a payment expires that nobody authorizes, or whose challenge nobody answers."""


class State(StrEnum):
    """What a payment has come to."""

    NONE = "NONE"
    CREATED = "CREATED"
    REQUIRES_ACTION = "REQUIRES_ACTION"
    AUTHORIZED = "AUTHORIZED"
    PARTIALLY_CAPTURED = "PARTIALLY_CAPTURED"
    CAPTURED = "CAPTURED"
    PARTIALLY_REFUNDED = "PARTIALLY_REFUNDED"
    REFUNDED = "REFUNDED"
    DECLINED = "DECLINED"
    VOIDED = "VOIDED"
    EXPIRED = "EXPIRED"
    DISPUTED = "DISPUTED"


UNANSWERED = frozenset({State.CREATED, State.REQUIRES_ACTION})
"""Somebody else has to go on; they expire if nobody does."""
RELEASED = frozenset({State.VOIDED, State.DECLINED, State.EXPIRED})
"""Nothing is set aside, and nothing ever will be."""
ALLOWED: Mapping[Step, frozenset[State]] = {
    Step.CREATE: frozenset({State.NONE}),
    Step.AUTHORIZE: frozenset({State.CREATED}),
    Step.CONFIRM: frozenset({State.REQUIRES_ACTION}),
    Step.CAPTURE: frozenset({State.AUTHORIZED, State.PARTIALLY_CAPTURED}),
    Step.VOID: UNANSWERED | {State.NONE, State.AUTHORIZED, State.PARTIALLY_CAPTURED},
    Step.REFUND: frozenset({State.CAPTURED, State.PARTIALLY_REFUNDED}),
    Step.EXPIRE: UNANSWERED,
    Step.DISPUTE: frozenset(
        {State.PARTIALLY_CAPTURED, State.CAPTURED, State.PARTIALLY_REFUNDED, State.REFUNDED}
    ),
}
"""In which states a step may begin; all others are refused."""
UNASKED = frozenset({Step.CREATE, Step.EXPIRE, Step.DISPUTE, Step.VOID})
"""What may happen without a request to the provider."""


class Request(NamedTuple):
    """A request, and how far it is."""

    asked: Event
    phase: Phase
    reason: str = ""


class Payment(NamedTuple):
    """Everything that its events say."""

    sequence: int = 0
    """Of the last event; the first has 1."""
    state: State = State.NONE
    intent: Intent = NO_INTENT
    amount: Money = NO_MONEY
    aside: Money = NO_MONEY
    """Authorized, and neither captured nor given back."""
    captured: Money = NO_MONEY
    refunded: Money = NO_MONEY
    remark: str = ""
    """The challenge, or why it was declined."""
    changed_ms: int = 0
    requests: Mapping[str, Request] = {}
    open_id: str = ""
    """The request whose answer is not known."""

    @property
    def open(self) -> Request | None:
        """What was asked of the provider, and has no answer yet."""
        return self.requests[self.open_id] if self.open_id else None


NOTHING = Payment()


def applied(payment: Payment, event: Event) -> Payment:
    """The payment after one more event. Raises Unreadable if that cannot come next."""
    if not _may_follow(payment, event):
        raise Unreadable(f"{event.kind} cannot come after event {payment.sequence}")
    is_open = event.phase in OPEN
    asked = event if payment.open is None else payment.open.asked
    request = Request(asked, event.phase, "" if is_open else event.remark)
    return (payment if is_open else _after(payment, event))._replace(
        sequence=payment.sequence + 1,
        changed_ms=event.at_ms,
        requests={**payment.requests, event.request_id: request},
        open_id=event.request_id if is_open else "",
    )


def _may_follow(payment: Payment, event: Event) -> bool:
    """While a request is open, only what becomes of it; else what the state allows."""
    if payment.open_id:
        return event.request_id == payment.open_id and event.phase is not Phase.REQUESTED
    begins = event.phase is Phase.REQUESTED
    alone = event.phase is Phase.SUCCEEDED and event.step in UNASKED
    return (begins or alone) and payment.state in ALLOWED[event.step]


def _after(payment: Payment, event: Event) -> Payment:
    """What an answer makes of state and money."""
    amount, none = event.amount, payment.amount.times(0)
    match event.step, event.phase:
        case Step.CREATE, _:
            none = amount.times(0)
            return Payment(0, State.CREATED, event.intent, amount, none, none, none)
        case ((Step.AUTHORIZE | Step.CONFIRM), Phase.SUCCEEDED):
            return payment._replace(state=State.AUTHORIZED, aside=payment.amount, remark="")
        case Step.AUTHORIZE, Phase.CHALLENGED:
            return payment._replace(state=State.REQUIRES_ACTION, remark=event.remark)
        case ((Step.AUTHORIZE | Step.CONFIRM), _):
            return payment._replace(state=State.DECLINED, remark=event.remark)
        case Step.CAPTURE, Phase.SUCCEEDED:
            aside, captured = payment.aside - amount, payment.captured + amount
            state = State.PARTIALLY_CAPTURED if aside.nanos else State.CAPTURED
            return payment._replace(state=state, aside=aside, captured=captured)
        case Step.CAPTURE, _ if event.remark == EXPIRED_THERE:
            return payment._replace(state=_released(payment, State.EXPIRED), aside=none)
        case Step.VOID, Phase.SUCCEEDED:
            return payment._replace(state=_released(payment, State.VOIDED), aside=none, remark="")
        case Step.REFUND, Phase.SUCCEEDED:
            refunded = payment.refunded + amount
            whole = refunded == payment.captured
            state = State.REFUNDED if whole else State.PARTIALLY_REFUNDED
            return payment._replace(state=state, refunded=refunded)
        case Step.EXPIRE, _:
            return payment._replace(state=State.EXPIRED, remark="")
        case Step.DISPUTE, _:
            return payment._replace(state=State.DISPUTED)
    return payment  # a capture, void or refund that failed


def _released(payment: Payment, otherwise: State) -> State:
    """Without anything set aside, a payment is what was captured of it."""
    return State.CAPTURED if payment.captured.nanos else otherwise


def next_move(payment: Payment, wish: Event) -> Event | Request | None:
    """What brings a wish nearer, which is the event that it would begin with.

    An event: to be written as the next. A request: the provider is to be asked for it. None: the
    wish is fulfilled. Raises NotThere, Precluded, Refused, Full.
    """
    known = payment.requests.get(wish.request_id)
    if known is not None:
        _check_same(known.asked, wish)
        if known.phase not in OPEN:
            _check_done(known)
            return None
    if payment.open is not None:
        return payment.open
    if wish.step is Step.VOID and payment.state in RELEASED:
        return None
    if payment.state not in ALLOWED[wish.step]:
        raise _illegal(payment, wish.step)
    return _begun(payment, wish)


def left_to_do(payment: Payment, now_ms: int) -> Event | None:
    """What is to be done for a payment that its callers have left: end the open request, or let it
    expire."""
    if payment.open is not None:
        return payment.open.asked
    if payment.state in UNANSWERED and now_ms >= payment.changed_ms + UNANSWERED_MS:
        return Event(Step.EXPIRE, Phase.SUCCEEDED, "(expired)", now_ms)  # no caller's id
    return None


def next_look_ms(payment: Payment, now_ms: int) -> int | None:
    """When to look after a payment again; None: there is no need. All who ask at about the same
    time are told the same."""
    if payment.open is None and payment.state not in UNANSWERED:
        return None
    wait_ms = LOOK_AFTER_MS
    while payment.changed_ms + wait_ms <= now_ms:
        wait_ms += min(wait_ms, UNANSWERED_MS)
    return payment.changed_ms + wait_ms


def _check_same(asked: Event, wish: Event) -> None:
    """Raise Precluded if a request id comes again with something else."""
    if _said(asked) != _said(wish):
        name = f"request {wish.request_id!r}" if wish.request_id else "the payment"
        raise Precluded("IDEMPOTENCY_MISMATCH", f"{name} was another one when it first came")


def _said(event: Event) -> tuple[object, ...]:
    """What a request consists of, without what the payment added to it."""
    has_amount = event.step in (Step.CREATE, Step.CAPTURE, Step.REFUND) and event.remark != ALL
    return event.step, event.remark, event.intent, event.amount if has_amount else NO_MONEY


def _check_done(known: Request) -> None:
    """Raise Precluded if a request that is over failed; a payment that was declined is an answer,
    and no failure."""
    if known.phase is Phase.FAILED and known.asked.step not in (Step.AUTHORIZE, Step.CONFIRM):
        what = known.asked.step.lower()
        raise Precluded(known.reason, f"the provider declined to {what}: {known.reason}")


def _illegal(payment: Payment, step: Step) -> NotThere | Precluded:
    if payment.state is State.NONE:
        return NotThere("there is no such payment")
    what = f"{step.lower()} a payment that is {payment.state}"
    return Precluded("ILLEGAL_TRANSITION", f"nobody can {what}")


def _begun(payment: Payment, wish: Event) -> Event:
    """The first event of a request that its state allows, with the amount that it is about."""
    match wish.step:
        case Step.CREATE:
            _check_amount(wish.amount)
            return wish
        case Step.EXPIRE | Step.DISPUTE:
            return wish
        case Step.VOID:
            asks = payment.state not in (State.NONE, State.CREATED)
            phase = Phase.REQUESTED if asks else Phase.SUCCEEDED
            return wish._replace(phase=phase, amount=payment.aside)
        case Step.AUTHORIZE | Step.CONFIRM:
            return wish._replace(amount=payment.amount)
    if payment.sequence >= EVENTS_MAX:
        raise Full(f"the payment has {EVENTS_MAX} events")
    left = payment.aside if wish.step is Step.CAPTURE else payment.captured - payment.refunded
    amount = left if wish.remark == ALL else wish.amount
    if amount.currency_code != left.currency_code:
        raise Refused("amount", f"the payment is in {left.currency_code}")
    # The exact remainder is always payable, even if it was stored with other decimals.
    if amount != left:
        _check_amount(amount)
    if amount.nanos > left.nanos:
        told = f"{left.amount} {left.currency_code} is left to {wish.step.lower()}"
        raise Precluded("AMOUNT_EXCEEDED", told)
    return wish._replace(amount=amount)


def _check_amount(amount: Money) -> None:
    """Raise Refused unless money can be moved by it."""
    if amount.nanos <= 0 or amount != amount.rounded():
        told = f"{amount.amount} {amount.currency_code} cannot be paid"
        raise Refused("amount", f"{told}: above zero, in whole cents or what the currency has")
