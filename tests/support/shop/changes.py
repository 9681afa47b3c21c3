"""Change streams for the in-memory tables of store.py."""

import asyncio
from collections import deque
from collections.abc import Callable

from dynamo.errors import Code, Failure
from dynamo_client import CursorTooOld, Entry, Item

FullKey = tuple[bytes, bytes]


class ChangeLog:
    def __init__(self) -> None:
        self.keys: list[FullKey] = []
        self.oldest = 0
        """Cursors before this position are too old."""
        self.grown = asyncio.Event()

    def append(self, key: FullKey) -> None:
        self.keys.append(key)
        self.grown.set()
        self.grown = asyncio.Event()


class MemoryChanges:
    """Like the client's stream, it moves its cursor only when a whole poll has been taken."""

    left = 0

    def __init__(
        self,
        log: ChangeLog,
        read: Callable[[FullKey], Item],
        cursor: bytes | None,
        existing: list[FullKey],
    ) -> None:
        self._log, self._read, self._ready = log, read, deque(existing)
        self._taken = self._polled = int(cursor) if cursor else len(log.keys)

    @property
    def cursor(self) -> bytes:
        return b"%d" % (self._taken if self._ready else self._polled)

    async def begin(self) -> None:
        """The stream starts when it is created."""

    async def more(self) -> None:
        while not self._ready and self._log.oldest <= self._polled >= len(self._log.keys):
            await self._log.grown.wait()
        if self._polled < self._log.oldest:
            raise CursorTooOld(Failure(Code.CURSOR_TOO_OLD))
        if self._ready:
            return
        self._ready.extend(dict.fromkeys(self._log.keys[self._polled :]))
        self._taken, self._polled = self._polled, len(self._log.keys)

    async def take_keys(self) -> list[FullKey]:
        await self.more()
        keys, self._ready = list(self._ready), deque()
        return keys

    def __aiter__(self) -> MemoryChanges:
        return self

    async def __anext__(self) -> Entry:
        await self.more()
        key = self._ready.popleft()
        item = self._read(key)
        return Entry(*key, item.values, item.context)
