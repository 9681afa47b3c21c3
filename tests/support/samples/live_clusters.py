"""Clusters as `tune` observes them, without nodes."""

from dynamo.config import TableConfig
from dynamo.model.effective_tables import place_table
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo.protocol import PROTOCOL_MAX
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.regions import plan_regions
from dynamo.ring.ring import Member, Region
from dynamo.ring.workers import split_node
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.reports import Diagnostics, HostFacts, NodeReport, NodeStatus, Versions
from dynamo.toolkit.health.workers import merge_reports
from dynamo_bench.harness.tables import TableTemplate
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.pbs.measured import read_pages

ONE_MS = ((0.999, 0), (1.0, 500), (None, 500))


def build_live(
    zones: str,
    *tables: TableConfig,
    hosts: str = "",
    regions: str = "",
    workers: int = 1,
    down: str = "",
) -> LiveCluster:
    """Each letter describes one node. Links and disks take 1 ms, and node i is i ms away."""
    names = [NodeId(f"n{at + 1}") for at in range(len(zones))]
    homes = [f"{zone}{host}" for zone, host in zip(zones, hosts or names, strict=True)]
    nodes = map(
        Member, names, homes, [zone.strip() for zone in zones], [1.0] * len(names), strict=False
    )
    members = [worker for node in nodes for worker in split_node(node, workers)]
    ring = plan(members, 32, min(3, len(names))).ring
    stored = list(tables)
    if regions:
        slots = {name: slot for slot, name in enumerate(dict.fromkeys(regions))}
        inside = {at: [n for n, r in zip(names, regions, strict=True) if r == at] for at in slots}
        groups = [Region(name, slot, 3, tuple(inside[name])) for name, slot in slots.items()]
        ring = plan_regions(members, groups, 32).ring
        stored = [place_table(None, table, slots, "") for table in tables]
    delays = dict.fromkeys(["", *(each.node for each in members)], ONE_MS)
    status = NodeStatus("serving", protocol=Versions(PROTOCOL_MAX, PROTOCOL_MAX))
    up = NodeReport("h:1", status, Diagnostics(HostFacts(), delays=delays))
    reports = {str(m.node): NodeReport("h:1") if node_of(m.node) == down else up for m in members}
    report = merge_reports(ClusterReport(Rings(ring), stored, reports))
    near = {name: [at + 1.0] * 300 for at, name in enumerate(names) if name != down}
    template = TableTemplate(tables[0].name, tables[0])
    return LiveCluster(report, read_pages(report), template, True, near, regions[:1])
