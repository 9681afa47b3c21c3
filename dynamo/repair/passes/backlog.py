"""Delays the passes within a region while this node receives many missed writes.

A pass would copy the records that hints are about to bring. The node judges by the hints that
arrive, so it waits for no holder that is down, cut off or too slow. Its peers' passes wait longer
than its own, because they would fetch the old values that it has yet to replace.

Invariant: passes wait for at most WAIT_MS_MAX, after which they can start for at least QUIET_MS.
"""

from math import inf

BACKLOG_MIN = 32
"""This many hints, or this many new records in one pass, are a backlog."""
QUIET_MS = 1200.0
"""A backlog is over when nothing has arrived for this time, which exceeds a hint holder's pause
after a refusal. Raising it delays the end of each catch-up."""
WAIT_MS_MAX = 60_000.0
"""A steady stream of hints may never end. Raising it delays the repair of writes that have no hint;
lowering it makes passes compete with a long delivery."""


class LocalBacklog:
    """The backlog of records or of registers. A new epoch keeps it, and so its time limit."""

    def __init__(self) -> None:
        self.own_pass_ms = -inf
        """This node starts no regular pass before this time."""
        self.peer_pass_ms = -inf
        """Until this time it declines its peers' passes over all trees, even requested ones."""
        self._limit_ms = -inf
        self._last_ms = -inf
        self._hints = 0

    def record_hints(self, count: int, now_ms: float) -> None:
        """Count arriving hints that this node may have lacked."""
        if not count:
            return
        self._note_arrival(now_ms)
        self._hints += count
        if self._hints >= BACKLOG_MIN:
            self._hints = 0
            self.own_pass_ms = min(now_ms + QUIET_MS, self._limit_ms)
            self._hold_peers(self.own_pass_ms)

    def record_fetch(self, now_ms: float) -> None:
        """Record a step of a pass that fetches a backlog. The next co-owner may have more."""
        self._note_arrival(now_ms)
        self._hold_peers(now_ms)

    def _note_arrival(self, now_ms: float) -> None:
        if now_ms >= max(self._last_ms, self.peer_pass_ms) + QUIET_MS:
            self._limit_ms = now_ms + WAIT_MS_MAX
            self._hints = 0
        self._last_ms = now_ms

    def _hold_peers(self, from_ms: float) -> None:
        self.peer_pass_ms = max(self.peer_pass_ms, min(from_ms + QUIET_MS, self._limit_ms))
