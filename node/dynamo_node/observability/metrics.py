"""Export a node's metrics to Prometheus.

The hot path updates plain integers in `dynamo.metrics`. Names, labels and help texts come from
`catalog` and are attached at scrape time. A `peer` is a whole node: with a series for each pair of
workers, three nodes of 32 would export 280,000 each.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

lazy from prometheus_client import CollectorRegistry, ProcessCollector
lazy from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from dynamo.membership.swim.member_state import STATUS_NAMES
from dynamo.metrics import Histogram, Metrics
from dynamo.model.stale_reads import AGES_MS, StaleCounts
from dynamo.model.types import NodeId
from dynamo.model.workers import group_by_node, node_of
from dynamo.toolkit.health.reports import Vitals
from dynamo.transactions.upkeep.node_upkeep import UpkeepLag
from dynamo_node.observability.catalog import CATALOG, MetricSpec
from dynamo_node.observability.repair_rate import RepairRate

MS_PER_S = 1000
DIGITS = 9
"""Decimal places of bucket bounds, so that 0.03 ms is 3e-05 s, not 2.9999999999999997e-05."""


class NodeState(NamedTuple):
    """Gauges read from the kernel."""

    operations_in_flight: int = 0
    repairs_queued: int = 0
    partitions: int = 0
    partitions_missing: int = 0
    trees_growing: int = 0
    in_sync_age_seconds: float = 0.0
    tombstones_waiting: int = 0
    background_share: tuple[tuple[str, float], ...] = ()
    hints: int = 0
    hints_bytes: int = 0
    hottest_key_share: float = 0.0
    ring_change_running: bool = False
    build_info: tuple[tuple[str, str, str, int], ...] = ()
    region_lag_seconds: tuple[tuple[str, float], ...] = ()
    region_unshipped_writes: tuple[tuple[str, int], ...] = ()
    region_members_reachable: tuple[tuple[str, int], ...] = ()
    archive_lag_seconds: float = 0.0
    archive_kept_bytes: int = 0
    archive_tables_left_out: int = 0
    archive_trials_failing: int = 0
    unconfirmed_partitions: tuple[tuple[str, int], ...] = ()
    compared_age_seconds: tuple[tuple[str, float], ...] = ()
    swept_age_seconds: tuple[tuple[str, float], ...] = ()
    clock_error_seconds: float = 0.0
    clock_source: tuple[tuple[str, bool], ...] = ()
    longest_expiry_lag_seconds: float = 0.0
    background_lag_seconds: tuple[tuple[str, float], ...] = ()
    background_lag_limit_seconds: tuple[tuple[str, float], ...] = ()
    staleness: tuple[tuple[str, StaleCounts], ...] = ()


class EngineState(NamedTuple):
    """Gauges read from the storage engine, and two checkpoint counters."""

    memory_table_bytes: int = 0
    memory_table_bytes_max: int = 0
    log_bytes: int = 0
    log_segments: int = 0
    checkpoint_running: bool = False
    disk_free_bytes: int = 0
    refusing: bool = False
    damaged_keys: int = 0
    checkpoints: int = 0
    checkpoint_ms: float = 0.0


class LinkState(NamedTuple):
    """One open connection. `peer` is a member's name; empty for a client."""

    peer: str
    queued_bytes: int = 0
    messages_in: int = 0
    messages_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0


class MemberState(NamedTuple):
    """This node's view of a peer."""

    peer: str
    state: str
    answers: bool
    clock_ahead_ms: int = 0


class TlsState(NamedTuple):
    """Gauges of the node's certificates."""

    tls_certificate_expiry_timestamp_seconds: tuple[tuple[str, float], ...] = ()
    tls_reload_failed: bool = False
    tls_plaintext_connections: int = 0


class MetricSources(NamedTuple):
    """Callbacks that read the node's state. Each runs once per scrape and must be fast."""

    node: Callable[[], NodeState] = NodeState
    engine: Callable[[], EngineState] = EngineState
    links: Callable[[], Iterable[LinkState]] = tuple
    members: Callable[[], Iterable[MemberState]] = tuple
    transit_times: Callable[[], Mapping[NodeId, Histogram]] = dict
    tls: Callable[[], TlsState] = TlsState
    upkeep: Callable[[], UpkeepLag] = UpkeepLag
    vitals: Callable[[], Vitals] = Vitals


class NodeCollector:
    """Collects every metric in the catalog."""

    def __init__(self, metrics: Metrics, sources: MetricSources) -> None:
        self._metrics = metrics
        self._sources = sources
        self._repair_rate = RepairRate(metrics)

    def collect(self) -> Iterator[Metric]:
        """Yield the metric families in catalog order."""
        values = self._read_values()
        for specs in CATALOG.values():
            for spec in specs:
                key = spec.source or spec.name
                value = values[key] if key in values else getattr(self._metrics, key)
                yield _build_family(spec, value)

    def _read_values(self) -> dict[str, Any]:
        """Return everything that is not an attribute of `Metrics`.

        The value of a labelled metric is a list of rows: the label values, then the sample.
        """
        node, engine = self._sources.node(), self._sources.engine()
        repair_ratio, repair_alarm = self._repair_rate.measure()
        return {
            **node._asdict(),
            **_read_staleness(dict(node.staleness)),
            **engine._asdict(),
            **self._sources.tls()._asdict(),
            **self._sources.upkeep()._asdict(),
            **_read_vitals(self._sources.vitals()),
            **_read_links(list(self._sources.links())),
            **_read_members(list(self._sources.members())),
            "operation_seconds": list(self._metrics.operations()),
            "checkpoint_seconds": engine.checkpoint_ms / MS_PER_S,
            "repair_ratio": repair_ratio,
            "repair_alarm": repair_alarm,
            "link_transit_seconds": _merge_transit_times(self._sources.transit_times()),
        }


