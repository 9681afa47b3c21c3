"""Gives the steps of a transactional table's change their caller's remaining time.

Such a change is a series of table commands and catalog updates. The nodes' upkeep runs the same
steps without a caller, so each also has a default timeout.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from dynamo.errors import Overloaded, Unavailable

_COUNTDOWNS: ContextVar[list[Callable[[], float]] | None] = ContextVar("countdowns", default=None)
"""Has one element during a call. Emptying it releases the tasks that outlive the call."""


@contextmanager
def limit_table_change(left_ms: Callable[[], float]) -> Iterator[None]:
    """Let each step within the context take `left_ms()`.

    A step's failure gets an unknown outcome, because the nodes finish a change that has begun.
    """
    countdowns = [left_ms]
    token = _COUNTDOWNS.set(countdowns)
    try:
        yield
    except Unavailable as error:
        if error.failure.unknown or isinstance(error, Overloaded):
            raise
        raise error.failure._replace(unknown=True).error() from None
    finally:
        countdowns.clear()
        _COUNTDOWNS.reset(token)


def choose_step_ms(default_ms: float) -> float:
    """Return the timeout of a step: the caller's remaining time, or else `default_ms`."""
    countdowns = _COUNTDOWNS.get()
    return max(countdowns[0](), 1.0) if countdowns else default_ms
