"""Moves work on very large values off a server's event loop (design/transactions.md#large-items).

The size of a value shows only in the middle of the work. `compute` therefore starts a function on
the loop, abandons it once it has charged too many bytes, and runs it again in a thread. It must
be safe to repeat, and to run beside the loop. A thread helps only with Python code, because
compiled code keeps the interpreter lock until it returns.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from functools import partial

LOOP_BYTES_MAX = 256 << 10
"""The encoded values that one call may handle on the loop: about 15 ms for the densest."""

_WORKER = ThreadPoolExecutor(1, "large-values")
"""One thread, because the loop waits for each at every turn. It has a job per open request."""
_is_enabled = ContextVar("offload_is_enabled", default=False)


class _Budget(threading.local):
    bytes_left: int | None = None
    """None outside `compute`."""


_budget = _Budget()


class _TooLargeForLoop(BaseException):
    """Passes through the handlers of the function that it abandons."""


def enable() -> None:
    """Let `compute` use a thread, in this task and in those that it starts."""
    _is_enabled.set(True)


def is_enabled() -> bool:
    """Return whether the caller works for a server, on its loop or in the thread."""
    return _is_enabled.get()


def charge(size: int) -> None:
    """Announce work on this many bytes. Within `compute`, it may not return."""
    if (left := _budget.bytes_left) is not None:
        if size > left:
            raise _TooLargeForLoop
        _budget.bytes_left = left - size


async def compute[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call a function, in a thread if that is enabled and its values turn out to be large."""
    if not _is_enabled.get():
        return function(*arguments)
    outer, _budget.bytes_left = _budget.bytes_left, LOOP_BYTES_MAX
    try:
        return function(*arguments)
    except _TooLargeForLoop:
        pass
    finally:
        _budget.bytes_left = outer
    return await run_aside(function, *arguments)


async def run_aside[*Arguments, T](
    function: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    """Call a function in the thread, while the event loop serves other requests."""
    call = partial(copy_context().run, function, *arguments)
    return await asyncio.get_running_loop().run_in_executor(_WORKER, call)
