"""What may happen to a payment, each a value of its own in the table, never altered.

    AUTHORIZE_REQUESTED   before the provider is asked
    AUTHORIZE_SUCCEEDED   or _FAILED, or _CHALLENGED: what it answered
    AUTHORIZE_UNKNOWN     no answer came; it will be asked again

The same for CONFIRM, CAPTURE, VOID and REFUND. CREATED, EXPIRED, DISPUTED, and VOID_SUCCEEDED where
nothing was set aside yet, happen without a request to the provider.
"""

from enum import StrEnum
from typing import Any, NamedTuple

from dynamo_shop.domain.errors import Unreadable
from dynamo_shop.domain.money import Money

_FORMAT = 1


class Step(StrEnum):
    """What is to be done."""

    CREATE = "CREATE"
    AUTHORIZE = "AUTHORIZE"
    CONFIRM = "CONFIRM"
    CAPTURE = "CAPTURE"
    VOID = "VOID"
    REFUND = "REFUND"
    EXPIRE = "EXPIRE"
    DISPUTE = "DISPUTE"


class Phase(StrEnum):
    """How far it is."""

    REQUESTED = "REQUESTED"
    UNKNOWN = "UNKNOWN"
    CHALLENGED = "CHALLENGED"
    SUCCEEDED = "SUCCEEDED"
    FAILED = "FAILED"


NO_MONEY = Money("", 0)
"""Of a payment that was voided before it was created."""
OPEN = (Phase.REQUESTED, Phase.UNKNOWN)
"""Phases in which the provider's answer is not known."""


class Intent(NamedTuple):
    """What is to be paid for, and with which card."""

    order_id: str
    card_token: str
    last_four: str


NO_INTENT = Intent("", "", "")


class Event(NamedTuple):
    """One thing that happened."""

    step: Step
    phase: Phase
    request_id: str
    """Empty for CREATED."""
    at_ms: int
    amount: Money = NO_MONEY
    remark: str = ""
    """Why something failed, what the card's holder was asked, or what a request said beside the
    amount: the answer to a challenge, or `all`."""
    intent: Intent = NO_INTENT
    """Of CREATED."""

    @property
    def kind(self) -> str:
        """Such as CREATED, or CAPTURE_FAILED."""
        if self.step in (Step.CREATE, Step.EXPIRE, Step.DISPUTE):
            return f"{self.step}D"
        return f"{self.step}_{self.phase}"


def as_value(event: Event) -> list[Any]:
    """What is stored; `from_value` is its inverse."""
    step, phase, *told, amount, remark, intent = event
    said = [amount.currency_code, str(amount.nanos)]  # more than 64 bits
    return [_FORMAT, str(step), str(phase), *told, said, remark, list(intent)]


def from_value(value: Any) -> Event:
    """The event of a stored value. Raises Unreadable."""
    try:
        format, step, phase, request_id, at_ms, (currency, nanos), remark, intent = value
        if format != _FORMAT:
            raise Unreadable(f"an event of format {format!r}; this service reads {_FORMAT}")
        told = (str(request_id), int(at_ms), Money(str(currency), int(nanos)), str(remark))
        return Event(Step(step), Phase(phase), *told, Intent(*intent))
    except (TypeError, ValueError) as error:
        raise Unreadable(f"the table holds what is no payment's event: {error}") from error
