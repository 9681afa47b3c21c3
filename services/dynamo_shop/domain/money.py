"""Exact money arithmetic on integer billionths (nanos) and `Decimal`, never floats.

Rounding is half to even, so repeated roundings do not drift.
"""

import re
from collections.abc import Iterable, Sequence
from decimal import ROUND_HALF_EVEN, Decimal, localcontext
from typing import NamedTuple, Self

from iso4217 import Currency

from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.errors import InvalidArgument, LimitExceeded

NANOS = 1_000_000_000
UNITS_MAX = 10**15
"""Maximum magnitude. Raising it lets sums overflow the int64 of the protobuf message."""
DECIMALS = {each.code: each.exponent for each in Currency if each.exponent is not None}
"""ISO 4217 minor units. Other codes, such as withdrawn currencies, get two decimals."""

_CURRENCY = re.compile(r"[A-Z]{3}")


class Money(NamedTuple):
    """An amount in billionths of a currency unit."""

    currency_code: str
    nanos: int

    @classmethod
    def of(cls, currency_code: str, amount: Decimal | str | int) -> Self:
        """Build from an amount in currency units, keeping at most nine decimals."""
        with localcontext(prec=60):
            return cls(currency_code, int((Decimal(amount) * NANOS).to_integral_value()))

    @property
    def amount(self) -> Decimal:
        """The amount in currency units."""
        with localcontext(prec=60):
            return Decimal(self.nanos) / NANOS

    def __add__(self, other: Money) -> Money:  # type: ignore[override]  # not a tuple's sum
        assert self.currency_code == other.currency_code, "currencies must match"
        return Money(self.currency_code, self.nanos + other.nanos)

    def __sub__(self, other: Money) -> Money:
        return self + other.times(-1)

    def times(self, factor: int) -> Money:
        return Money(self.currency_code, self.nanos * factor)

    def rounded(self) -> Money:
        """Round half to even to the currency's minor unit."""
        step = Decimal(10) ** -DECIMALS.get(self.currency_code, 2)
        with localcontext(prec=60):
            return Money.of(self.currency_code, self.amount.quantize(step, ROUND_HALF_EVEN))


def total(currency_code: str, amounts: Iterable[Money]) -> Money:
    return sum(amounts, Money(currency_code, 0))


def allocate(amount: Money, weights: Sequence[int]) -> list[Money]:
    """Split a rounded amount in proportion to `weights`, by largest remainder.

    A weight of 0 gets nothing, so some weight must be positive unless the amount is 0.
    """
    if not amount.nanos:
        return [amount] * len(weights)
    step, whole = _minor_unit_nanos(amount), sum(weights)
    units = amount.nanos // step
    shares = [divmod(units * weight, whole) for weight in weights]
    left = units - sum(share for share, _ in shares)
    rounded_up = set(sorted(range(len(shares)), key=lambda at: -shares[at][1])[:left])
    return [
        Money(amount.currency_code, (share + (at in rounded_up)) * step)
        for at, (share, _) in enumerate(shares)
    ]


def share_of_units(line_total: Money, quantity: int, already: int, count: int) -> Money:
    """Return what `count` more units of a line cost, after `already` units were refunded.

    However a line is divided, its shares add up to `line_total`.
    """
    step = _minor_unit_nanos(line_total)
    units = line_total.nanos // step
    share = units * (already + count) // quantity - units * already // quantity
    return Money(line_total.currency_code, share * step)


def from_message(field: str, proto: common_pb2.Money) -> Money:
    """Parse a protobuf amount. Raises InvalidArgument for `field`."""
    if not _CURRENCY.fullmatch(proto.currency_code):
        message = f"invalid currency code {proto.currency_code[:4]!r}: use three capital letters"
        raise InvalidArgument(f"{field}.currency_code", message)
    if abs(proto.units) > UNITS_MAX:
        raise InvalidArgument(f"{field}.units", f"units {proto.units} exceed ±{UNITS_MAX:,}")
    if abs(proto.nanos) >= NANOS or proto.units * proto.nanos < 0:
        message = f"nanos {proto.nanos} must be within ±999,999,999 and have the sign of units"
        raise InvalidArgument(f"{field}.nanos", message)
    return Money(proto.currency_code, proto.units * NANOS + proto.nanos)


def as_message(money: Money) -> common_pb2.Money:
    """Convert to protobuf, with one sign for units and nanos. Raises LimitExceeded."""
    sign = -1 if money.nanos < 0 else 1
    units, nanos = divmod(abs(money.nanos), NANOS)
    if units > UNITS_MAX:
        raise LimitExceeded(f"{money.amount:,} {money.currency_code} exceeds {UNITS_MAX:,}")
    return common_pb2.Money(
        currency_code=money.currency_code, units=sign * units, nanos=sign * nanos
    )


def is_rounded(proto: common_pb2.Money) -> bool:
    """Return whether an amount is in whole minor units of its currency."""
    return not proto.nanos % _minor_unit_nanos(Money(proto.currency_code, 0))


def round_message(proto: common_pb2.Money) -> None:
    """Round an amount in place, as checkout does."""
    if not is_rounded(proto):
        proto.CopyFrom(as_message(from_message("price", proto).rounded()))


def format_money(proto: common_pb2.Money) -> str:
    """Format as `1,200.00 USD`. Raises InvalidArgument."""
    money = from_message("money", proto)
    return f"{money.amount:,.{DECIMALS.get(money.currency_code, 2)}f} {money.currency_code}"


def _minor_unit_nanos(money: Money) -> int:
    return NANOS // int(10 ** DECIMALS.get(money.currency_code, 2))
