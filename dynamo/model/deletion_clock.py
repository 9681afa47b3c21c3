"""The time up to which background jobs delete expired values.

The cluster time follows a step at once if it happened while the nodes were stopped, or if nodes
that count as separate hosts share the stepped clock. That hides values, which is reversible.

Invariant: the deletion clock follows such a step only after it has lasted. Its offsets are from the
machine's uptime, including sleep, so they stay valid across restarts until the machine reboots.
The downtime then counts as a step at the boot, because a wrong hardware clock looks the same.
Every node has this clock, since containers of one machine cannot be told from separate hosts.

See design/records.md#cluster-time.
"""

from typing import Final, NamedTuple

JUMP_MS_MIN: Final = 10_000
"""A smaller jump is followed at once. Raising it lets a wrong clock delete values that much
earlier; lowering it delays deletion after routine corrections."""
SAVE_INTERVAL_MS: Final = 600_000
"""How often the time is saved for the next boot. A downtime seems longer by up to this much."""
LONG_DOWNTIME_MS: Final = 1_800_000
"""A shorter downtime delays deletion without a warning. It is below a wrong time zone's hour."""
_NOISE_MS: Final = 1000


class DeletionClock(NamedTuple):
    offset_ms: int
    pending_ms: int = 0
    """A jump that is added to the offset at the uptime `until_ms`, unless it is undone."""
    until_ms: int = 0

    @staticmethod
    def start(offset_ms: int, uptime_ms: int, saved_ms: int, delay_ms: int) -> DeletionClock:
        """Return the first clock of a boot. `saved_ms` is the time in the previous boot, or 0."""
        downtime_ms = offset_ms - saved_ms
        if saved_ms and downtime_ms >= JUMP_MS_MIN and uptime_ms < delay_ms:
            return DeletionClock(saved_ms, downtime_ms, delay_ms)
        return DeletionClock(offset_ms)

    def follow(self, offset_ms: int, uptime_ms: int, delay_ms: int) -> DeletionClock:
        """Return the clock after observing an offset of the cluster time."""
        jump_ms = offset_ms - self.offset_ms
        if jump_ms < JUMP_MS_MIN:
            is_unchanged = abs(jump_ms) < _NOISE_MS and not self.pending_ms
            return self if is_unchanged else DeletionClock(offset_ms)
        if not self.pending_ms:
            return DeletionClock(self.offset_ms, jump_ms, uptime_ms + delay_ms)
        if uptime_ms < self.until_ms:
            return self._replace(pending_ms=jump_ms) if self.is_undone_by(offset_ms) else self
        advanced = DeletionClock(self.offset_ms + self.pending_ms)
        return advanced.follow(offset_ms, uptime_ms, delay_ms)

    def limit_ms(self, wall_ms: int, uptime_ms: int) -> int:
        """Return a cluster time without the jumps that this clock has yet to follow."""
        return min(wall_ms, uptime_ms + self.offset_ms + (0 if self.pending_ms else JUMP_MS_MIN))

    def is_undone_by(self, offset_ms: float) -> bool:
        """Return whether a system clock with this offset has undone all or part of the jump."""
        limit_ms = max(self.pending_ms - JUMP_MS_MIN, JUMP_MS_MIN)
        return bool(self.pending_ms) and -JUMP_MS_MIN < offset_ms - self.offset_ms < limit_ms
