"""`memoize`, for the tables and mappings of every client."""

import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial, update_wrapper, wraps
from inspect import iscoroutinefunction, markcoroutinefunction
from types import MethodType
from typing import TYPE_CHECKING, Any, ParamSpec, Protocol, Self, TypeVar, overload

from dynamo.errors import (
    CannotDecode,
    DynamoError,
    InvalidRequest,
    StorageFailed,
    TooManySiblings,
    Unavailable,
)
from dynamo_client._requests.arguments import as_flag
from dynamo_client._requests.memoized_results import invalidate_results, read_results, reserve_key
from dynamo_client._requests.ttl import Duration, parse_ttl_ms

if TYPE_CHECKING:
    from dynamo_client._requests.call_keys import CallKeys

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Done_co = TypeVar("Done_co", covariant=True)

type Step[T] = Callable[[Any], Awaitable[T]]
"""Requests to a `Table` or `StrongTable` of the asyncio client."""

_OUTAGES = Unavailable, StorageFailed


class Memoized(Protocol[P, T_co, Done_co]):
    """A memoized function."""

    __name__: str

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T_co:
        """Return the stored result, or call the function and store its result."""

    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> Done_co:
        """Discard the result for these arguments, in all processes, even if it is being computed.

        Raises Unavailable in an outage.
        """

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...
    @overload
    def __get__(
        self, instance: object, owner: type | None = None, /
    ) -> Memoized[..., T_co, Done_co]: ...


class Memoizing:
    """Gives a table of the asyncio client its `memoize`."""

    async def _use_table(self: Any, step: Step[T], *, may_create: bool) -> T | None:
        """Run a step on the open table. A mapping returns None if its table remains missing."""
        return await step(self)

    def memoize(
        self, ttl: Duration, *, name: str | None = None, ignore_outages: bool = False
    ) -> Callable[
        [Callable[P, Awaitable[T]]], Memoized[P, Coroutine[Any, Any, T], Coroutine[Any, Any, None]]
    ]:
        """Return a decorator that stores an async function's results here, by its arguments.

        `await function.invalidate(arguments)` discards a result. A failure to store one is logged.

        `ttl`: how long a result is reused: seconds, a duration such as `"15m"`, or a timedelta.
        `name`: identifies the function among all programs; by default its module, name and code.
        `ignore_outages`: True to call the function if the table cannot be read, instead of raising.
        """
        _check_options(ttl, ignore_outages)

        def decorate(function: Callable[P, Awaitable[T]]) -> Any:
            keys = _prepare_keys(function, name, is_async=True)

            @wraps(function)
            async def call(*args: P.args, **kwargs: P.kwargs) -> T:
                key = keys.build(args, kwargs)
                results: list[T] | None = []
                result_key = None
                try:
                    with _logging_failure("read", function, CannotDecode):
                        results = await self._use_table(
                            lambda table: read_results(table, key), may_create=False
                        )
                except _OUTAGES as error:
                    if not ignore_outages:
                        raise
                    _log_failure("read", function, error)  # a write would only time out as well
                else:
                    if results:
                        return results[0]
                    with _logging_failure("store", function, DynamoError):
                        result_key = await self._use_table(
                            lambda table: reserve_key(table, key, ttl, is_new=results is None),
                            may_create=True,
                        )
                result = await function(*args, **kwargs)
                if result_key is not None:
                    with _logging_failure("store", function, DynamoError):
                        await self._use_table(
                            lambda table: table.put(result_key, result, ttl=ttl), may_create=True
                        )
                return result

            async def invalidate(
                instances: tuple[object, ...], /, *args: Any, **kwargs: Any
            ) -> None:
                for key in keys.build_to_invalidate(instances, args, kwargs):
                    await self._use_table(partial(invalidate_results, key=key), may_create=False)

            return _attach(call, invalidate, is_method=keys.is_method)

        return decorate


