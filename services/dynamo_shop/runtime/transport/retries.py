"""Which calls to another process are retried, and how many (design/shop.md#retries-and-balancing).

Invariant: in T seconds, N first attempts cause at most BURST + N * SHARE + T * FLOOR_PER_S retries
to a peer that keeps failing.
"""

import random
import re
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

SHARE, BURST, FLOOR_PER_S = 0.1, 10.0, 1.0
"""The floor lets sagas find out that a peer has recovered when there are no first attempts."""
READ_RETRIES = 3
DELAY_MS, DELAY_MS_MAX = 100, 800
"""The longest first pause, which doubles up to the maximum."""

IS_REPEAT = ContextVar("is_repeat", default=False)

_READ = re.compile(
    r"(Batch)?Get(?!Key$)\w*|(List|Search|Watch)\w*"
    r"|Convert|CreateQuote|Describe|PriceBasket|ReadMedia|Recommend|Suggest|Track"
)


def is_read(method: str) -> bool:
    """Return whether RPCs of this name change nothing. A test checks it against the servicers."""
    return _READ.fullmatch(method) is not None


def is_optional(method: str) -> bool:
    """Return whether RPCs of this name only save a later call some time.

    See design/shop.md#the-critical-path-of-a-purchase.
    """
    return method.startswith("Prepare")


def draw_pauses_ms() -> Iterator[float]:
    """Yield an exponential backoff with jitter."""
    delay_ms = DELAY_MS
    while True:
        yield delay_ms * random.uniform(0.5, 1)
        delay_ms = min(2 * delay_ms, DELAY_MS_MAX)


@contextmanager
def repeating() -> Iterator[None]:
    """Mark calls as the retries of a caller that will try again later, such as a saga.

    While a peer is failing, those beyond its budget fail as UNAVAILABLE without being sent.
    """
    token = IS_REPEAT.set(True)
    try:
        yield
    finally:
        IS_REPEAT.reset(token)


class RetryBudget:
    """A token bucket that first attempts fill and retries drain."""

    def __init__(self) -> None:
        self._tokens, self._filled_at_s = BURST, 0.0

    def record_first_attempt(self) -> None:
        self._tokens = min(self._tokens + SHARE, BURST)

    def allow_retry(self, now_s: float) -> bool:
        """Take a token if there is one."""
        self._tokens = min(self._tokens + (now_s - self._filled_at_s) * FLOOR_PER_S, BURST)
        self._filled_at_s = now_s
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True
