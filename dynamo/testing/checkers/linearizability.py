"""Is a history of calls on one item one that a single thread could have made?

    c1  ├── put 1 ──┤      ├─ get: 2 ─┤         put 1, put 2, get: 2      an order that explains it
    c2        ├──── put 2 ────┤

Wing and Gong's search (1993) with the memory of Lowe's (2017): take in turn each call that began
before any other one had to be over, go back where an answer does not fit, and never look twice at
the same calls done with the same value. Items are looked at one by one, for a history is
linearizable exactly when it is for each item (Herlihy and Wing, 1990).

A call of which nobody knows what became may have happened at any time since it began, or never.
"""

from collections.abc import Callable, Hashable, Sequence
from math import inf
from typing import Generic, NamedTuple, TypeVar

State = TypeVar("State", bound=Hashable)
Asked = TypeVar("Asked")
Told = TypeVar("Told")

LOOKS_MAX = 2_000_000
"""So many steps are tried, some ten seconds; a history that needs more counts as none."""


class Undecided(AssertionError):
    """The search gave up: that is no answer, and fails whoever asked."""


class Call(NamedTuple, Generic[Asked, Told]):
    """What one client did."""

    began: float
    ended: float
    """Infinite if nobody knows what became of it."""
    asked: Asked
    told: Told | None
    """None if nobody knows."""


def is_linearizable(
    calls: Sequence[Call[Asked, Told]],
    first: State,
    step: Callable[[State, Call[Asked, Told]], State | None],
    looks_max: int = LOOKS_MAX,
) -> bool:
    """Whether some order of the calls explains all answers. Raises Undecided.

    `step(state, call)` is the state after the call, None if its answer does not fit; of a call
    without an answer, the state after it if it happened.
    """
    order = sorted(calls, key=lambda call: call.began)
    by_end = sorted(range(len(order)), key=lambda at: order[at].ended)
    answered = sum(1 << at for at, call in enumerate(order) if call.ended < inf)
    waiting: list[tuple[int, State]] = [(0, first)]
    seen = {(0, first)}
    while waiting:
        done, state = waiting.pop()
        if done & answered == answered:
            return True
        latest = next(order[at].ended for at in by_end if not done >> at & 1)
        # Whoever had to be over first is tried first: what is pushed last.
        able = [at for at, call in enumerate(order) if call.began <= latest and not done >> at & 1]
        for at in sorted(able, key=lambda at: order[at].ended, reverse=True):
            after = step(state, order[at])
            if after is None or (after == state and order[at].ended == inf):
                continue
            found = (done | 1 << at, after)
            if found not in seen:
                seen.add(found)
                waiting.append(found)
        if len(seen) > looks_max:
            raise Undecided(f"{len(calls)} calls are too many to say in {looks_max:,} looks")
    return False
