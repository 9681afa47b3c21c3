"""The backoff after an overload, shared by the Python client and the gRPC API.

See design/requests.md#overload.
"""

from typing import Final

from dynamo.errors import Unavailable
from dynamo.ports import DISK_FULL
from dynamo.reasons import Reason

BACKOFF_MS_MIN: Final = 20.0
BACKOFF_MS_MAX: Final = 400.0
"""Raising it: fewer wake-ups during an overload; lowering it: writes resume sooner afterwards."""

_GOLDEN_RATIO: Final = 0.618034
"""Its multiples modulo 1 are evenly spread, which gives jitter without a random source."""


def is_disk_full(error: BaseException) -> bool:
    """Return whether a request failed only because of full disks."""
    if not isinstance(error, Unavailable):
        return False
    causes = {cause for _, cause in error.failure.causes}
    return error.failure.reason is Reason.DISK_FULL or causes == {DISK_FULL}


class OverloadBackoff:
    """Exponential backoff with jitter for one request."""

    __slots__ = ("_jitter", "_step_ms")

    def __init__(self, seed: int) -> None:
        """`seed` must differ between concurrent requests, so that their retries are spread out."""
        self._jitter = 1 - (seed * _GOLDEN_RATIO % 1) / 2
        self._step_ms = BACKOFF_MS_MIN

    def next_pause_ms(self, retry_after_ms: int, left_ms: float) -> float | None:
        """Return the pause before the next attempt, or None if none fits before the deadline."""
        shortest_ms = max(float(retry_after_ms), BACKOFF_MS_MIN)
        if shortest_ms >= left_ms:
            return None
        self._step_ms = min(2 * max(self._step_ms, shortest_ms), BACKOFF_MS_MAX)
        return max(shortest_ms, min(self._step_ms * self._jitter, left_ms / 2))
