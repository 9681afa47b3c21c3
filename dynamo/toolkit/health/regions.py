"""The state of each region, the lag between regions, and what the loss of each would cost."""

from itertools import permutations
from typing import Literal, NamedTuple

from dynamo.config import TableConfig
from dynamo.model.placements import Placement, list_counts
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.loss_summary import NAMES_SHOWN, format_names
from dynamo.toolkit.health.losses import LossModel, UserTable, list_user_tables
from dynamo.util.quantities import format_elapsed

LAG_WARNING_MS = 60_000
"""Lowering it reports short bursts of writes; raising it accepts a larger loss with a region."""


class RegionState(NamedTuple):
    """One region. It is `away` if all its nodes are down, and `degraded` if some are impaired."""

    name: str
    state: Literal["up", "degraded", "away"]
    nodes: tuple[str, ...]
    impaired: tuple[str, ...]
    """The nodes that are down or rebuilding."""
    cut_from: tuple[str, ...]
    """The running regions to which none of its nodes has a link."""


class Lag(NamedTuple):
    """The replication of local tables in one direction. A figure is None if no node reports it."""

    source: str
    target: str
    lag_ms: int | None
    """Every write that `source` acknowledged longer ago than this is on disk in `target`."""
    unshipped: int | None
    waits_for: tuple[str, ...]

    @property
    def is_high(self) -> bool:
        return self.lag_ms is not None and self.lag_ms > LAG_WARNING_MS


class TablePlacement(NamedTuple):
    """A table's replicas by region, home first."""

    name: str
    quorum: Literal["local", "global"]
    regions: dict[str, int]
    moving_from: dict[str, int] | None


class Consequence(NamedTuple):
    """One line of a region's loss."""

    severity: Literal["ok", "warning", "critical"]
    effect: str
    subject: str


class RegionLoss(NamedTuple):
    """The result of losing a region for good.

    Each table is `serving`, `stopped`, `lost` or `unavailable`.
    """

    region: str
    serving: tuple[str, ...]
    stopped: tuple[str, ...]
    """They have no quorum until the region returns or is evicted."""
    lost: tuple[str, ...]
    at_risk: tuple[str, ...]
    """Global tables with a majority in the region, which may be alone in having a write."""
    unshipped: tuple[str, ...]
    """Local tables that lose the region's writes of the last `unshipped_ms`."""
    unshipped_ms: int | None
    blocks_changes: bool
    unavailable: tuple[str, ...] = ()
    """They lack a quorum because of nodes in other regions, and the loss makes that no worse."""

    def list_consequences(self, limit: int = NAMES_SHOWN) -> list[Consequence]:
        """Describe the loss, the worst first, with at most `limit` names in each line."""
        recent = "recent writes lost"
        if self.unshipped_ms is not None:
            recent = f"up to {format_lag(self.unshipped_ms)} of writes lost"
        stop = "stopped until forced eviction" if self.blocks_changes else "stopped until eviction"
        lines = [
            Consequence("critical", "all data lost", format_names(self.lost, limit)),
            Consequence(
                "critical", "acknowledged writes at risk", format_names(self.at_risk, limit)
            ),
            Consequence("warning", stop, format_names(self.stopped, limit)),
            Consequence(
                "warning", "stopped by nodes elsewhere", format_names(self.unavailable, limit)
            ),
            Consequence("warning", recent, format_names(self.unshipped, limit)),
            Consequence("ok", "still served", format_names(self.serving, limit)),
            Consequence("warning", "stopped", "table and member changes")
            if self.blocks_changes
            else Consequence("ok", "still possible", "table and member changes"),
        ]
        return [line for line in lines if line.subject]


class RegionsReport(NamedTuple):
    """What `dynamo region status` and the console show. It is empty without regions."""

    regions: list[RegionState]
    lags: list[Lag]
    tables: list[TablePlacement]
    losses: list[RegionLoss]


def report_regions(cluster: ClusterReport) -> RegionsReport:
    """Assess each region's loss in addition to the members that are down or rebuilding now."""
    if not cluster.regions:
        return RegionsReport([], [], [], [])
    tables, lags, model = list_user_tables(cluster), list_lags(cluster), LossModel(cluster)
    return RegionsReport(
        list_states(cluster),
        lags,
        [_place(cluster, table) for table in tables],
        [_assess(cluster, model, tables, lags, name) for name in cluster.regions],
    )


