"""The background jobs that report a lag: how long their oldest unfinished work has been due.

A job reports it as `NAME_lag_ms` in its component's status, or as `NAME_lag_seconds` in
`UpkeepLag`. That alone brings it to `doctor`, the console, the metrics and the alerts. An entry in
`JOBS` adds its title, limit and remedy.

A background scan removes the rows of dropped indexes, and the index rows that crashed writers left
behind. While rows of a dropped index remain, an embedded store spends half a second removing them
each time it closes.

A later write of a transaction's primary normally removes its mark. In some cases, such as when the
transaction deleted the item, the process that ran the transaction removes the mark itself.

A mark is left over if that process fails to remove it. The background scan for dead index rows also
finds such marks, so leftover marks on a deleted item count towards the lag of the job
`index_garbage`.

The lag of compaction is the time for which garbage has been above 40 %.

The cleanup of a dropped table is throttled, and removes up to 1,600 rows a second. To keep pace
with the writers, it also removes two rows for each write that the node stores.

After a ring change, a node that no longer owns a partition has two jobs. It sends its remaining
records to the new owners, at up to 3,200 a second, and more slowly while client latency is
degraded. It also removes its copies of the strong items that have moved, at up to 800 a second.
"""

from typing import Literal, NamedTuple

_RAISE_SHARE = "Raise `background_share_min`, or lower the load."
_SEE_LOG = "If the node's log has `upkeep of ... failed`, fix that error; otherwise add nodes."


class Job(NamedTuple):
    """How to judge and explain one job's lag."""

    title: str
    limit_s: float = 60.0
    """A longer lag is reported."""
    needs: Literal["all owners", "a quorum", "no peer"] = "a quorum"
    remedy: str = "Lower the write rate, or add nodes or workers."
    """What to do if no fault explains the lag."""


JOBS: dict[str, Job] = {
    "expiry": Job("Expiry"),
    "tombstone": Job("Tombstone GC", needs="all owners"),
    "register": Job("Expiry of strong items"),
    "register_gc": Job("GC of deleted strong items", needs="all owners"),
    "transactional_expiry": Job("Expiry of transactional items", remedy=_SEE_LOG),
    "change_log": Job("Change log publishing", remedy=_SEE_LOG),
    "index_garbage": Job("Removal of dead index rows and commit marks", 3600, remedy=_SEE_LOG),
    "backfill": Job("Backfill", 3600, remedy=_SEE_LOG),
    "hint": Job("Hinted handoff", 3600, "all owners", _RAISE_SHARE),
    "former_owner": Job("Former-owner handoff", 6 * 3600, "all owners", _RAISE_SHARE),
    "former_register": Job(
        "Cleanup of moved strong items",
        6 * 3600,
        "no peer",
        "It ends by itself, at up to 800 items a second. Keep enough space free until then.",
    ),
    "dropped_table": Job("Cleanup of dropped tables", 6 * 3600, "no peer", _RAISE_SHARE),
    "compaction": Job(
        "Compaction",
        3600,
        "no peer",
        "Use faster disks or add nodes.",
    ),
}
EXPIRY_JOBS = ("expiry", "register", "transactional_expiry")


def find_job(name: str) -> Job:
    """Return a job's entry, or a default one: the node may run a later release."""
    return JOBS.get(name) or Job(name.replace("_", " ").capitalize())
