"""Callers' functions that may be async.

An awaitable is true and is no value, so it must never be taken for a function's result. The asyncio
client awaits it, and the blocking client refuses it.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from inspect import isawaitable, iscoroutine, iscoroutinefunction
from traceback import walk_tb
from typing import Any, cast

from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.transactions.errors import TransactionCancelled, TransactionConflict


async def call_and_await(fn: Callable[[Any], Any], argument: Any) -> Any:
    """Return the result of a function that may be async."""
    result = fn(argument)
    return await result if isawaitable(result) else result


def require_blocking[F: Callable[..., Any] | None](name: str, fn: F) -> F:
    """Return `fn` for the blocking client. It raises InvalidRequest if it turns out to be async."""
    if fn is None or (name == "progress" and not fn):  # backups also take False for "no reports"
        return fn
    if not callable(fn):
        raise InvalidRequest(f"{name} must be a function, not {fn!r:.100}")
    if iscoroutinefunction(fn):
        raise _build_refusal(name)
    return cast(F, partial(_call_blocking, name, fn))


def _call_blocking(name: str, fn: Callable[[Any], Any], argument: Any) -> Any:
    result = fn(argument)
    if isawaitable(result):
        _discard(result)
        raise _build_refusal(name)
    return result


def is_from_callback(error: BaseException) -> bool:
    """Return whether a function from `require_blocking` raised the error, as it is allowed to."""
    return any(frame.f_code is _call_blocking.__code__ for frame, _ in walk_tb(error.__traceback__))


def _unchanged(value: Any) -> Any:
    return value


class Deferred:
    """Lets the transaction engine, which cannot await, call a function that may be async.

    An async function refuses an argument that it has not seen. `run_deferred` then awaits it and
    repeats the request, in which the result applies only if the argument is still the same.
    """

    __slots__ = ("_answer", "_fn", "_is_async", "_load", "_store")

    def __init__(
        self,
        fn: Callable[[Any], Any],
        *,
        load: Callable[[Any], Any] = _unchanged,
        store: Callable[[Any], Any] = _unchanged,
    ) -> None:
        """`load` converts the function's argument, and `store` its result."""
        self._fn, self._is_async, self._load, self._store = fn, False, load, store
        self._answer: tuple[str, Any, Exception | None] | None = None
        """The argument's repr, which unlike `==` tells 1 from True; the result; the error."""

    def __call__(self, argument: Any) -> Any:
        if not self._is_async:
            result = self._fn(self._load(argument))
            if not isawaitable(result):
                return self._store(result)
            _discard(result)
            self._is_async = True
            raise _ResultNeeded(self, None)  # the call may have modified its argument
        if self._answer is None or self._answer[0] != repr(argument):
            raise _ResultNeeded(self, (argument,))
        _, result, error = self._answer
        if error is not None:
            raise error
        return result

    async def compute(self, argument: Any) -> None:
        shown = repr(argument)
        try:
            result = await call_and_await(self._fn, self._load(argument))
            self._answer = shown, self._store(result), None
        except Exception as error:
            reraise_interrupt(error)
            self._answer = shown, None, error


class _ResultNeeded(Exception):
    def __init__(self, function: Deferred, arguments: tuple[Any] | None) -> None:
        super().__init__("its async function has not been awaited for this value")
        self.function, self.arguments = function, arguments


async def run_deferred[T](request: Callable[[], Awaitable[T]], is_late: Callable[[], bool]) -> T:
    """Repeat a request until its `Deferred` functions have results for the current values.

    Raises TransactionConflict if the values are still changing once `is_late()`.
    """
    while True:
        try:
            return await request()
        except _ResultNeeded as error:
            needed = [error]
        except TransactionCancelled as cancelled:
            needed = [each for each in cancelled.reasons if isinstance(each, _ResultNeeded)]
            if not needed:
                raise
        if is_late():
            raise TransactionConflict()
        for each in needed:
            if each.arguments is not None:
                await each.function.compute(*each.arguments)


def _discard(awaitable: object) -> None:
    if iscoroutine(awaitable):
        awaitable.close()


def _build_refusal(name: str) -> InvalidRequest:
    return InvalidRequest(
        f"{name} is async, which the blocking client cannot await; "
        "pass a plain function, or use dynamo_client.connect"
    )