def list_states(cluster: ClusterReport) -> list[RegionState]:
    """Return the regions, oldest first."""
    regions, statuses = cluster.regions, dict(cluster.statuses())
    down, impaired = set(cluster.list_down()), set(cluster.list_impaired())
    away = {name for name, nodes in regions.items() if down.issuperset(nodes)}

    def is_cut(one: str, other: str) -> bool:
        links = [
            statuses[node].peers.get(peer)
            for here, there in ((one, other), (other, one))
            for node in statuses.keys() & regions[here]
            for peer in regions[there]
        ]
        return bool(links) and "up" not in links and away.isdisjoint((one, other))

    return [
        RegionState(
            name,
            "away" if name in away else "up" if impaired.isdisjoint(nodes) else "degraded",
            nodes,
            tuple(node for node in nodes if node in impaired),
            tuple(other for other in regions if other != name and is_cut(name, other)),
        )
        for name, nodes in regions.items()
    ]


def list_lags(cluster: ClusterReport) -> list[Lag]:
    """Return the worst lag that a node reports, between regions that share a local table."""
    regions, statuses = cluster.regions, dict(cluster.statuses())
    shared = {frozenset(_list_regions(cluster, t)) for t in cluster.tables if not t.is_global}
    lags = []
    for source, target in permutations(regions, 2):
        if any(names >= {source, target} for names in shared):
            inbound, outbound = (
                [
                    statuses[node].regions[there]
                    for node in regions[here]
                    if node in statuses and there in statuses[node].regions
                ]
                for here, there in ((target, source), (source, target))
            )
            lag_ms = max((each.lag_ms for each in inbound if each.watermark_ms), default=None)
            unshipped = sum(each.unshipped for each in outbound) if outbound else None
            waits_for = sorted({node for each in outbound for node in each.waits_for})
            lags.append(Lag(source, target, lag_ms, unshipped, tuple(waits_for)))
    return lags


def format_lag(lag_ms: int | None) -> str:
    """Return text such as `240 ms` or `3 min`."""
    if lag_ms is None:
        return "unknown"
    return f"{lag_ms} ms" if lag_ms < 2000 else format_elapsed(lag_ms / 1000)


def _assess(
    cluster: ClusterReport, model: LossModel, tables: list[UserTable], lags: list[Lag], region: str
) -> RegionLoss:
    nodes = cluster.regions[region]
    found = model.assess(nodes, cluster.list_impaired())
    impacts = {name: each.impact for each in found for name in each.tables}
    lost = [name for name, impact in impacts.items() if impact.destroyed]
    failing = {
        name: (impact.unreadable, impact.unwritable)
        for name, impact in impacts.items()
        if (impact.unreadable or impact.unwritable) and not impact.destroyed
    }
    elsewhere = [node for node in cluster.list_impaired() if node not in nodes]
    unavailable = {
        name
        for each in model.assess((), elsewhere)
        for name in each.tables
        if failing.get(name) == (each.impact.unreadable, each.impact.unwritable)
    }
    risky = {name for name, impact in impacts.items() if impact.at_risk and not impact.destroyed}
    local = [table for table in tables if table.name in risky and not table.items.is_global]
    known = {lag.target: lag.lag_ms for lag in lags if lag.source == region}
    # A write survives once it has reached any other region of its table.
    bounds = [
        min((ms for at, _ in items.regions if (ms := known.get(at)) is not None), default=-1)
        for _, items, _ in local
    ]
    return RegionLoss(
        region,
        serving=tuple(sorted({table.name for table in tables}.difference(lost, failing))),
        stopped=tuple(sorted(failing.keys() - unavailable)),
        lost=tuple(sorted(lost)),
        at_risk=tuple(sorted(risky.difference(table.name for table in local))),
        unshipped=tuple(table.name for table in local),
        unshipped_ms=None if -1 in bounds else max(bounds, default=0),
        blocks_changes=cluster.blocks_changes({*nodes, *cluster.list_down()}),
        unavailable=tuple(sorted(unavailable)),
    )


def _place(cluster: ClusterReport, table: UserTable) -> TablePlacement:
    before, after = table.items.sides
    return TablePlacement(
        table.name,
        "global" if table.items.is_global else "local",
        dict(table.items.regions),
        None if before == after else _name_counts(cluster, before),
    )


def _list_regions(cluster: ClusterReport, table: TableConfig) -> list[str]:
    return list(_name_counts(cluster, table.placement))


def _name_counts(cluster: ClusterReport, placement: Placement) -> dict[str, int]:
    names = {slot: name for ring in cluster.rings.both for name, slot in ring.slots}
    return {names[slot]: count for slot, count in list_counts(placement) if slot in names}
