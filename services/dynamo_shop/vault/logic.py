"""What can be a card, and what may be known of it outside the vault: brand and last four digits.

    "4242 4242 4242 4242" -> Hidden -> Card -> checked -> sealed (sealing.py)

A number is `Hidden` from the first line on: neither formatting nor a traceback that shows its
variables tells it. Functions that look at digits do not raise, so no traceback stands in them.
"""

import re
from datetime import UTC, datetime
from typing import NamedTuple

from dynamo_shop.domain.errors import Refused

SECURITY_CODE_DIGITS = 3


class CardInvalid(Refused):
    """What was given is no card that can be paid with."""

    reason = "CARD_INVALID"


class Hidden(str):
    """Text that does not tell itself; `encode` and slices do."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "(hidden)"

    def __str__(self) -> str:
        return "(hidden)"

    def __format__(self, _: str) -> str:
        return "(hidden)"


class Card(NamedTuple):
    """A card; its number has digits only."""

    number: Hidden
    expiration_year: int
    expiration_month: int

    @property
    def last_four(self) -> str:
        """What a customer knows the card by."""
        return self.number[-4:]

    @property
    def brand(self) -> str:
        """`visa`, `mastercard`, or nothing if it is another one."""
        length, first = len(self.number), self.number[:4]
        if first[:1] == "4" and length in (13, 16, 19):
            return "visa"
        if length == 16 and ("51" <= first[:2] <= "55" or "2221" <= first <= "2720"):
            return "mastercard"
        return ""


def without_spaces(said: str) -> Hidden:
    """A number as people write it, in groups."""
    return Hidden(re.sub(r"[ -]", "", said))


def check(card: Card, security_code: Hidden, now_ms: int) -> None:
    """Raise CardInvalid, without a word of the number, unless the card can be paid with."""
    if not _has_check_digit(card.number):
        raise CardInvalid("number", "the number is none of a card: a digit is wrong or missing")
    if not card.brand:
        raise CardInvalid("number", "the card is neither a Visa nor a MasterCard")
    if not re.fullmatch(rf"[0-9]{{{SECURITY_CODE_DIGITS}}}", security_code):
        raise CardInvalid("security_code", f"a security code has {SECURITY_CODE_DIGITS} digits")
    if not 1 <= card.expiration_month <= 12:
        raise CardInvalid("expiration_month", f"there is no month {card.expiration_month}")
    now = datetime.fromtimestamp(now_ms / 1000, UTC)
    if (card.expiration_year, card.expiration_month) < (now.year, now.month):
        raise CardInvalid("expiration_year", "the card has expired")


def _has_check_digit(number: Hidden) -> bool:
    """Luhn's test: every second digit from the right is doubled, and the sum of all digits ends in
    0. It finds each single wrong digit, and most that changed places."""
    if not re.fullmatch(r"[0-9]{12,19}", number):
        return False
    doubled = (sum(divmod(2 * int(digit), 10)) for digit in number[-2::-2])
    return (sum(doubled) + sum(int(digit) for digit in number[::-2])) % 10 == 0
