"""The payment state machine: state is the fold of the events.

Invariant: a request is stored before the provider sees it, and at most one request is open. The
next caller first resolves it by retrying with the same key, so money never moves twice.

A command is represented by the first event that it would append.
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple

from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    NotFound,
    UnreadableValue,
)
from dynamo_shop.domain.money import Money
from dynamo_shop.services.payment.events import (
    NO_INTENT,
    NO_MONEY,
    OPEN,
    WITHOUT_REQUEST,
    Intent,
    PaymentEvent,
    PaymentStep,
    Phase,
)

EVENTS_MAX = 120
"""Events per payment; voids and responses to open requests are exempt. Raising it allows more
partial captures and refunds; one query page holds 128."""
ALL = "all"
"""The remark that requests the whole remaining amount."""
ADOPTED = "adopted"
"""The remark of a refund that a restore had lost. It matches any remark, also in a dispute."""
AUTHORIZATION_EXPIRED = "AUTHORIZATION_EXPIRED"
"""The provider's decline reason for an expired authorization."""

RECOVERY_DELAY_MS = 90_000
"""Delay before an idle payment is first checked; it then doubles. Exceeds the longest call, so
recovery does not race with one. Raising it delays crash recovery."""
IDLE_EXPIRY_MS = 16 * RECOVERY_DELAY_MS
"""A payment that awaits authorization or a challenge answer expires after this."""


class PaymentState(StrEnum):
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


AWAITING_CALLER = frozenset({PaymentState.CREATED, PaymentState.REQUIRES_ACTION})
"""States that expire unless the caller continues."""
RELEASED = frozenset({PaymentState.VOIDED, PaymentState.DECLINED, PaymentState.EXPIRED})
"""Final states in which no funds are held."""
ALLOWED: Mapping[PaymentStep, frozenset[PaymentState]] = {
    PaymentStep.CREATE: frozenset({PaymentState.NONE}),
    PaymentStep.AUTHORIZE: frozenset({PaymentState.CREATED}),
    PaymentStep.CONFIRM: frozenset({PaymentState.REQUIRES_ACTION}),
    PaymentStep.CAPTURE: frozenset({PaymentState.AUTHORIZED, PaymentState.PARTIALLY_CAPTURED}),
    PaymentStep.VOID: AWAITING_CALLER
    | {PaymentState.NONE, PaymentState.AUTHORIZED, PaymentState.PARTIALLY_CAPTURED},
    PaymentStep.REFUND: frozenset({PaymentState.CAPTURED, PaymentState.PARTIALLY_REFUNDED}),
    PaymentStep.EXPIRE: AWAITING_CALLER,
    PaymentStep.DISPUTE: frozenset(
        {
            PaymentState.PARTIALLY_CAPTURED,
            PaymentState.CAPTURED,
            PaymentState.PARTIALLY_REFUNDED,
            PaymentState.REFUNDED,
            PaymentState.DISPUTED,
        }
    ),
    PaymentStep.REINSTATE: frozenset({PaymentState.DISPUTED}),
}
"""The states in which each step may start."""
LOCAL_STEPS = WITHOUT_REQUEST | {PaymentStep.VOID}
"""Steps that can complete without a provider request."""


class PaymentRequest(NamedTuple):
    """A request's first event and its current phase."""

    first_event: PaymentEvent
    phase: Phase
    reason: str = ""


class Payment(NamedTuple):
    sequence: int = 0
    """Number of the last event, starting at 1."""
    state: PaymentState = PaymentState.NONE
    intent: Intent = NO_INTENT
    amount: Money = NO_MONEY
    held: Money = NO_MONEY
    """Authorized but neither captured nor voided."""
    captured: Money = NO_MONEY
    refunded: Money = NO_MONEY
    remark: str = ""
    """The challenge, or why it was declined."""
    changed_ms: int = 0
    requests: Mapping[str, PaymentRequest] = {}
    open_id: str = ""
    """Id of the request whose outcome is unknown, if any."""
    charged_back: Money = NO_MONEY
    """Includes `reinstated`, so that both only grow."""
    reinstated: Money = NO_MONEY

    @property
    def open(self) -> PaymentRequest | None:
        """The request that awaits the provider's response."""
        return self.requests[self.open_id] if self.open_id else None


NOTHING = Payment()


def apply_event(payment: Payment, event: PaymentEvent) -> Payment:
    """Fold one event into the payment. Raises UnreadableValue if it is illegal here."""
    if not _may_follow(payment, event):
        raise UnreadableValue(f"{event.kind} cannot come after event {payment.sequence}")
    is_open = event.phase in OPEN
    first_event = event if payment.open is None else payment.open.first_event
    request = PaymentRequest(first_event, event.phase, "" if is_open else event.remark)
    return (payment if is_open else _apply_outcome(payment, event))._replace(
        sequence=payment.sequence + 1,
        changed_ms=event.at_ms,
        requests={**payment.requests, event.request_id: request},
        open_id=event.request_id if is_open else "",
    )


