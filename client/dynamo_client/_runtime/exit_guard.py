"""Tells a context manager that its `with` statement has ended although its exit method did not run.

Python handles a signal on entry to a function, before any `try`, so Ctrl-C can skip `__exit__`. The
statement looks that method up before it calls `__enter__`, and holds it until it ends, in whatever
way. A weak reference to the method therefore shows whether the statement is still running. One to
the manager would not, because a variable or a traceback may keep that alive.

An exit stack can be interrupted before it has registered the method, or after it has taken it. It
still runs its other callbacks, so the manager registers a second one.
"""

import sys
import weakref
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial, update_wrapper
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

_LOOKED_UP = "_looked_up_exit"
_STACK_ENTRIES = ExitStack.enter_context.__code__, AsyncExitStack.enter_async_context.__code__


class _GuardedExit:
    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method
        update_wrapper(self, method)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._method(*args, **kwargs)

    def __get__(self, manager: object, owner: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        bound = partial(self._method, manager)
        vars(manager)[_LOOKED_UP] = weakref.ref(bound)
        return bound


def guard_exit(method: F) -> F:
    """Decorate `__exit__` or `__aexit__` for `watch_statement`."""
    return cast(F, _GuardedExit(method))


def watch_statement(manager: object) -> Callable[[], bool]:
    """On entry, return a function that tells whether the `with` statement has ended.

    It is always false if the manager was entered by an explicit call.
    """
    reference = vars(manager).pop(_LOOKED_UP, None)
    if reference is None or reference() is None:
        return bool
    return lambda: reference() is None


def find_exit_stack() -> ExitStack | AsyncExitStack | None:
    """In `__enter__` or `__aenter__`, return the exit stack that has called it, if any."""
    caller = sys._getframe(1).f_back
    if caller is None or caller.f_code not in _STACK_ENTRIES:
        return None
    return cast(ExitStack | AsyncExitStack, caller.f_locals["self"])


def watch_collection(manager: object) -> Callable[[], bool]:
    """Return a function that tells whether the manager is gone, so that nothing can exit it."""
    reference = weakref.ref(manager)
    return lambda: reference() is None
