"""Progress and concurrency shared by export, import, snapshot and restore."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

AT_ONCE = 64
"""Rows that are written at the same time. Raising it: faster from afar; lowering it: less memory,
and less taken from others."""
PATIENCE_MS = 30_000.0
"""How long one page or one row may take: a node that starts again meanwhile is no failure."""
SAY_S = 5.0
"""Between two words of how far it is."""


class Progress:
    """Counts, and says so now and then."""

    def __init__(self, say: Callable[[str], None], what: str) -> None:
        self.count = 0
        self._say, self._what = say, what
        self._loop = asyncio.get_running_loop()
        self._said_s = self._loop.time()

    def add(self, more: int = 1) -> None:
        """So many are done."""
        self.count += more
        if self._loop.time() - self._said_s >= SAY_S:
            self._said_s = self._loop.time()
            self._say(f"{self.count:,} {self._what}")


async def together(works: Iterable[Coroutine[Any, Any, object]]) -> None:
    """Do all at the same time. If one fails the others are given up, and its error is raised."""
    try:
        async with asyncio.TaskGroup() as group:
            for work in works:
                group.create_task(work)
    except ExceptionGroup as failed:
        raise failed.exceptions[0] from None
