"""What the provider decides: from what its ledger says of a payment, and from the card.

    authorize [-> confirm] -> capture … -> refund …
                           -> void          gives back what was not captured

It knows nothing of the shop's own states, and moves money by its ledger alone. The last four digits
of a card say how it behaves, as with the test cards of providers that exist.
"""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo_shop.domain.money import Money

SUCCEEDED, DECLINED, REQUIRES_ACTION = "succeeded", "declined", "requires_action"
YES = "yes"
"""The answer to a challenge with which the card's holder agrees."""
AUTHORIZED_MS = 7 * 24 * 3600 * 1000
"""For so long an amount stays set aside."""

DECLINES = {
    "0002": "CARD_DECLINED",
    "9995": "INSUFFICIENT_FUNDS",
    "9987": "LOST_CARD",
    "9979": "STOLEN_CARD",
    "0069": "EXPIRED_CARD",
    "0119": "PROCESSING_ERROR",
}
"""Cards whose payments are not authorized."""
CHALLENGED, DISPUTED, NO_REFUND = "3155", "0259", "5126"
"""The holder is asked first · has the money taken back later · cannot be paid back."""


class Request(NamedTuple):
    """What a merchant asks for; all of it must be the same when its key comes again."""

    key: str
    payment_id: str
    kind: str
    amount: Money
    card_token: str = ""
    last_four: str = ""
    answer: str = ""


class Entry(NamedTuple):
    """A line of the ledger: a request and what became of it."""

    request: Request
    result: str
    reason: str = ""
    challenge: str = ""
    at_ms: int = 0


class Account(NamedTuple):
    """How much of a payment is where."""

    last_four: str
    asked: Money
    """What a challenge is about that nobody has answered."""
    aside: Money
    captured: Money
    refunded: Money
    is_disputed: bool = False
    authorized_ms: int = 0


def answered(entries: Sequence[Entry], request: Request, now_ms: int) -> list[Entry]:
    """What is written for a new request of a payment that has these entries; the first is the
    answer."""
    account = _account(entries)
    reason = _refusal(account, request, now_ms)
    if reason:
        return [Entry(request, DECLINED, reason, at_ms=now_ms)]
    if request.kind == "authorize" and request.last_four == CHALLENGED:
        asked = f"{request.amount.amount} {request.amount.currency_code}"
        challenge = f"Your bank asks: is it you who pays {asked}? Answer {YES} or no."
        return [Entry(request, REQUIRES_ACTION, challenge=challenge, at_ms=now_ms)]
    entry = Entry(request, SUCCEEDED, at_ms=now_ms)
    if account is None or account.last_four != DISPUTED or request.kind != "capture":
        return [entry]
    dispute = request._replace(key=f"{request.key}/dispute", kind="dispute")
    return [entry, Entry(dispute, SUCCEEDED, at_ms=now_ms)]


def _account(entries: Sequence[Entry]) -> Account | None:
    """Nothing if the payment was never heard of."""
    if not entries:
        return None
    first = entries[0].request
    none = first.amount.times(0)
    account = Account(first.last_four, none, none, none, none)
    for entry in entries:
        account = _after(account, entry)
    return account


def _after(account: Account, entry: Entry) -> Account:
    kind, amount, none = entry.request.kind, entry.request.amount, account.asked.times(0)
    if entry.result == REQUIRES_ACTION:
        return account._replace(asked=amount)
    if kind == "confirm":
        account = account._replace(asked=none)  # it is asked once
    if entry.result != SUCCEEDED:
        return account
    match kind:
        case "authorize" | "confirm":
            return account._replace(aside=amount, authorized_ms=entry.at_ms)
        case "capture":
            left = account.aside - amount
            return account._replace(aside=left, captured=account.captured + amount)
        case "refund":
            return account._replace(refunded=account.refunded + amount)
        case "void":
            return account._replace(asked=none, aside=none)
    return account._replace(is_disputed=True)


def _refusal(account: Account | None, request: Request, now_ms: int) -> str:
    """Why a request is declined; empty: it is not."""
    if request.kind == "authorize":
        return "PAYMENT_EXISTS" if account else DECLINES.get(request.last_four, "")
    if account is None:
        return "NOTHING_AUTHORIZED"
    if account.asked.currency_code != request.amount.currency_code:
        return "OTHER_CURRENCY"
    match request.kind:
        case "confirm":
            if account.asked != request.amount or not request.amount.nanos:
                return "NOTHING_ASKED"
            return "" if request.answer == YES else "AUTHENTICATION_FAILED"
        case "capture":
            if now_ms - account.authorized_ms > AUTHORIZED_MS:
                return "AUTHORIZATION_EXPIRED"
            return _beyond(request.amount, account.aside)
        case "refund":
            if account.last_four == NO_REFUND:
                return "REFUND_FAILED"
            left = account.captured - account.refunded
            return "DISPUTED" if account.is_disputed else _beyond(request.amount, left)
    return ""


def _beyond(amount: Money, left: Money) -> str:
    return "" if 0 < amount.nanos <= left.nanos else "AMOUNT_EXCEEDED"
