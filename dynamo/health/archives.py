"""The check for continuous backups that have stalled."""

from collections import defaultdict
from collections.abc import Iterator

from dynamo.health.findings import ClusterReport, Finding
from dynamo.health.reports import ArchiveStatus
from dynamo.util.quantities import format_elapsed

LAG_MS_MAX = 60_000


def has_archives(cluster: ClusterReport) -> bool:
    return any(status.archives for _, status in cluster.statuses())


def check_archives(cluster: ClusterReport) -> Iterator[Finding]:
    """Find the locations whose latest restorable time is over a minute old."""
    by_location = defaultdict[str, dict[str, ArchiveStatus]](dict)
    for node, status in cluster.statuses():
        for location, archive in status.archives.items():
            by_location[location][node] = archive
    for location, nodes in sorted(by_location.items()):
        late = {node: each for node, each in nodes.items() if each.lag_ms > LAG_MS_MAX}
        if not late:
            continue
        lag = format_elapsed(max(each.lag_ms for each in late.values()) / 1000)
        problem = f"The continuous backup to {location} has had no restore point for {lag}"
        if not any(each.has_archiver for each in nodes.values()):
            remedy = (
                "Start `dynamo backup schedule --continuous`, or the gateway that ran it. If it "
                "has ended for good, run `dynamo backup stop` with that location."
            )
        elif len(late) < len(nodes):
            problem = f"The archiver of {location} has not reached {', '.join(late)} for {lag}"
            remedy = "Check the network between them, and the archiver's output."
        else:
            remedy = (
                "Read the archiver's output. It may be taking its first backup, or the location or "
                "too many nodes may be down."
            )
        yield Finding("warning", problem, remedy)
