"""The check for unfinished restores."""

from collections.abc import Iterator
from datetime import UTC, datetime

from dynamo.health.findings import ClusterReport, Finding
from dynamo.health.losses import list_user_tables
from dynamo.health.reports import OpenRestore


def check_restores(cluster: ClusterReport) -> Iterator[Finding]:
    """Find the restores that keep clients out. Only the operator knows if they are running."""
    epoch = cluster.newest_status().ring_epoch
    current = [status for _, status in cluster.statuses() if status.ring_epoch == epoch]
    for restore in dict.fromkeys(restore for status in current for restore in status.restores):
        closed = [
            table.name
            for table in list_user_tables(cluster)
            if not restore.tables or {table.name, table.items.name}.intersection(restore.tables)
        ]
        yield describe_restore(restore)._replace(tables=closed)


def describe_restore(restore: OpenRestore) -> Finding:
    """Say what a restore closes, and how it can end."""
    began = datetime.fromtimestamp(restore.began_ms / 1000, UTC)
    since = f" (begun {began:%Y-%m-%d %H:%M} UTC)" if restore.began_ms else ""
    subject = f"Table {restore.tables[0]}" if restore.tables else "The cluster"
    option = f" --table {restore.tables[0]}" if restore.tables else ""
    return Finding(
        "critical",
        f"{subject} is being restored{since} and refuses reads and writes",
        "If no `dynamo restore` is running, repeat that command to resume it, "
        f"or give it up with `dynamo restore --abort{option}`.",
    )
