"""Chooses the pauses between the slices of a checkpoint (design/storage.md#checkpoint-pacing).

Replicas take the same writes, so they checkpoint at the same time, and no quorum avoids them. A
checkpoint therefore runs as slowly as the memtable and the log allow, and more slowly still while
the governor's share is low. If it cannot pause that long, its pace is even: a checkpoint that
hurries at the end sets the tail latency.
"""

from dynamo.storage.port import EngineFigures

IDLE_PAUSE_SHARE = 1.0
"""The pause after a slice, as a multiple of the time it took, on a node without requests."""
PAUSE_SHARE, DEGRADED_PAUSE_SHARE = 7.0, 15.0
"""The same with requests, and its limit at a low share. Raising them: less of a
core goes to checkpoints, and compaction falls behind at a lower write rate."""
PAUSE_S_MAX = 0.2
"""Raising it: a burst of writes gets further ahead of a pausing checkpoint."""
FULL_SPEED_FILL = 0.7
"""The memtable fill from which a checkpoint no longer pauses; checkpoints start at 0.5."""
FULL_SPEED_LOG_BYTES = 64 << 20
"""The same for the growth of the log during the checkpoint."""
HALF_SPEED_S = 2.0
"""For work of unknown length: with this long left until either limit, a pause is no longer than its
slice. Raising it: checkpoints hurry earlier; lowering it: more of them end at full speed."""
PLANNED_SHARE = 0.8
"""The part of the time left over which a flush spreads its remaining slices. Raising it: longer
pauses, and more flushes end at full speed because writes have sped up."""


def measure_fill(figures: EngineFigures) -> float:
    """Return how full the memtables are, between 0 and 1."""
    return figures.memory_bytes / figures.memory_bytes_max if figures.memory_bytes_max else 0.0


def choose_pause_share(
    first: EngineFigures,
    now: EngineFigures,
    elapsed_s: float,
    background_share: float | None,
    worked_s: float = 0.0,
) -> float:
    """Return the pause after a slice, as a multiple of the time that the slice took.

    `first` is from the start of the checkpoint, `elapsed_s` ago; slices took `worked_s` of that.
    `background_share` is that of `dynamo.pacing.Governor`, or None while there are no requests.
    """
    if measure_fill(now) >= FULL_SPEED_FILL:
        return 0.0
    share = IDLE_PAUSE_SHARE
    if background_share is not None:
        share = min(PAUSE_SHARE / background_share, DEGRADED_PAUSE_SHARE)
    used = (now.log_bytes - first.log_bytes) / FULL_SPEED_LOG_BYTES
    if (filled := measure_fill(now) - measure_fill(first)) > 0:
        used = max(used, filled / (FULL_SPEED_FILL - measure_fill(first)))
    if used <= 0:
        return share
    left_s = elapsed_s * max(0.0, 1 - used) / used
    if worked_s and 0 < now.flushed_share < 1:
        work_left_s = worked_s * (1 - now.flushed_share) / now.flushed_share
        return min(share, max(0.0, PLANNED_SHARE * left_s / work_left_s - 1))
    return min(share, left_s / HALF_SPEED_S)
