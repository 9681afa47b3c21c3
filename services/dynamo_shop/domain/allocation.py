"""Split an amount into whole minor units whose sum is exactly that amount."""

from collections.abc import Sequence

from dynamo_shop.domain.money import DECIMALS, NANOS, Money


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


def _minor_unit_nanos(money: Money) -> int:
    return NANOS // int(10 ** DECIMALS.get(money.currency_code, 2))
