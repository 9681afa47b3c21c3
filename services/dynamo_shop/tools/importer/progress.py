"""Progress lines of a long import."""

import time
from collections.abc import Callable, Iterable, Iterator

INTERVAL_S = 3.0


class Progress:
    """Shows at most one line per INTERVAL_S, and so none for a short import."""

    def __init__(self, show: Callable[[str], None] = lambda _: None) -> None:
        self._show, self._shown_s = show, time.monotonic()

    def report(self, what: str, count: int, total: int = 0) -> None:
        if (now_s := time.monotonic()) >= self._shown_s + INTERVAL_S:
            self._shown_s = now_s
            self._show(f"{count:,} of {total:,} {what}" if total else f"{count:,} {what}")

    def track[T](self, what: str, items: Iterable[T], total: int = 0) -> Iterator[T]:
        for count, item in enumerate(items, 1):
            yield item
            self.report(what, count, total)
