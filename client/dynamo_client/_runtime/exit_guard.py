"""Tells a context manager that its `with` statement has ended although its exit method did not run.

Python handles a signal on entry to a function, before any `try`, so Ctrl-C can skip `__exit__`. The
statement looks that method up before it calls `__enter__`, and holds it until it ends, in whatever
way. A weak reference to the method therefore shows whether the statement is still running. One to
the manager would not, because a variable or a traceback may keep that alive.
"""

import weakref
from collections.abc import Callable
from functools import partial, update_wrapper
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])

_LOOKED_UP = "_looked_up_exit"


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
