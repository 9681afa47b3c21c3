"""A linearizability checker for the history of one item.

This is Wing and Gong's search (1993) with Lowe's memoization (2017): try each call that began
before any remaining call ended, backtrack on a wrong result, and skip visited (calls, state) pairs.
Linearizability is local (Herlihy and Wing, 1990), so items are checked separately.

A call with an unknown outcome may take effect at any time after it began, or never.
"""

from collections.abc import Callable, Hashable, Sequence
from math import inf
from typing import NamedTuple

STATES_MAX = 2_000_000
"""The search limit, about ten seconds of work."""


class Undecided(AssertionError):
    """The search reached its limit, which fails the test."""


class Call[RequestT, ResultT](NamedTuple):
    """One client call with its start and end times."""

    began: float
    ended: float
    """Infinite if the outcome is unknown."""
    request: RequestT
    result: ResultT | None
    """None if the outcome is unknown."""


def is_linearizable[RequestT, ResultT, State: Hashable](
    calls: Sequence[Call[RequestT, ResultT]],
    initial: State,
    step: Callable[[State, Call[RequestT, ResultT]], State | None],
    states_max: int = STATES_MAX,
    *,
    is_read: Callable[[RequestT], bool] = lambda _: False,
) -> bool:
    """Return whether some order of the calls explains every result. Raises Undecided.

    `step(state, call)` returns the next state, or None if the result is impossible. It treats a
    call without a result as applied. `is_read` marks requests that change no state. Placing one as
    soon as it fits rules out no order, and avoids trying every subset of the concurrent reads.
    """
    order = sorted(calls, key=lambda call: call.began)
    by_end = sorted(range(len(order)), key=lambda i: order[i].ended)
    completed = sum(1 << i for i, call in enumerate(order) if call.ended < inf)
    reads = {i for i, call in enumerate(order) if call.ended < inf and is_read(call.request)}
    stack: list[tuple[int, State]] = [(0, initial)]
    seen = {(0, initial)}
    while stack:
        done, state = stack.pop()
        if done & completed == completed:
            return True
        latest = next(order[i].ended for i in by_end if not done >> i & 1)
        # The call that ended first is pushed last, so it is tried first.
        candidates = [
            i for i, call in enumerate(order) if call.began <= latest and not done >> i & 1
        ]
        fitting = [i for i in candidates if i in reads and step(state, order[i]) is not None]
        for i in fitting[:1] or sorted(candidates, key=lambda i: order[i].ended, reverse=True):
            after = step(state, order[i])
            if after is None or (after == state and order[i].ended == inf):
                continue
            successor = (done | 1 << i, after)
            if successor not in seen:
                seen.add(successor)
                stack.append(successor)
        if len(seen) > states_max:
            raise Undecided(f"{len(calls)} calls need over {states_max:,} states; use fewer calls")
    return False