class BlockingMemoizing:
    """Gives a table of the blocking client its `memoize`."""

    def _use_table(self: Any, step: Step[T], *, may_create: bool) -> T | None:
        connection, table = self._binding.resolve()
        result: T | None = connection.run(table._use_table(step, may_create=may_create))
        return result

    def memoize(
        self, ttl: Duration, *, name: str | None = None, ignore_outages: bool = False
    ) -> Callable[[Callable[P, T]], Memoized[P, T, None]]:
        """Return a decorator that stores a function's results here, by its arguments.

        `function.invalidate(arguments)` discards a result. A failure to store one is logged.

        `ttl`: how long a result is reused: seconds, a duration such as `"15m"`, or a timedelta.
        `name`: identifies the function among all programs; by default its module, name and code.
        `ignore_outages`: True to call the function if the table cannot be read, instead of raising.
        """
        _check_options(ttl, ignore_outages)

        def decorate(function: Callable[P, T]) -> Any:
            keys = _prepare_keys(function, name, is_async=False)

            @wraps(function)
            def call(*args: P.args, **kwargs: P.kwargs) -> T:
                key = keys.build(args, kwargs)
                results: list[T] | None = []
                result_key = None
                try:
                    with _logging_failure("read", function, CannotDecode):
                        results = self._use_table(
                            lambda table: read_results(table, key), may_create=False
                        )
                except _OUTAGES as error:
                    if not ignore_outages:
                        raise
                    _log_failure("read", function, error)  # a write would only time out as well
                else:
                    if results:
                        return results[0]
                    with _logging_failure("store", function, DynamoError):
                        result_key = self._use_table(
                            lambda table: reserve_key(table, key, ttl, is_new=results is None),
                            may_create=True,
                        )
                result = function(*args, **kwargs)
                if result_key is not None:
                    with _logging_failure("store", function, DynamoError):
                        self._use_table(
                            lambda table: table.put(result_key, result, ttl=ttl), may_create=True
                        )
                return result

            def invalidate(instances: tuple[object, ...], /, *args: Any, **kwargs: Any) -> None:
                for key in keys.build_to_invalidate(instances, args, kwargs):
                    self._use_table(partial(invalidate_results, key=key), may_create=False)

            return _attach(call, invalidate, is_method=keys.is_method)

        return decorate


def _attach(call: Callable[..., Any], invalidate: Callable[..., Any], *, is_method: bool) -> object:
    """Give a memoized function its `invalidate`, which first takes the bound instance, if any."""
    vars(call)["invalidate"] = partial(invalidate, ())
    return _Method(call, invalidate) if is_method else call


class _Method:
    """A memoized method. Unlike a function's attribute, its `invalidate` is bound as it is."""

    def __init__(
        self,
        call: Callable[..., Any],
        invalidate: Callable[..., Any],
        instances: tuple[object, ...] = (),
    ) -> None:
        update_wrapper(self, call)
        self._call = call
        self._invalidate = invalidate
        self.invalidate = partial(invalidate, instances)
        if iscoroutinefunction(call):
            markcoroutinefunction(self)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._call(*args, **kwargs)

    def __eq__(self, other: object) -> bool:
        """Each binding makes a new object, and bound methods compare their functions."""
        return isinstance(other, _Method) and self._call is other._call

    def __hash__(self) -> int:
        return hash(self._call)

    def __get__(self, instance: object, owner: type | None = None) -> Callable[..., Any]:
        if instance is None:
            return self._call
        return MethodType(_Method(self._call, self._invalidate, (instance,)), instance)


@contextmanager
def _logging_failure(
    step: str, function: Callable[..., Any], kind: type[DynamoError]
) -> Iterator[None]:
    try:
        yield
    except kind as error:
        _log_failure(step, function, error)


def _log_failure(step: str, function: Callable[..., Any], error: DynamoError) -> None:
    if not isinstance(error, TooManySiblings):  # many concurrent calls have stored their results
        name = getattr(function, "__qualname__", type(function).__name__)
        logging.getLogger("dynamo_client").warning(
            "Cannot %s a result of %s: %s", step, name, error
        )


def _check_options(ttl: object, ignore_outages: object) -> None:
    if ttl is None or callable(ttl):
        raise InvalidRequest('memoize needs a ttl, as in @table.memoize(ttl="5m")')
    parse_ttl_ms(ttl)
    as_flag("ignore_outages", ignore_outages)


def _prepare_keys(function: Callable[..., Any], name: str | None, *, is_async: bool) -> "CallKeys":
    from dynamo_client._requests.call_keys import CallKeys

    if not callable(function) or iscoroutinefunction(function) != is_async:
        wanted = "an async function" if is_async else "a plain function"
        other = "dynamo_client.sync" if is_async else "dynamo_client"
        raise InvalidRequest(
            f"this client's memoize takes {wanted}, not {function!r:.100}; "
            f"use {other} for the other kind"
        )
    return CallKeys(function, name)