def _may_follow(payment: Payment, event: PaymentEvent) -> bool:
    """An open request admits only its own outcome; otherwise the state decides."""
    if payment.open_id:
        return event.request_id == payment.open_id and event.phase is not Phase.REQUESTED
    begins = event.phase is Phase.REQUESTED
    is_local = event.phase is Phase.SUCCEEDED and event.step in LOCAL_STEPS
    return (begins or is_local) and _may_start(payment, event)


def _may_start(payment: Payment, event: PaymentEvent) -> bool:
    """A refund that was found at the provider is a fact even in a dispute."""
    is_external = event.step is PaymentStep.REFUND and (
        event.request_id.startswith("(") or event.remark == ADOPTED
    )
    is_disputed = payment.state is PaymentState.DISPUTED
    return payment.state in ALLOWED[event.step] or (is_external and is_disputed)


def _apply_outcome(payment: Payment, event: PaymentEvent) -> Payment:
    """Update the state and amounts for a completed step."""
    amount, zero = event.amount, payment.amount.times(0)
    match event.step, event.phase:
        case PaymentStep.CREATE, _:
            zero = amount.times(0)
            return Payment(0, PaymentState.CREATED, event.intent, amount, zero, zero, zero)
        case ((PaymentStep.AUTHORIZE | PaymentStep.CONFIRM), Phase.SUCCEEDED):
            return payment._replace(state=PaymentState.AUTHORIZED, held=payment.amount, remark="")
        case PaymentStep.AUTHORIZE, Phase.CHALLENGED:
            return payment._replace(state=PaymentState.REQUIRES_ACTION, remark=event.remark)
        case ((PaymentStep.AUTHORIZE | PaymentStep.CONFIRM), _):
            return payment._replace(state=PaymentState.DECLINED, remark=event.remark)
        case PaymentStep.CAPTURE, Phase.SUCCEEDED:
            held, captured = payment.held - amount, payment.captured + amount
            state = PaymentState.PARTIALLY_CAPTURED if held.nanos else PaymentState.CAPTURED
            return payment._replace(state=state, held=held, captured=captured)
        case PaymentStep.CAPTURE, _ if event.remark == AUTHORIZATION_EXPIRED:
            return payment._replace(
                state=_state_after_release(payment, PaymentState.EXPIRED), held=zero
            )
        case PaymentStep.VOID, Phase.SUCCEEDED:
            return payment._replace(
                state=_state_after_release(payment, PaymentState.VOIDED), held=zero, remark=""
            )
        case PaymentStep.REFUND, Phase.SUCCEEDED:
            return _derive_state(payment._replace(refunded=payment.refunded + amount))
        case PaymentStep.EXPIRE, _:
            return payment._replace(state=PaymentState.EXPIRED, remark="")
        case PaymentStep.DISPUTE, _:
            charged_back = amount._replace(nanos=payment.charged_back.nanos + amount.nanos)
            return payment._replace(state=PaymentState.DISPUTED, charged_back=charged_back)
        case PaymentStep.REINSTATE, _:
            nanos = min(payment.reinstated.nanos + amount.nanos, payment.charged_back.nanos)
            reinstated = payment.charged_back._replace(nanos=nanos)
            return _derive_state(payment._replace(reinstated=reinstated))
    return payment  # a capture, void or refund that failed


def _derive_state(payment: Payment) -> Payment:
    """Set a captured payment's state from its amounts."""
    if payment.charged_back.nanos > payment.reinstated.nanos:
        state = PaymentState.DISPUTED
    elif not payment.refunded.nanos:
        state = PaymentState.PARTIALLY_CAPTURED if payment.held.nanos else PaymentState.CAPTURED
    else:
        is_whole = payment.refunded == payment.captured
        state = PaymentState.REFUNDED if is_whole else PaymentState.PARTIALLY_REFUNDED
    return payment._replace(state=state)


def _state_after_release(payment: Payment, otherwise: PaymentState) -> PaymentState:
    """Return the state after the remaining authorization is released."""
    return PaymentState.CAPTURED if payment.captured.nanos else otherwise


def plan_next_action(
    payment: Payment, command: PaymentEvent
) -> PaymentEvent | PaymentRequest | None:
    """Return an event to append, a request to send to the provider, or None when done.

    Raises NotFound, FailedPrecondition, InvalidArgument or LimitExceeded.
    """
    existing = payment.requests.get(command.request_id)
    if existing is not None:
        _check_same(existing.first_event, command)
        if existing.phase not in OPEN:
            _check_done(existing)
            return None
    if payment.open is not None:
        return payment.open
    if command.step is PaymentStep.VOID and payment.state in RELEASED:
        return None
    if not _may_start(payment, command):
        raise _transition_error(payment, command.step)
    return _build_first_event(payment, command)


