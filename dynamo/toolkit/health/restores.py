"""The checks for unfinished restores, and for what a recent one may have left."""

from collections.abc import Iterator
from datetime import UTC, datetime

from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.losses import list_user_tables
from dynamo.toolkit.health.reports import OpenRestore

TORN_NOTICE_MS = 86_400_000
"""How long a torn rewind is reported."""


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
    yield from _check_torn_transactions(cluster)


def _check_torn_transactions(cluster: ClusterReport) -> Iterator[Finding]:
    """No node can tell whether a transaction was torn, so name the tables that may have one."""
    status = cluster.newest_status()
    losses_ms = dict(status.table_losses_ms)
    now_ms = max((host.wall_ms for _, host in cluster.hosts()), default=0)
    torn: dict[int, list[str]] = {}
    for table in list_user_tables(cluster):
        torn_ms = losses_ms.get(table.items.id, status.torn_ms)
        if table.dependencies and torn_ms and now_ms < torn_ms + TORN_NOTICE_MS:
            torn.setdefault(torn_ms, []).append(table.name)
    for torn_ms, names in torn.items():
        yield Finding(
            "note",
            f"The replicas returned to earlier states on {_format_time(torn_ms)}, so transactions "
            f"of that moment may be partly applied in {', '.join(names)}",
            "The nodes rebuild the indexes and restart the change logs. If transactions must be "
            "whole, compare with a backup: `dynamo restore LOCATION --table NAME --as COPY`.",
        )


def _format_time(wall_ms: int) -> str:
    return f"{datetime.fromtimestamp(wall_ms / 1000, UTC):%Y-%m-%d %H:%M} UTC"


def describe_restore(restore: OpenRestore) -> Finding:
    """Say what a restore closes, and how it can end."""
    since = f" (begun {_format_time(restore.began_ms)})" if restore.began_ms else ""
    subject = f"Table {restore.tables[0]}" if restore.tables else "The cluster"
    option = f" --table {restore.tables[0]}" if restore.tables else ""
    return Finding(
        "critical",
        f"{subject} is being restored{since} and refuses reads and writes",
        "If no `dynamo restore` is running, repeat that command to resume it, "
        f"or give it up with `dynamo restore --abort{option}`.",
    )
