"""Tells a context manager that its `with` statement has ended although its exit method did not run.

Python handles a signal on entry to a function, before any `try`, so Ctrl-C can skip `__exit__`. The
statement looks that method up before it calls `__enter__`, and holds it until it ends, in whatever
way. A weak reference to the method therefore shows whether the statement is still running. One to
the manager would not, because a variable or a traceback may keep that alive.

An exit stack can be interrupted before it has registered the method, or after it has taken it. It
still runs its other callbacks, so the manager registers a second one.

A lack of references proves nothing by itself: a program may enter a manager for its whole lifetime.
"""

import sys
import weakref
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from functools import lru_cache, partial, update_wrapper
from typing import Any, cast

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


def guard_exit[F: Callable[..., Any]](method: F) -> F:
    """Decorate `__exit__` or `__aexit__` for `watch_block`."""
    return cast(F, _GuardedExit(method))


def watch_block(manager: object) -> tuple[Callable[[], bool], ExitStack | AsyncExitStack | None]:
    """In `__enter__` or `__aenter__`, return a test for the block's end, and the calling stack.

    The test is `bool`, and so always false, if no `with` statement governs the manager.
    """
    method, caller = vars(manager).pop(_LOOKED_UP, None), sys._getframe(1).f_back
    if caller is None or caller.f_code not in _STACK_ENTRIES:
        return bool if method is None or method() is None else lambda: method() is None, None
    return bool, caller.f_locals["self"]


def watch_explicit_exit(manager: Any) -> Callable[[], bool]:
    """Return a function that tells whether the program has called `manager.__exit__` itself.

    That function keeps the manager alive. An empty cache counts the calls because it is written in
    C: no signal handler runs before it has counted.
    """
    method = partial(type(manager).__exit__, manager)
    counted = vars(manager).setdefault("__exit__", lru_cache(maxsize=0)(method))
    return lambda: bool(counted.cache_info().misses)
