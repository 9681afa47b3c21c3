"""Judge whether a backup is due, and whether an unreadable one matters."""

from datetime import UTC, datetime

from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Cluster, Clusters
from dynamo_client.backups.repository.layout import parse_number

CLOCK_SKEW_S = 300.0
"""How far in the future a backup may be dated and still count as recent."""


def find_age_s(catalog: Catalog, cluster: Cluster) -> float | None:
    """Return the age of the newest usable backup that a wrong clock has not dated ahead."""
    now = datetime.now(UTC)
    ages_s = [(now - backup.taken).total_seconds() for backup in catalog.intact(cluster.ids)]
    return next((age_s for age_s in reversed(ages_s) if age_s > -CLOCK_SKEW_S), None)


def is_superseded(catalog: Catalog, clusters: Clusters, id: str) -> bool:
    """Return whether a backup is merely unreadable, such as archived, and a newer one is not."""
    owner = clusters.find_owner(id)
    has_newer = [
        any(parse_number(each.id) > parse_number(id) for each in catalog.intact(cluster.ids))
        for cluster in ([owner] if owner else clusters.all)
    ]
    return id not in catalog.damaged and bool(has_newer) and all(has_newer)
