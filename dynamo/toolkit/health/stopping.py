"""Whether it is safe to stop a node now (design/security.md#safe-stops).

It is safe if the other owners of each item are healthy, in sync and enough for a quorum, in each
region. Fallback nodes do not count: they have none of the existing data.
"""

from collections.abc import Collection, Iterator
from typing import Literal, NamedTuple

from dynamo.model.workers import node_of
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.loss_summary import format_names, name_tables
from dynamo.toolkit.health.losses import LossModel, list_user_tables
from dynamo.util.quantities import format_count


class StopAssessment(NamedTuple):
    """The reasons against stopping a node."""

    blockers: tuple[str, ...] = ()
    """What ends by itself, or once the cluster is repaired."""
    caveats: tuple[str, ...] = ()
    """What no wait changes: tables that need every owner."""

    @property
    def verdict(self) -> Literal["safe", "caution", "unsafe"]:
        return "unsafe" if self.blockers else "caution" if self.caveats else "safe"


class _Quorum(NamedTuple):
    """A table's quorum, overall or for one region's clients. Without a table, the voters'."""

    table: str = ""
    region: str = ""


def assess_stop(cluster: ClusterReport, node: str) -> StopAssessment:
    """Assess stopping a member of the cluster with all its workers."""
    members = cluster.of_workers
    own = {name for name in members.nodes if node_of(name) == node}
    if own.issubset(members.list_down()):
        return StopAssessment()
    impaired = _describe_impaired(members)
    others = {name: why for name, why in impaired.items() if name not in own}
    always, now = _list_stopped(members, own), _list_stopped(members, {*own, *others})
    blockers = []
    if lost := [what for what in now if now[what] > always.get(what, 0)]:
        causes = format_names([f"{name} ({why})" for name, why in others.items()])
        blockers.append(f"With {causes}, it would leave no healthy quorum for {_describe(lost)}")
    if (change := cluster.newest_status().change) is not None:
        blockers.append(f"The ring is changing: {change.what}")
    if cluster.newest_status().restores:
        blockers.append("A restore is unfinished")
    blockers += _find_cut_links(members, {*own, *impaired})
    blockers += _find_hints(members, own, impaired)
    blockers += _find_unconfirmed(cluster, own, impaired)
    caveats = []
    if always:
        caveats.append(f"Even in a healthy cluster, it leaves no quorum for {_describe(always)}")
    return StopAssessment(tuple(blockers), tuple(caveats))


def _describe(quorums: Collection[_Quorum]) -> str:
    tables: dict[str, list[str]] = {}
    for table, region in sorted(each for each in quorums if each.table):
        tables.setdefault(region, []).append(table)
    parts = [name_tables(tables[at]) + (f" in {at}" if at else "") for at in sorted(tables)]
    if _Quorum() in quorums:
        parts.append("table and member changes")
    return ", or for ".join(parts)


def _describe_impaired(members: ClusterReport) -> dict[str, str]:
    """A member that does not respond counts even if its peers reach it: it was not examined."""
    silent = {name: "no response" for name, node in members.nodes.items() if not node.is_reachable}
    rebuilding = {
        at: "rebuilding"
        for at, status in members.statuses()
        if status.partitions_missing or status.state == "rebuilding"
    }
    return dict(sorted((rebuilding | members.find_sick() | silent).items()))


def _list_stopped(members: ClusterReport, absent: set[str]) -> dict[_Quorum, int]:
    """Return what has no quorum without these members, each with a measure of the extent."""
    stopped: dict[_Quorum, int] = {}
    regions = [name for name in members.regions if len(members.regions) > 1]
    for region in ("", *regions):
        if region and all(at in absent for at in members.regions[region]):
            continue  # Its clients use the other regions.
        model = LossModel(members, region, counts_fallbacks=False)
        for tables, impact, _ in model.assess((), absent):
            for name in tables:
                stopped[_Quorum(name, region)] = impact.unreadable + impact.unwritable
    if members.blocks_changes(absent):
        stopped[_Quorum()] = 1
    return stopped


def _find_cut_links(members: ClusterReport, absent: set[str]) -> Iterator[str]:
    """Two members of a region that cannot reach each other make no quorum together."""
    left = {name: status for name, status in members.statuses() if name not in absent}
    for name, status in left.items():
        near = [at for at in left if members.region_of(at) == members.region_of(name)]
        if cut := [at for at in near if status.peers.get(at) == "down"]:
            yield f"{name} cannot reach {format_names(cut)}"


def _find_hints(members: ClusterReport, own: set[str], impaired: dict[str, str]) -> Iterator[str]:
    """Hints for a member that is not counted on matter only if they would stop with this node."""
    waiting: dict[str, int] = {}
    for holder, status in members.statuses():
        for owner, count in status.hints.items():
            if count and owner not in own and (holder in own or owner not in impaired):
                waiting[node_of(owner)] = waiting.get(node_of(owner), 0) + count
    for owner, count in sorted(waiting.items()):
        yield f"{owner} has yet to receive {format_count(count, 'hint')}"


def _find_unconfirmed(
    cluster: ClusterReport, own: set[str], impaired: dict[str, str]
) -> Iterator[str]:
    """Only the members that are counted on need every write."""
    unconfirmed, lacking = cluster.of_workers.find_unconfirmed(impaired), dict[str, list[str]]()
    for table in list_user_tables(cluster):
        members = {member for part in table.parts for member in unconfirmed.get(part.name, ())}
        for node in {*map(node_of, members.difference(own, impaired))}:
            lacking.setdefault(node, []).append(table.name)
    for name, names in sorted(lacking.items()):
        yield f"{name} may lack writes of {name_tables(names)}"
