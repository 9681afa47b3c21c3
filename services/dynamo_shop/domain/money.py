"""Amounts: currency code, units and billionths, computed in whole billionths or in `Decimal`.

Never a float: 0.1 + 0.2 must be 0.3. How many decimals a currency has is its own affair (a yen has
none); `rounded` brings an amount there, half to even, so that many roundings do not drift.
"""

import re
from collections.abc import Iterable
from decimal import ROUND_HALF_EVEN, Decimal, localcontext
from typing import NamedTuple, Self

from iso4217 import Currency

from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.errors import Full, Refused

NANOS = 1_000_000_000
UNITS_MAX = 10**15
"""Either way. Raising it: sums of many amounts may leave the 64 bits that travel."""
DECIMALS = {each.code: each.exponent for each in Currency if each.exponent is not None}
"""ISO 4217 minor units. Other codes, such as withdrawn currencies, get two decimals."""

_CURRENCY = re.compile(r"[A-Z]{3}")


class Money(NamedTuple):
    """So many billionths of a currency's unit."""

    currency_code: str
    nanos: int

    @classmethod
    def of(cls, currency_code: str, amount: Decimal | str | int) -> Self:
        """An amount in units, at most nine decimals of it."""
        with localcontext(prec=60):
            return cls(currency_code, int((Decimal(amount) * NANOS).to_integral_value()))

    @property
    def amount(self) -> Decimal:
        """In units."""
        with localcontext(prec=60):
            return Decimal(self.nanos) / NANOS

    def __add__(self, other: "Money") -> "Money":  # type: ignore[override]  # not a tuple's sum
        assert self.currency_code == other.currency_code, "amounts of one currency are added"
        return Money(self.currency_code, self.nanos + other.nanos)

    def __sub__(self, other: "Money") -> "Money":
        return self + other.times(-1)

    def times(self, factor: int) -> "Money":
        """So many of it."""
        return Money(self.currency_code, self.nanos * factor)

    def rounded(self) -> "Money":
        """With the decimals that its currency has, half to even."""
        step = Decimal(10) ** -DECIMALS.get(self.currency_code, 2)
        with localcontext(prec=60):
            return Money.of(self.currency_code, self.amount.quantize(step, ROUND_HALF_EVEN))


def total(currency_code: str, amounts: Iterable[Money]) -> Money:
    """The sum; 0 of nothing."""
    return sum(amounts, Money(currency_code, 0))


def from_message(field: str, said: common_pb2.Money) -> Money:
    """The amount of a request. Raises Refused, which names the field."""
    if not _CURRENCY.fullmatch(said.currency_code):
        told = f"{said.currency_code[:4]!r} is no currency code: three capital letters"
        raise Refused(f"{field}.currency_code", told)
    if abs(said.units) > UNITS_MAX:
        raise Refused(f"{field}.units", f"units {said.units} are beyond {UNITS_MAX:,}")
    if abs(said.nanos) >= NANOS or said.units * said.nanos < 0:
        told = f"nanos {said.nanos} are not within 999,999,999 on the side of units {said.units}"
        raise Refused(f"{field}.nanos", told)
    return Money(said.currency_code, said.units * NANOS + said.nanos)


def as_message(money: Money) -> common_pb2.Money:
    """The amount of an answer: both numbers with one sign. Raises Full if nobody would take it."""
    sign = -1 if money.nanos < 0 else 1
    units, nanos = divmod(abs(money.nanos), NANOS)
    if units > UNITS_MAX:
        raise Full(f"{money.amount:,} {money.currency_code} are beyond {UNITS_MAX:,}")
    return common_pb2.Money(
        currency_code=money.currency_code, units=sign * units, nanos=sign * nanos
    )
