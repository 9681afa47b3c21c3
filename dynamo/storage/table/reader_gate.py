"""Keeps other threads' reads away from a table that is being closed or is losing pages."""

from collections.abc import Iterator
from contextlib import contextmanager
from threading import RLock

ENTER_WAIT_S = 0.1
"""How long a reader waits for another. Only one is inside, so it needs one of LMDB's slots."""
SHUT_WAIT_S = 2.0
"""A reader that stays longer is running a signal handler, which may be waiting for the node."""


class ReaderGate:
    """A reader holds `lock`, and reads only if `shutters` is empty."""

    def __init__(self) -> None:
        self.lock = RLock()
        self.shutters: list[None] = []
        """An entry for each `shut` in progress. The lock is unfair, so readers could starve one."""

    @contextmanager
    def shut(self) -> Iterator[bool]:
        """Turn new readers away within the context; yield whether the current one has left."""
        self.shutters.append(None)
        is_empty = self.lock.acquire(timeout=SHUT_WAIT_S)
        try:
            yield is_empty
        finally:
            self.shutters.pop()
            if is_empty:
                self.lock.release()
