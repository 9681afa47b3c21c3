"""`memoize`, for the tables and mappings of every client. It needs only their public calls."""

import logging
from collections.abc import Awaitable, Callable, Coroutine
from functools import wraps
from inspect import iscoroutinefunction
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
from dynamo_client._requests.ttl import Duration, parse_ttl_ms

if TYPE_CHECKING:
    from dynamo_client._requests.call_keys import CallKeys

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Done_co = TypeVar("Done_co", covariant=True)

_MISSING = object()
_OUTAGES = Unavailable, StorageFailed


class Memoized(Protocol[P, T_co, Done_co]):
    """A memoized function."""

    __name__: str

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T_co:
        """Return the stored result, or call the function and store its result."""

    def invalidate(self, *args: P.args, **kwargs: P.kwargs) -> Done_co:
        """Delete the stored result for these arguments. Raises Unavailable in an outage."""

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...
    @overload
    def __get__(self, instance: object, owner: type | None = None, /) -> Callable[..., T_co]: ...


class _Results:
    """Where results are stored. The calls return awaitables in an asyncio client."""

    _is_mapping = False

    def _read_result(self: Any, key: str) -> Any:
        return self.get(key, _MISSING) if self._is_mapping else self.get(key)

    def _list_results(self, found: Any) -> list[Any]:
        if self._is_mapping:
            return [] if found is _MISSING else [found]
        return list(found.values)

    def _write_result(self: Any, key: str, result: object, ttl: Duration) -> Any:
        return (self.set if self._is_mapping else self.put)(key, result, ttl=ttl)

    def _delete_result(self: Any, key: str) -> Any:
        return self.delete(key)


class Memoizing(_Results):
    """Gives a table of the asyncio client its `memoize`."""

    def memoize(
        self, ttl: Duration, *, name: str | None = None, ignore_outages: bool = False
    ) -> Callable[
        [Callable[P, Awaitable[T]]], Memoized[P, Coroutine[Any, Any, T], Coroutine[Any, Any, None]]
    ]:
        """Return a decorator that stores an async function's results here, by its arguments.

        `await function.invalidate(arguments)` deletes one result. A failure to store one is logged.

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
                results: list[T] = []
                may_store = True
                try:
                    results = self._list_results(await self._read_result(key))
                except CannotDecode as error:
                    _log_failure("read", function, error)
                except _OUTAGES as error:
                    if not ignore_outages:
                        raise
                    _log_failure("read", function, error)
                    may_store = False  # that would wait for a second timeout
                if results:
                    return results[0]
                result = await function(*args, **kwargs)
                try:
                    if may_store:
                        await self._write_result(key, result, ttl)
                except DynamoError as error:
                    _log_failure("store", function, error)
                return result

            async def invalidate(*args: P.args, **kwargs: P.kwargs) -> None:
                await self._delete_result(keys.build_to_invalidate(args, kwargs))

            vars(call)["invalidate"] = invalidate
            return call

        return decorate


class BlockingMemoizing(_Results):
    """Gives a table of the blocking client its `memoize`."""

    def memoize(
        self, ttl: Duration, *, name: str | None = None, ignore_outages: bool = False
    ) -> Callable[[Callable[P, T]], Memoized[P, T, None]]:
        """Return a decorator that stores a function's results here, by its arguments.

        `function.invalidate(arguments)` deletes one result. A failure to store one is logged.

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
                results: list[T] = []
                may_store = True
                try:
                    results = self._list_results(self._read_result(key))
                except CannotDecode as error:
                    _log_failure("read", function, error)
                except _OUTAGES as error:
                    if not ignore_outages:
                        raise
                    _log_failure("read", function, error)
                    may_store = False  # that would wait for a second timeout
                if results:
                    return results[0]
                result = function(*args, **kwargs)
                try:
                    if may_store:
                        self._write_result(key, result, ttl)
                except DynamoError as error:
                    _log_failure("store", function, error)
                return result

            def invalidate(*args: P.args, **kwargs: P.kwargs) -> None:
                self._delete_result(keys.build_to_invalidate(args, kwargs))

            vars(call)["invalidate"] = invalidate
            return call

        return decorate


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
