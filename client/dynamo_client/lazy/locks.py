"""The lock of a table or mapping that is opened by its first request."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncContextDecorator, asynccontextmanager
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo_client.locks import Lock


class LazyLock(AsyncContextDecorator):
    """Has the methods, arguments and errors of `Lock`."""

    def __init__(self, build: Callable[[], Awaitable[Lock]]) -> None:
        self._build = build
        self._lock: Lock | None = None
        self._block: AbstractAsyncContextManager[Lock] | None = None

    @property
    def token(self) -> int:
        """The fencing token."""
        return self._require_lock().token

    @property
    def is_held(self) -> bool:
        """Whether the lease is still valid."""
        return self._lock is not None and self._lock.is_held

    def check(self) -> None:
        """Raise LeaseLost unless the lock is held."""
        self._require_lock().check()

    async def acquire(self, blocking: bool = True, *, wait_ms: float | None = None) -> bool:
        """Wait for the lock and hold it until `release`, like `Lock.acquire`."""
        return await (await self._resolve()).acquire(blocking, wait_ms=wait_ms)

    async def release(self) -> None:
        """Free a lock that `acquire` took."""
        await self._require_lock().release()

    async def locked(self) -> bool:
        """Return whether anyone holds the lock."""
        return await (await self._build()).locked()

    async def __aenter__(self) -> Lock:
        block = self._hold()
        lock = await block.__aenter__()
        self._block = block
        return lock

    async def __aexit__(self, *details: Any) -> None:
        assert self._block is not None, "the lock was entered"
        await self._block.__aexit__(*details)

    @asynccontextmanager
    async def _hold(self) -> AsyncIterator[Lock]:
        async with await self._resolve() as lock:  # a real statement, for `exit_guard`
            yield lock

    async def _resolve(self) -> Lock:
        """Build a lock for each acquisition, because the connection may have changed."""
        built = await self._build()
        if self._lock is None:
            self._lock = built
        elif not self._lock._is_in_use():
            built._refused = self._lock._refused
            self._lock = built
        return self._lock

    def _require_lock(self) -> Lock:
        if self._lock is None:
            raise InvalidRequest("the lock was not acquired; use `async with`, or call acquire")
        return self._lock

    def _recreate_cm(self) -> LazyLock:
        """As a decorator, take a new lock for each call."""
        return LazyLock(self._build)
