"""Updates of one item within one client: one after the other, not one against the other.

update ─▶ its turn ─▶ read, fn, write ─▶ the next begins with what was written
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar

from dynamo.errors import Code, Failure
from dynamo_client._cluster.clock import Item
from dynamo_client._requests.coordinated import MARGIN_MS

_QUEUED_TOO_LONG = Failure(
    Code.DEADLINE_EXCEEDED, "other updates of this item by this client took all the time"
)

HELD_TURNS: ContextVar[tuple["KeyLock", ...]] = ContextVar("held_turns", default=())
"""The locks of the enclosing updates. An update nested in `fn` must not wait for them."""


class KeyLock:
    """Whose turn it is at one item."""

    __slots__ = ("fastest_write_ms", "known", "lock", "users")

    def __init__(self) -> None:
        self.lock, self.users = asyncio.Lock(), 0
        self.known: tuple[bytes, int] | None = None
        """The payload and version that the last one has written."""
        self.fastest_write_ms = 0.0

    def record_write(self, payload: bytes, version: int, took_ms: float) -> None:
        """Pass a successful write on to the next update in the queue."""
        self.known = payload, version
        self.fastest_write_ms = min(self.fastest_write_ms or took_ms, took_ms)

    def require_time(self, left_ms: float) -> None:
        """Raise DeadlineExceeded rather than start a write that would probably time out: its
        outcome would be unknown, and the rest of the queue would be just as late."""
        if self.fastest_write_ms and left_ms < 2 * self.fastest_write_ms + MARGIN_MS:
            raise _QUEUED_TOO_LONG.error()


class KeyLocks:
    """All items that are being updated."""

    def __init__(self) -> None:
        self._items: dict[Item, KeyLock] = {}

    @asynccontextmanager
    async def take(self, key: Item, left_ms: float) -> AsyncIterator[KeyLock]:
        """Wait for the turn at an item. Raises DeadlineExceeded."""
        turn = self._items.setdefault(key, KeyLock())
        held = HELD_TURNS.get()
        if turn in held:
            yield KeyLock()
            return
        turn.users += 1
        try:
            try:
                async with asyncio.timeout(left_ms / 1000):
                    await turn.lock.acquire()
            except TimeoutError:
                raise _QUEUED_TOO_LONG.error() from None
            HELD_TURNS.set((*held, turn))
            try:
                yield turn
            finally:
                HELD_TURNS.set(held)
                turn.lock.release()
        finally:
            turn.users -= 1
            if not turn.users:
                del self._items[key]