def choose_adopted_remark(payment: Payment, request_id: str) -> str:
    """Record an order's refund of an amount as it was sent, so that release 0.4.0 can replay it."""
    had_amount = request_id.startswith(("return:", "refund:")) and not request_id.endswith(":rest")
    return "" if had_amount and payment.state is not PaymentState.DISPUTED else ADOPTED


def plan_recovery(payment: Payment, now_ms: int) -> PaymentEvent | None:
    """Return the command that resolves an open request or expires an idle payment."""
    if payment.open is not None:
        return payment.open.first_event
    if payment.state in AWAITING_CALLER and now_ms >= payment.changed_ms + IDLE_EXPIRY_MS:
        return PaymentEvent(
            PaymentStep.EXPIRE, Phase.SUCCEEDED, "(expired)", now_ms
        )  # not a valid caller id
    return None


def next_recovery_ms(payment: Payment, now_ms: int) -> int | None:
    """Return the next recovery time, or None. Concurrent callers get the same time."""
    if payment.open is None and payment.state not in AWAITING_CALLER:
        return None
    wait_ms = RECOVERY_DELAY_MS
    while payment.changed_ms + wait_ms <= now_ms:
        wait_ms += min(wait_ms, IDLE_EXPIRY_MS)
    return payment.changed_ms + wait_ms


def _check_same(first_event: PaymentEvent, command: PaymentEvent) -> None:
    """Reject a request id that is reused with different arguments."""
    if first_event.step is PaymentStep.REFUND and first_event.remark == ADOPTED:
        first_event = first_event._replace(remark=command.remark)  # it may have been ALL
    if _caller_fields(first_event) != _caller_fields(command):
        name = f"request {command.request_id!r}" if command.request_id else "the payment"
        raise FailedPrecondition(
            "IDEMPOTENCY_MISMATCH", f"{name} exists with different arguments; use a new id"
        )


def _caller_fields(event: PaymentEvent) -> tuple[object, ...]:
    """Return only the fields that the caller supplied and must repeat."""
    has_amount = (
        event.step in (PaymentStep.CREATE, PaymentStep.CAPTURE, PaymentStep.REFUND)
        and event.remark != ALL
    )
    return event.step, event.remark, event.intent[:3], event.amount if has_amount else NO_MONEY


def _check_done(existing: PaymentRequest) -> None:
    """Raise if the request failed. A declined authorization is a result, not an error."""
    if existing.phase is Phase.FAILED and existing.first_event.step not in (
        PaymentStep.AUTHORIZE,
        PaymentStep.CONFIRM,
    ):
        what = existing.first_event.step.lower()
        raise FailedPrecondition(
            existing.reason, f"the provider declined to {what}: {existing.reason}"
        )


def _transition_error(payment: Payment, step: PaymentStep) -> NotFound | FailedPrecondition:
    if payment.state is PaymentState.NONE:
        return NotFound("there is no such payment")
    what = f"{step.lower()} a payment that is {payment.state}"
    return FailedPrecondition("ILLEGAL_TRANSITION", f"cannot {what}")


def _build_first_event(payment: Payment, command: PaymentEvent) -> PaymentEvent:
    """Validate the command and fill in its amount."""
    match command.step:
        case PaymentStep.CREATE:
            _check_amount(command.amount)
            return command
        case PaymentStep.EXPIRE | PaymentStep.DISPUTE | PaymentStep.REINSTATE:
            return command
        case PaymentStep.VOID:
            needs_provider = payment.state not in (PaymentState.NONE, PaymentState.CREATED)
            phase = Phase.REQUESTED if needs_provider else Phase.SUCCEEDED
            return command._replace(phase=phase, amount=payment.held)
        case PaymentStep.AUTHORIZE | PaymentStep.CONFIRM:
            return command._replace(amount=payment.amount)
    if payment.sequence >= EVENTS_MAX:
        raise LimitExceeded(f"the payment has reached the limit of {EVENTS_MAX} events")
    left = (
        payment.held if command.step is PaymentStep.CAPTURE else payment.captured - payment.refunded
    )
    amount = left if command.remark == ALL else command.amount
    if amount.currency_code != left.currency_code:
        raise InvalidArgument(
            "amount", f"the payment is in {left.currency_code}, not {amount.currency_code}"
        )
    # The exact remainder is always payable, even if it was stored with other decimals.
    if amount != left:
        _check_amount(amount)
    if amount.nanos > left.nanos:
        message = f"only {left.amount} {left.currency_code} is left to {command.step.lower()}"
        raise FailedPrecondition("AMOUNT_EXCEEDED", message)
    return command._replace(amount=amount)


def _check_amount(amount: Money) -> None:
    if amount.nanos <= 0 or amount != amount.rounded():
        message = f"{amount.amount} {amount.currency_code} cannot be paid"
        raise InvalidArgument("amount", f"{message}: use a positive amount in whole minor units")
