"""How a cluster on one host delays each step of its clock (design/records.md#cluster-time).

    system clock   ──────┘ step
    cluster time   ──────────────────────┘ the same step, unless it was undone meanwhile
                         ╰──── hold ─────╯

Invariant: the cluster time of every later moment is known until the clock is stepped again, so a
TTL can end on time during the hold or after it. A hold is expressed in readings of the system
clock, which all processes of the host share. It can therefore be saved and sent as it is.

The step is added to each new TTL that ends after the hold, which would otherwise expire early. It
is not added to a TTL that ends within the hold, or a short lease would last until the hold ends.
"""

from typing import Final, NamedTuple, TypeAlias

PERIODS_MAX: Final = 8
"""Steps that are delayed separately. A further one prolongs the last period."""


class HoldPeriod(NamedTuple):
    """Until the system clock reads `until_ms`, the cluster time is `behind_ms` behind it."""

    until_ms: int
    behind_ms: int


Hold: TypeAlias = tuple[HoldPeriod, ...]
"""Consecutive periods. After the last, the cluster time is the system clock."""


def add_step(hold: Hold, step_ms: int, until_ms: int, tolerance_ms: int) -> Hold:
    """Return the hold after a step that is ignored until the stepped clock reads `until_ms`."""
    shifted = [HoldPeriod(each.until_ms + step_ms, each.behind_ms + step_ms) for each in hold]
    periods: list[HoldPeriod] = []
    for end_ms, behind_ms in (*shifted, HoldPeriod(until_ms, step_ms)):
        if periods:  # The time only approaches the clock, so a withdrawn step is never applied.
            behind_ms = sorted((0, behind_ms, periods[-1].behind_ms))[1]
        if abs(behind_ms) <= tolerance_ms:
            break
        if len(periods) == PERIODS_MAX:
            behind_ms = periods.pop().behind_ms
        periods.append(HoldPeriod(end_ms, behind_ms))
    return tuple(periods)


def drop_elapsed(hold: Hold, clock_ms: float) -> Hold:
    """Return the periods that have not ended when the system clock reads `clock_ms`."""
    return tuple(each for each in hold if each.until_ms > clock_ms)


def find_behind_ms(hold: Hold, clock_ms: float) -> int:
    """Return how far the cluster time is behind when the system clock reads `clock_ms`."""
    return next((each.behind_ms for each in hold if each.until_ms > clock_ms), 0)


def choose_hold(one: Hold, other: Hold, tolerance_ms: int) -> Hold:
    """Return the hold that two nodes of a host both use: the earlier time, then the earlier end."""
    if not (one and other):
        return one or other
    if abs(one[0].behind_ms - other[0].behind_ms) > tolerance_ms:
        return one if one[0].behind_ms > other[0].behind_ms else other
    return min(one, other)
