"""Clusters that do not exist yet: a number of nodes in a number of zones."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import count, islice, permutations
from math import inf
from typing import NamedTuple

import typer

from dynamo.config import TableConfig
from dynamo.model.types import NodeId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.reports import NodeReport, NodeStatus, Versions
from dynamo.toolkit.staleness import histograms
from dynamo_bench.tuning.choices import USUAL_N
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.pbs.measured import Pages, add_histograms, pool_sparse

PARTITIONS = 256
"""That of a new cluster."""
_SERVING = NodeReport("", NodeStatus("serving", protocol=Versions(PROTOCOL_MAX, PROTOCOL_MAX)))


class Layout(NamedTuple):
    nodes: int
    zones: int

    def describe(self) -> str:
        nodes = f"{self.nodes} node{'s' * (self.nodes > 1)}"
        return f"{nodes} in {self.zones} zone{'s' * (self.zones > 1)}"


def find_layout(report: ClusterReport) -> Layout:
    """Nodes without a zone count as one zone."""
    members = _list_holders(report)
    return Layout(len(members), len({each.zone for each in members}))


def complete_layout(nodes: int | None, zones: int | None, usual: Layout) -> Layout:
    """Take what is not given from `usual`. Raises BadParameter."""
    nodes = nodes or max(usual.nodes, zones or 0)
    if zones and zones > nodes:
        problem = f"{nodes} nodes cannot be in {zones} zones; add nodes, or use fewer zones"
        raise typer.BadParameter(problem, param_hint="--zones")
    return Layout(nodes, zones or min(usual.zones, nodes))


def plan_report(
    members: Sequence[Member], tables: Sequence[TableConfig] = (), n: int = USUAL_N
) -> ClusterReport:
    """Return the report of a healthy cluster whose ring spreads `n` replicas."""
    ring = plan(members, PARTITIONS, min(n, len(members))).ring
    return ClusterReport(Rings(ring), tables, {each.node: _SERVING for each in members})


def arrange(members: Sequence[Member], layout: Layout) -> list[Member]:
    """Return the members that have this layout, with as few changes as possible.

    A new node joins the smallest zone, on a host of its own. If the number of zones changes, nodes
    move until the zones are even.
    """
    sizes = Counter(each.zone for each in members)
    zones = [zone for zone, _ in sizes.most_common(layout.zones)]
    zones += islice(_list_unused("z", {*sizes}), layout.zones - len(zones))
    is_even = len(sizes) != layout.zones or layout.nodes < len(members)
    room = Counter(zones[at % len(zones)] for at in range(layout.nodes)) if is_even else sizes
    kept, moved = list[Member](), list[str]()
    for member in members:
        if sum(each.zone == member.zone for each in kept) < room[member.zone]:
            kept.append(member)
        else:
            moved.append(member.node)
    taken = {name for each in members for name in (each.node, each.host)}
    hosts = _list_unused("host", taken)
    names = [*moved, *islice(_list_unused("n", taken), layout.nodes)]
    weight = sum(each.weight for each in members) / len(members) if members else 1.0
    for name in names[: layout.nodes - len(kept)]:
        zone = min(zones, key=lambda at: sum(each.zone == at for each in kept))
        kept.append(Member(NodeId(name), next(hosts), zone, weight))
    if len(zones) > 1:  # a zone without a name is no failure domain
        unnamed = next(_list_unused("z", {*zones}))
        kept = [each._replace(zone=each.zone or unnamed) for each in kept]
    return kept


def plan_layout(report: ClusterReport, layout: Layout) -> ClusterReport:
    """Return the report of the cluster with another layout, and with all its nodes up."""
    return plan_report(
        arrange(_list_holders(report), layout), report.tables, report.rings.ring.n_max
    )


def resize(live: LiveCluster, layout: Layout) -> LiveCluster:
    """Return the cluster with another layout. New nodes get the delays of similar ones."""
    report = plan_layout(live.report, layout)
    if not live.is_measured:
        return live._replace(report=report, is_planned=True)
    before = {str(each.node): each.zone for each in live.report.members}
    after = {str(each.node): each.zone for each in report.members}

    def find_round_trips(node: str) -> Sequence[float]:
        measured = live.round_trips_ms
        if node in measured and before[node] == after[node]:
            return measured[node]
        alike = [trips for at, trips in measured.items() if before[at] == after[node]]
        return max(alike or measured.values(), key=lambda trips: sorted(trips)[len(trips) // 2])

    return live._replace(
        report=report,
        pages=_borrow_delays(pool_sparse(live.pages, before), before, after),
        round_trips_ms={node: find_round_trips(node) for node in after},
        list_figures=None,
        is_planned=True,
    )


def _borrow_delays(pages: Pages, before: Mapping[str, str], after: Mapping[str, str]) -> Pages:
    """A new link is like those between the same zones, or else like those between any zones."""
    links = {(to, sender): pages[to][sender] for to, sender in permutations(pages, 2)}
    kept = {node for node in pages if before[node] == after.get(node)}
    instant = {0.0: float(histograms.SAMPLES_MIN), inf: float(histograms.SAMPLES_MIN)}
    disks = add_histograms(page[""] for page in pages.values())
    pooled: dict[tuple[str, str], dict[float, float]] = {}

    def borrow(to: str, sender: str) -> dict[float, float]:
        if {to, sender} <= kept:
            return pages[to][sender]
        zones = after[to], after[sender]
        if zones not in pooled:
            same = [at for at in links if (before[at[0]], before[at[1]]) == zones]
            is_inside = zones[0] == zones[1]
            alike = [at for at in links if (before[at[0]] == before[at[1]]) == is_inside]
            pooled[zones] = add_histograms(links[at] for at in same or alike or links) or instant
        return pooled[zones]

    return {
        to: {"": pages[to][""] if to in kept else disks}
        | {sender: borrow(to, sender) for sender in after if sender != to}
        for to in after
    }


def _list_holders(report: ClusterReport) -> list[Member]:
    return [each for each in report.rings.both[-1].members if each.weight > 0]


def _list_unused(prefix: str, taken: set[str]) -> Iterator[str]:
    return (name for number in count(1) if (name := f"{prefix}{number}") not in taken)
