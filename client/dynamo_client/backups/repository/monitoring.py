"""Judge whether a location's backups need an operator's attention."""

from datetime import UTC, datetime

from dynamo.model.system_tables import is_auxiliary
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


def describe_overdue(
    catalog: Catalog, clusters: list[Cluster], limit_s: float, limit: str
) -> list[str]:
    """Return a sentence for each cluster without a usable backup younger than the limit."""
    problem = f"no backup is younger than {limit}; check `dynamo backup schedule` and the clocks"
    ages_s = {str(cluster): find_age_s(catalog, cluster) for cluster in clusters}
    late = [name for name, age_s in ages_s.items() if age_s is None or age_s > limit_s]
    partial = [
        f"no backup younger than {limit} has {', '.join(tables)}; check the regions, "
        "or choose the tables with --from-regions"
        for cluster in clusters
        if (tables := _list_overdue_tables(catalog, cluster, limit_s))
    ]
    if len(clusters) <= 1:
        return [problem] if late or not clusters else partial
    remedy = "or watch only another with --cluster"
    return [*(f"cluster {name}: {problem}, {remedy}" for name in late), *partial]


def _list_overdue_tables(catalog: Catalog, cluster: Cluster, limit_s: float) -> list[str]:
    """Return the tables that all recent backups have left out without being asked to."""
    now, intact = datetime.now(UTC), catalog.intact(cluster.ids)
    recent = [each.snapshot for each in intact if (now - each.taken).total_seconds() <= limit_s]
    if not recent or recent[-1].regions is None:
        return []
    saved = {table["name"] for snapshot in recent for table in snapshot.tables}
    return [
        name
        for name, reason in recent[-1].regions["skipped"].items()
        if reason != "excluded" and name not in saved and not is_auxiliary(name)
    ]


def is_superseded(catalog: Catalog, clusters: Clusters, id: str) -> bool:
    """Return whether a backup is merely unreadable, such as archived, and a newer one is not."""
    owner = clusters.find_owner(id)
    has_newer = [
        any(parse_number(each.id) > parse_number(id) for each in catalog.intact(cluster.ids))
        for cluster in ([owner] if owner else clusters.all)
    ]
    return id not in catalog.damaged and bool(has_newer) and all(has_newer)
