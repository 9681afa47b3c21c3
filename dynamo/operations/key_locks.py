"""Per-item locks that queue one client's strong updates, so that they do not conflict."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextvars import ContextVar

from dynamo.errors import Code, Failure
from dynamo.messages.ttl import NOT_REPORTED
from dynamo.operations.retries import MARGIN_MS

ItemId = tuple[int, bytes, bytes]
"""Table, key, sort key."""

_QUEUED_TOO_LONG = Failure(
    Code.DEADLINE_EXCEEDED, "timed out behind this client's other updates of the item"
)

HELD_LOCKS: ContextVar[tuple[KeyLock, ...]] = ContextVar("held_turns", default=())
"""The locks of the enclosing updates. An update nested in `fn` must not wait for them."""
RELEASES: ContextVar[list[Callable[[], None]] | None] = ContextVar("releases", default=None)
"""If set, it collects a function for each lock that is requested, which releases that lock. A
blocking caller needs them, because a signal handler can raise anywhere in this module."""


class KeyLock:
    """The lock of one item, and the state that its holders hand on."""

    __slots__ = ("fastest_write_ms", "last_write", "queue")

    def __init__(self) -> None:
        self.queue: OrderedDict[object, asyncio.Future[bool] | None] = OrderedDict()
        """The holder, and then each waiter with the future that wakes it."""
        self.last_write: tuple[bytes, int, int] | None = None
        """The payload, version and `expires_ms` that the previous holder wrote."""
        self.fastest_write_ms = 0.0

    def record_write(
        self, payload: bytes, version: int, took_ms: float, expires_ms: int = NOT_REPORTED
    ) -> None:
        """Pass a successful write on to the next update in the queue."""
        self.last_write = payload, version, expires_ms
        self.fastest_write_ms = min(self.fastest_write_ms or took_ms, took_ms)

    def require_time(self, left_ms: float) -> None:
        """Raise DeadlineExceeded rather than start a write that would probably time out: its
        outcome would be unknown, and the rest of the queue would be just as late."""
        if self.fastest_write_ms and left_ms < 2 * self.fastest_write_ms + MARGIN_MS:
            raise _QUEUED_TOO_LONG.error()


class KeyLocks:
    """The locks of all items with an update in progress."""

    def __init__(self) -> None:
        self._items: dict[ItemId, KeyLock] = {}

    def take(self, key: ItemId, left_ms: float) -> LockRequest:
        """Return a context manager that holds an item's lock. Entering raises DeadlineExceeded."""
        return LockRequest(self._items, key, left_ms)


class LockRequest:
    """One place in an item's queue. Waiting needs no asyncio task."""

    __slots__ = ("_held", "_items", "_key", "_left_ms")

    def __init__(self, items: dict[ItemId, KeyLock], key: ItemId, left_ms: float) -> None:
        self._items, self._key, self._left_ms, self._held = items, key, left_ms, HELD_LOCKS.get()

    async def __aenter__(self) -> KeyLock:
        if (releases := RELEASES.get()) is not None:
            releases.append(self._release)
        key_lock = self._items.setdefault(self._key, KeyLock())
        if key_lock in self._held:
            return KeyLock()
        key_lock.queue[self] = None
        if len(key_lock.queue) > 1:
            try:
                await self._wait(key_lock)
            except BaseException:
                self._release()
                raise
        HELD_LOCKS.set((*self._held, key_lock))
        return key_lock

    async def __aexit__(self, *_: object) -> None:
        HELD_LOCKS.set(self._held)
        self._release()

    async def _wait(self, key_lock: KeyLock) -> None:
        loop = asyncio.get_running_loop()
        key_lock.queue[self] = is_first = loop.create_future()
        timer = loop.call_later(self._left_ms / 1000, _wake, is_first, False)
        is_first.add_done_callback(lambda _: timer.cancel())
        if not await is_first:
            raise _QUEUED_TOO_LONG.error()

    def _release(self) -> None:
        """Leave the queue. Calling it again completes a call that was interrupted."""
        if (key_lock := self._items.get(self._key)) is None:
            return
        key_lock.queue.pop(self, None)
        if key_lock.queue:
            _wake(next(iter(key_lock.queue.values())), True)
        else:
            del self._items[self._key]


def _wake(waiter: asyncio.Future[bool] | None, is_first: bool) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(is_first)
