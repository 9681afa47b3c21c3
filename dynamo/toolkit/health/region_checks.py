"""Checks of a cluster with regions: outages, lag, and tables that depend on one region."""

from collections.abc import Iterator

from dynamo.model.system_tables import GATEWAY_JOBS, SHARED
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names, name_tables
from dynamo.toolkit.health.losses import LossModel, list_user_tables
from dynamo.toolkit.health.regions import RegionState, format_lag, list_lags, list_states


def check_regions(cluster: ClusterReport) -> Iterator[Finding]:
    """Find regions that are away, cut off or behind, and tables that a lost one would stop."""
    if len(cluster.regions) < 2:
        return
    states = list_states(cluster)
    yield from _check_outages(cluster, states)
    apart = {(each.name, other) for each in states for other in each.cut_from}
    away = {each.name for each in states if each.state == "away"}
    for lag in list_lags(cluster):
        if lag.is_high and lag[:2] not in apart and away.isdisjoint(lag[:2]):
            cause = f", waiting for {format_names(lag.waits_for)}" if lag.waits_for else ""
            yield Finding(
                "warning",
                f"Region {lag.target} is {format_lag(lag.lag_ms)} behind {lag.source}{cause}; the "
                f"loss of {lag.source} could lose the writes to local tables of that time",
                "Start any stopped nodes of both regions, and check the bandwidth between them. "
                "After an outage, the lag falls by itself.",
            )
    yield from _check_placements(cluster)


def _check_outages(cluster: ClusterReport, states: list[RegionState]) -> Iterator[Finding]:
    is_minority = cluster.blocks_changes(cluster.list_down())
    for name, state, nodes, _, cut_from in states:
        if state == "away":
            yield Finding(
                "warning",
                f"Region {name} is away: {format_names(nodes)} cannot be reached from here",
                "Check it from another network before any eviction: the nodes that answer here "
                "have no majority, and may be the ones that are cut off."
                if is_minority
                else "Restore its nodes or its network; it catches up by itself. If it is gone for "
                f"good, see `dynamo region status`, then run `dynamo region evict {name}`.",
            )
        elif state == "degraded":
            impacts = LossModel(cluster, name).assess((), cluster.list_down())
            stopped = [at for at in impacts if at.impact.unreadable or at.impact.unwritable]
            if tables := sorted(table for each in stopped for table in each.tables):
                yield Finding(
                    "warning",
                    f"Region {name} has no quorum for some items of {name_tables(tables)}",
                    f"Start {format_names([at for at in cluster.list_down() if at in nodes])}.",
                )
        if later := [other for other in cut_from if other > name]:
            yield Finding(
                "warning",
                f"Region {name} has no link to {format_names(later, last='or')}, although their "
                "nodes are running; local tables diverge until it is back",
                "Check routes, firewalls and certificates between these regions.",
            )


def _check_placements(cluster: ClusterReport) -> Iterator[Finding]:
    only: dict[str, list[str]] = {}
    majority: dict[str, list[str]] = {}
    halves: list[str] = []
    for name, table, _ in list_user_tables(cluster):
        if name in (*SHARED, GATEWAY_JOBS):  # the nodes place these
            continue
        region, largest = max(table.regions, key=lambda each: each[1], default=("", 0))
        total = sum(count for _, count in table.regions)
        if len(table.regions) == 1:
            only.setdefault(region, []).append(name)
        elif table.is_global and 2 * largest > total:
            majority.setdefault(region, []).append(name)
        elif table.is_global and 2 * largest == total > 0:
            halves.append(name)
    spread = "`dynamo table alter NAME regions=…` with fewer than half of the replicas in each"
    has_three = len(cluster.regions) > 2
    for region, names in majority.items():
        yield Finding(
            "warning",
            f"Region {region} holds a majority of the replicas of {name_tables(names)}: its loss "
            "stops them and may lose acknowledged writes",
            f"Run {spread} region." if has_three else "Give both regions as many replicas.",
        )
    if halves:
        yield Finding(
            "warning" if has_three else "note",
            f"The loss of one region can stop {name_tables(halves)} until it is evicted, "
            "although no write would be lost",
            f"Run {spread} region." if has_three else "Add a third region; one node is enough.",
        )
    for region, names in only.items():
        yield Finding(
            "note",
            f"Region {region} has the only replicas of {name_tables(names)}",
            "Unless the data must stay there, add regions with `dynamo table alter NAME "
            "regions=…`. Otherwise keep backups.",
        )
