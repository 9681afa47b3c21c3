"""`memoize`, for the tables and mappings of every client. It needs only their public calls."""

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, ParamSpec, TypeVar

from dynamo.errors import InvalidRequest, TooManySiblings
from dynamo_client._requests.ttl import Duration, parse_ttl_ms

P = ParamSpec("P")
T = TypeVar("T")

_MISSING = object()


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


class Memoizing(_Results):
    """Gives a table of the asyncio client its `memoize`."""

    def memoize(
        self, ttl: Duration, *, name: str | None = None
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        """Return a decorator that stores an async function's results here, by its arguments.

        `ttl`: how long a result is reused: seconds, a duration such as `"15m"`, or a timedelta.
        `name`: identifies the function among all programs; by default its module and name.
        """
        _check_ttl(ttl)

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
            build_key = _prepare_keys(function, name, is_async=True)

            @wraps(function)
            async def call(*args: P.args, **kwargs: P.kwargs) -> T:
                key = build_key(args, kwargs)
                results: list[T] = self._list_results(await self._read_result(key))
                if results:
                    return results[0]
                result = await function(*args, **kwargs)
                with suppress(TooManySiblings):  # many concurrent calls have stored theirs
                    await self._write_result(key, result, ttl)
                return result

            return call

        return decorate


class BlockingMemoizing(_Results):
    """Gives a table of the blocking client its `memoize`."""

    def memoize(
        self, ttl: Duration, *, name: str | None = None
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Return a decorator that stores a function's results here, by its arguments.

        `ttl`: how long a result is reused: seconds, a duration such as `"15m"`, or a timedelta.
        `name`: identifies the function among all programs; by default its module and name.
        """
        _check_ttl(ttl)

        def decorate(function: Callable[P, T]) -> Callable[P, T]:
            build_key = _prepare_keys(function, name, is_async=False)

            @wraps(function)
            def call(*args: P.args, **kwargs: P.kwargs) -> T:
                key = build_key(args, kwargs)
                results: list[T] = self._list_results(self._read_result(key))
                if results:
                    return results[0]
                result = function(*args, **kwargs)
                with suppress(TooManySiblings):  # many concurrent calls have stored theirs
                    self._write_result(key, result, ttl)
                return result

            return call

        return decorate


def _check_ttl(ttl: object) -> None:
    if ttl is None or callable(ttl):
        raise InvalidRequest('memoize needs a ttl, as in @table.memoize(ttl="5m")')
    parse_ttl_ms(ttl)


def _prepare_keys(
    function: Callable[..., Any], name: str | None, *, is_async: bool
) -> Callable[[tuple[Any, ...], dict[str, Any]], str]:
    from dynamo_client._requests.call_keys import CallKeys

    if not callable(function) or iscoroutinefunction(function) != is_async:
        wanted = "an async function" if is_async else "a plain function"
        other = "dynamo_client.sync" if is_async else "dynamo_client"
        raise InvalidRequest(
            f"this client's memoize takes {wanted}, not {function!r:.100}; "
            f"use {other} for the other kind"
        )
    return CallKeys(function, name).build
