"""Bounds of continuous backup."""

from bounds.bound import Bound

_CLIENT = "dynamo_client.backups.continuous"
_SIMULATED = "simulation/backups/test_point_in_time.py"
_SERVICE = "unit/dynamo/repair/test_archive_service.py"

ARCHIVE: tuple[Bound, ...] = (
    Bound(
        "log that a node keeps for an archiver",
        ("dynamo.limits:NodeLimits.archive_bytes_max",),
        "the oldest segment is deleted, also when the disk runs low; the archiver then takes a "
        "new backup",
        "dynamo_archive_kept_bytes",
        f"{_SIMULATED}::test_a_stalled_archive_is_reported_and_bounded_and_recovers",
    ),
    Bound(
        "recent log groups in memory",
        ("dynamo.storage.memory.recent_groups:RECENT_BYTES_MAX",),
        "older ones are read from disk",
        "",
        "unit/dynamo/storage/test_log_feed.py::test_the_feed_has_every_durable_group",
    ),
    Bound(
        "continuous backups of one node, and locations with trial restores",
        ("dynamo.repair.backup.archive:ARCHIVES_MAX",),
        "InvalidRequest",
        "",
        f"{_SERVICE}::test_archives_are_bounded_and_survive_a_restart",
    ),
    Bound(
        "transactional writes that wait for a restore point",
        ("dynamo.repair.backup.archive:DELAYED_MAX",),
        "they continue, and the node counts as missing from that point",
        "",
        f"{_SERVICE}::test_a_hold_that_ends_early_is_reported",
    ),
    Bound(
        "restore points that wait for the location",
        (f"{_CLIENT}.span_writer:POINTS_MAX",),
        "the oldest is dropped, which leaves a gap between two periods",
        "",
        f"{_SIMULATED}::test_points_wait_while_the_location_is_down",
    ),
    Bound(
        "log that a restore sorts in memory",
        (f"{_CLIENT}.spool:MEMORY_BYTES_MAX", f"{_CLIENT}.spool:RUNS_MAX"),
        "the rest is sorted in temporary files",
        "",
        "unit/dynamo_client/backups/test_spool.py::test_rows_are_sorted_across_files",
    ),
)

ARCHIVE_OTHER_LIMITS = {
    "dynamo.messages.archive:NAME_CHARS_MAX": "length of a location's name, and of a problem",
    "dynamo.repair.backup.archive:BOOTS_MAX": "starts in a node's status; the oldest is left out",
    "dynamo.repair.backup.offers:LEASES_MAX": "remembered leases; an older one needs a new backup",
    f"{_CLIENT}.periods:LAG_MS_MAX": "what counts as recent, or as in the future",
    f"{_CLIENT}.replay:MERGE_BYTES_MAX": "versions of one item in memory; they are merged",
    f"{_CLIENT}.span_writer:SEEN_BYTES_MAX": "duplicate detection; it starts again",
    f"{_CLIENT}.span_writer:STRETCHES_MAX": "size of a summary; a new backup is taken",
}