def build_registry(collector: NodeCollector) -> CollectorRegistry:
    """Build a registry with the node's metrics and the standard process metrics."""
    registry = CollectorRegistry()
    registry.register(collector)
    ProcessCollector(registry=registry)
    return registry


def _build_family(spec: MetricSpec, value: Any) -> Metric:
    rows = value if spec.labels else [(value,)]
    if spec.type == "histogram":
        histograms = HistogramMetricFamily(spec.full_name, spec.help, labels=spec.labels)
        divisor = MS_PER_S if spec.name.endswith("_seconds") else 1
        for *labels, histogram in rows:
            buckets = [
                ("+Inf" if bound is None else repr(round(bound / divisor, DIGITS)), count)
                for bound, count in histogram.cumulative()
            ]
            histograms.add_metric(labels, buckets, histogram.sum / divisor)
        return histograms
    family_type = CounterMetricFamily if spec.type == "counter" else GaugeMetricFamily
    family = family_type(spec.full_name, spec.help, labels=spec.labels)
    for *labels, number in rows:
        family.add_metric(labels, float(number))
    return family


def _read_staleness(tables: Mapping[str, StaleCounts]) -> dict[str, Any]:
    ages = [(name, at, str(age_ms)) for name in tables for at, age_ms in enumerate(AGES_MS)]
    return {
        "read_samples": [(name, each.samples) for name, each in tables.items()],
        "estimated_reads": [(name, each.reads) for name, each in tables.items()],
        "unverified_reads": [(name, each.unverified) for name, each in tables.items()],
        "stale_reads": [(name, age, tables[name].stale[at]) for name, at, age in ages],
        "stale_reads_at_r1": [(name, age, tables[name].stale_at_r1[at]) for name, at, age in ages],
    }


def _read_vitals(vitals: Vitals) -> dict[str, Any]:
    return {
        "disk_wait_seconds": vitals.disk_wait_s,
        "disk_probe_seconds": vitals.disk_sync_s,
        "disk_probe_failed": bool(vitals.disk_error),
        "quarantined_stores": len(vitals.quarantined),
        "paused_ratio": vitals.paused_share,
        "link_loss_ratio": list((vitals.packet_loss or {}).items()),
    }


def _read_links(links: list[LinkState]) -> dict[str, Any]:
    """Clients get only gauges: a sum over open connections would fall when one closes."""
    clients = [link for link in links if not link.peer]
    by_peer = {link.peer: link for link in links if link.peer}
    peers = [
        LinkState(node, *map(sum, zip(*(by_peer[each][1:] for each in workers), strict=True)))
        for node, workers in group_by_node(by_peer).items()
    ]
    messages, traffic = [], []
    for link in peers:
        messages += [(link.peer, "in", link.messages_in), (link.peer, "out", link.messages_out)]
        traffic += [(link.peer, "in", link.bytes_in), (link.peer, "out", link.bytes_out)]
    return {
        "clients": len(clients),
        "client_queued_bytes": sum(link.queued_bytes for link in clients),
        "link_up": [(link.peer, 1) for link in peers],
        "link_queued_bytes": [(link.peer, link.queued_bytes) for link in peers],
        "link_messages": messages,
        "link_bytes": traffic,
    }


def _merge_transit_times(times: Mapping[NodeId, Histogram]) -> list[tuple[NodeId, Histogram]]:
    merged: dict[NodeId, Histogram] = {}
    for peer, histogram in times.items():
        total = merged.setdefault(node_of(peer), Histogram(histogram.bounds))
        total.counts = [*map(sum, zip(total.counts, histogram.counts, strict=True))]
        total.sum += histogram.sum
    return list(merged.items())


def _read_members(workers: list[MemberState]) -> dict[str, Any]:
    """Each node is represented by the worker that is in the worst state."""
    by_peer = {worker.peer: worker for worker in workers}

    def rank(worker: MemberState) -> tuple[bool, int]:
        return not worker.answers, STATUS_NAMES.index(worker.state)

    members = [
        max(map(by_peer.__getitem__, names), key=rank)._replace(peer=node)
        for node, names in group_by_node(by_peer).items()
    ]
    return {
        "member_state": [
            (member.peer, state, member.state == state)
            for member in members
            for state in STATUS_NAMES
        ],
        "clock_ahead_seconds": [
            (member.peer, member.clock_ahead_ms / MS_PER_S) for member in members
        ],
        "members_unreachable": sum(not member.answers for member in members),
        "members_flapping": sum(member.answers and member.state == "suspect" for member in members),
    }
