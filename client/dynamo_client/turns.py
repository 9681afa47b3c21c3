"""Updates of one item within one client: one after the other, not one against the other.

update ─▶ its turn ─▶ read, fn, write ─▶ the next begins with what was written
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar

from dynamo.errors import Code, Failure
from dynamo_client.clock import Item

HELD_TURNS: ContextVar[tuple["Turn", ...]] = ContextVar("held_turns", default=())
"""The locks of the enclosing updates. An update nested in `fn` must not wait for them."""


class Turn:
    """Whose turn it is at one item."""

    __slots__ = ("known", "lock", "users")

    def __init__(self) -> None:
        self.lock, self.users = asyncio.Lock(), 0
        self.known: tuple[bytes, int] | None = None
        """The payload and version that the last one has written."""


class Turns:
    """All items that are being updated."""

    def __init__(self) -> None:
        self._items: dict[Item, Turn] = {}

    @asynccontextmanager
    async def take(self, key: Item, left_ms: float) -> AsyncIterator[Turn]:
        """Wait for the turn at an item. Raises DeadlineExceeded."""
        turn = self._items.setdefault(key, Turn())
        held = HELD_TURNS.get()
        if turn in held:
            yield Turn()
            return
        turn.users += 1
        try:
            try:
                async with asyncio.timeout(left_ms / 1000):
                    await turn.lock.acquire()
            except TimeoutError:
                late = "other updates of this item by this client took all the time"
                raise Failure(Code.DEADLINE_EXCEEDED, late).error() from None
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
