"""A token bucket that limits retries and hedged requests to a fraction of all requests."""

from typing import Final

PROBE_INTERVAL_MS: Final = 100.0
"""How often one request may test an overloaded cluster while the budget is empty."""
RECOVERY_TOKENS: Final = 4.0
"""The retries that each successful retry allows, so that a backlog drains exponentially."""


class TokenBucket:
    """`earn` adds `share` of a token, up to `burst`; `spend` takes a whole token.

    This keeps a client's retries and hedges from amplifying an overload.
    """

    __slots__ = ("_burst", "_next_probe_ms", "_overflow", "_share", "_tokens")

    def __init__(self, share: float, burst: float, overflow: TokenBucket | None = None) -> None:
        """`overflow` earns in place of this bucket while this one is full."""
        self._share, self._burst, self._tokens = share, burst, burst
        self._overflow = overflow
        self._next_probe_ms = 0.0

    def earn(self) -> None:
        """Credit one ordinary request."""
        if self._tokens < self._burst:
            self._tokens += self._share
        elif self._overflow is not None:
            self._overflow.earn()

    def spend(self, requests: int = 1) -> bool:
        """Take a token for each of these extra requests, if there are enough."""
        if self._tokens < requests:
            return False
        self._tokens -= requests
        return True

    def borrow(self, requests: int) -> None:
        """Charge extra requests that are sent regardless. The debt is at most one burst."""
        self._tokens = max(self._tokens - requests, -self._burst)

    def spend_or_probe(self, now_ms: float) -> bool:
        """Return whether a request that is waiting out an overload may be sent again now."""
        if self.spend():
            return True
        if now_ms < self._next_probe_ms:
            return False
        self._next_probe_ms = now_ms + PROBE_INTERVAL_MS
        return True

    def record_recovery(self) -> None:
        """Credit a request that succeeded after waiting out an overload."""
        self._tokens = min(self._tokens + RECOVERY_TOKENS, self._burst)
