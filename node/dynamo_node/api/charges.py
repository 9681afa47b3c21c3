"""Count an operation against the rate limits once, however many messages it sends to the node.

Invariant: only the first message that the guard admits takes tokens. If later ones did, the read
before a delete could take each token as it arrives, and no delete would ever complete.
"""

from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from dataclasses import dataclass
from functools import wraps
from typing import Any


@dataclass(slots=True)
class Charge:
    """Whether an operation has been counted. `Node.call` sets it."""

    is_paid: bool = False


CURRENT_CHARGE: ContextVar[Charge | None] = ContextVar("charge", default=None)
"""Shared by the messages of one operation. Without it, each message is an operation."""


def charged_once[**P, T](
    operation: Callable[P, Awaitable[T]],
) -> Callable[P, Coroutine[Any, Any, T]]:
    """Make all messages of a coroutine function count as one, or as part of its caller's."""

    @wraps(operation)
    async def run(*args: P.args, **kwargs: P.kwargs) -> T:
        outer = CURRENT_CHARGE.get()
        CURRENT_CHARGE.set(outer or Charge())
        try:
            return await operation(*args, **kwargs)
        finally:
            CURRENT_CHARGE.set(outer)

    return run


async def run_prepaid[T](work: Awaitable[T]) -> T:
    """Await further work on items that have been counted. Grants are still checked."""
    outer = CURRENT_CHARGE.get()
    CURRENT_CHARGE.set(Charge(is_paid=True))
    try:
        return await work
    finally:
        CURRENT_CHARGE.set(outer)
