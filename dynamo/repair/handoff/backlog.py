"""Tells anti-entropy that a backlog of hints is arriving, whose records a pass would copy too.

The owner judges by what arrives, so it waits for no holder that is down, cut off or too slow. Its
own passes resume first, because its peers' would fetch the old values that it has yet to replace.

Invariant: passes wait for at most WAIT_MS_MAX, after which they can start for at least QUIET_MS.
"""

from math import inf

BACKLOG_HINTS = 32
"""Each time that this many hints have arrived, passes wait for another QUIET_MS."""
QUIET_MS = 1200.0
"""Outlasts a holder's pause after a refusal. Raising it delays the end of each catch-up."""
WAIT_MS_MAX = 60_000.0
"""A steady stream of hints may never end. Raising it delays the repair of writes that have no hint;
lowering it makes passes compete with a long delivery."""


class HintBacklog:
    """The hints that reach this node as their owner. It outlives epochs."""

    def __init__(self) -> None:
        self.own_pass_ms = -inf
        """This node starts no regular pass before this time."""
        self.peer_pass_ms = -inf
        """It joins none before this time."""
        self._limit_ms = -inf
        self._last_ms = -inf
        self._count = 0

    def record_arrival(self, hints: int, now_ms: float) -> None:
        """Count hints that this node may have lacked."""
        if not hints:
            return
        if now_ms >= max(self._last_ms, self.peer_pass_ms) + QUIET_MS:
            self._limit_ms = now_ms + WAIT_MS_MAX
            self._count = 0
        self._last_ms = now_ms
        self._count += hints
        if self._count >= BACKLOG_HINTS:
            self._count = 0
            self.own_pass_ms = min(now_ms + QUIET_MS, self._limit_ms)
            self._hold_peers(self.own_pass_ms)

    def record_fetch(self, now_ms: float) -> None:
        """Keep the peers waiting while this node pulls many writes that no hint has brought."""
        if now_ms < self.peer_pass_ms:
            self._hold_peers(now_ms)

    def _hold_peers(self, from_ms: float) -> None:
        self.peer_pass_ms = max(self.peer_pass_ms, min(from_ms + QUIET_MS, self._limit_ms))
