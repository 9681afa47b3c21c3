"""Combines the reports of each node's workers, so that checks and pages deal with whole nodes."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from math import ceil
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from dynamo.model.workers import group_by_node, node_of, one_per_node
from dynamo.ring.joint import Rings
from dynamo.ring.placement import slots_of
from dynamo.ring.workers import merge_ring
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.toolkit.health.reports import (
    Backlogs,
    HostFacts,
    NodeReport,
    NodeStatus,
    RegionView,
    Vitals,
)

UNEVEN_RATIO = 1.25
"""A worker is overloaded if it has this many times its even share of the replicas."""


def merge_reports(cluster: ClusterReport) -> ClusterReport:
    """Return a report with one entry per node, which is reachable if any of its workers is."""
    rings = cluster.rings
    if not rings.has_workers:
        return cluster
    groups = group_by_node(cluster.nodes)
    return cluster._replace(
        rings=Rings(merge_ring(rings.ring), rings.target and merge_ring(rings.target)),
        nodes={node: _merge_node(names, cluster.nodes) for node, names in groups.items()},
        addresses={node_of(name): address for name, address in cluster.addresses.items()},
        voters=[*map(node_of, one_per_node(cluster.voters))],
        workers=cluster,
    )


def check_workers(cluster: ClusterReport) -> Iterator[Finding]:
    """Find running nodes that lack a worker, or have more than the partitions can balance."""
    if (workers := cluster.workers) is None:
        return
    for node, names in group_by_node(workers.nodes).items():
        down = [name for name in names if not workers.nodes[name].is_reachable]
        if 0 < len(down) < len(names):
            first = workers.nodes[down[0]]
            yield Finding(
                "warning",
                f"{len(down)} of the {len(names)} workers of {node} cannot be reached: "
                f"{format_names(down)} ({first.address}: {first.reason})",
                f"The first worker of {node} may be hung; restart {node}."
                if node in down
                else f"{node} restarts its workers, and its log says why one fails. Check that the "
                "firewall admits one native port for each worker.",
                node,
            )


def check_partitions(cluster: ClusterReport) -> Iterator[Finding]:
    """Find a cluster that has outgrown its number of partitions."""
    ring = cluster.of_workers.rings.both[-1]
    slots, ratios = slots_of(ring, ring.widest), [0.0]
    for names in [region.members for region in ring.regions] or [tuple(slots)]:
        holders = [member for member in ring.members if member.node in names and member.weight]
        share = sum(slots[member.node] for member in holders) / len(holders)
        ratios.append(ceil(share) / share if share else 0.0)
    if max(ratios) > UNEVEN_RATIO:
        yield Finding(
            "note",
            f"With {ring.partitions} partitions, some members hold {max(ratios):.1f} times their "
            "even share of the data",
            "For an even load, back the cluster up and restore it into one with more `partitions`.",
        )


def _merge_node(names: Sequence[str], reports: Mapping[str, NodeReport]) -> NodeReport:
    first, up = reports[names[0]], [reports[at] for at in names if reports[at].is_reachable]
    if not up:
        return first
    hosts = [each.host for each in up if each.host is not None]
    delays = {node_of(peer): at for each in up for peer, at in each.diagnostics.delays.items()}
    delays.pop(node_of(names[0]), None)
    upkeeps = [each.diagnostics.upkeep for each in up if each.diagnostics.upkeep is not None]
    vitals = [each.vitals for each in up if each.vitals is not None]
    backlogs = [each.diagnostics.backlogs for each in up if each.diagnostics.backlogs is not None]
    diagnostics = replace(
        up[0].diagnostics,
        host=_merge_hosts(hosts) if hosts else None,
        delays=delays,
        vitals=_merge_vitals(vitals) if vitals else None,
        backlogs=_merge_backlogs(backlogs) if backlogs else None,
        upkeep=_combine(upkeeps, highest=upkeeps[0].__struct_fields__) if upkeeps else None,
    )
    statuses = [each.status for each in up]
    status = replace(
        _merge_statuses(statuses), **_merge_peers(node_of(names[0]), statuses, reports)
    )
    return NodeReport(first.address, status, diagnostics)


def _merge_hosts(hosts: Sequence[HostFacts]) -> HostFacts:
    sums = ("log_bytes", "memtable_bytes", "memtable_limit_bytes", "hints_limit_bytes")
    sums_of_keys = ("damaged_keys", "keys_repaired")
    return _combine(hosts, (*sums, *sums_of_keys), ("clients", "tls_reload_failed"))


def _merge_vitals(vitals: Sequence[Vitals]) -> Vitals:
    counted = [each.packet_loss for each in vitals if each.packet_loss is not None]
    losses = _group(entry for shares in counted for entry in shares.items())
    return replace(
        _combine(
            vitals,
            highest=("disk_wait_s", "disk_sync_s", "disk_error", "paused_share", "throttled_share"),
        ),
        quarantined=tuple(path for each in vitals for path in each.quarantined),
        recovered=tuple(path for each in vitals for path in each.recovered),
        erased_from={path: ids for each in vitals for path, ids in each.erased_from.items()},
        packet_loss={peer: max(shares) for peer, shares in losses.items()} if counted else None,
    )


def _merge_backlogs(backlogs: Sequence[Backlogs]) -> Backlogs:
    jobs = _group(entry for each in backlogs for entry in each.jobs.items())
    return replace(
        _combine(backlogs, ("growth_bytes_per_s",)),
        observed_s=min(each.observed_s for each in backlogs),
        jobs={name: max(lags, key=lambda each: each.lag_s) for name, lags in jobs.items()},
    )


def _merge_statuses(statuses: Sequence[NodeStatus]) -> NodeStatus:
    sums = (
        "partitions",
        "partitions_missing",
        "partitions_merged",
        "operations_in_flight",
        "hints_bytes",
    )
    queues = ("repairs_queued", "tombstones_waiting", "trees_growing")
    disks = [status.disk for status in statuses]
    transfers = [status.transfers for status in statuses if status.transfers is not None]
    hints: Counter[str] = Counter()
    for status in statuses:
        for owner, count in status.hints.items():
            hints[node_of(owner)] += count
    in_sync = _group((node_of(peer), at) for each in statuses for peer, at in each.in_sync.items())
    copies = tuple(group for status in statuses for group in status.copies)
    regions = _group(entry for status in statuses for entry in status.regions.items())
    return replace(
        _combine(statuses, (*sums, *queues), ("in_sync_age_ms",)),
        state=min(statuses, key=lambda status: status.state == "serving").state,
        disk=_combine(
            disks,
            ("used_bytes", "allocated_bytes", "limit_bytes"),
            ("full", "compacting", "warning"),
        ),
        hints=dict(hints),
        copies=copies,
        in_sync={peer: _combine(counts, ("trees", "in_sync")) for peer, counts in in_sync.items()},
        transfers=_combine(transfers, ("copied", "of")) if transfers else None,
        hottest=tuple(key for status in statuses for key in status.hottest),
        regions={name: _merge_region(views) for name, views in regions.items()},
    )


def _merge_region(views: Sequence[RegionView]) -> RegionView:
    return replace(
        _combine(views, ("unshipped",), ("lag_ms",)),
        watermark_ms=min(view.watermark_ms for view in views),
        waits_for=tuple(sorted({node_of(each) for view in views for each in view.waits_for})),
    )


def _merge_peers(
    me: str, statuses: Sequence[NodeStatus], reports: Mapping[str, NodeReport]
) -> dict[str, Any]:
    """Two nodes are linked if some of their workers are, and all that are running."""
    links = _group(
        (node_of(peer), state)
        for status in statuses
        for peer, state in status.peers.items()
        if state == "up" or (peer in reports and reports[peer].is_reachable)
    )
    views = _group((node_of(peer), view) for peer, view in statuses[0].members.items())
    others = [node for node in group_by_node(statuses[0].peers) if node != me]
    return {
        "peers": {at: "up" if {*links.get(at, ())} == {"up"} else "down" for at in others},
        "members": {at: max(views[at], key=lambda v: v.answers) for at in others if at in views},
    }


def _combine[Report: Struct](
    reports: Sequence[Report], sums: Sequence[str] = (), highest: Sequence[str] = ()
) -> Report:
    """Return the first report, with the sums of some fields and the highest values of others."""
    totals = {name: sum(getattr(each, name) for each in reports) for name in sums}
    maxima = {name: max(getattr(each, name) for each in reports) for name in highest}
    return replace(reports[0], **totals, **maxima)


def _group(pairs: Iterable[tuple[str, Any]]) -> dict[str, list[Any]]:
    groups: dict[str, list[Any]] = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return groups
