"""Reads the model's input from the nodes of a running cluster. A node's workers count as one."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping
from functools import partial
from math import ceil, inf

from dynamo.model.types import PartitionId
from dynamo.model.workers import node_of
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.reports import fetch_report
from dynamo.toolkit.health.workers import merge_reports
from dynamo.toolkit.staleness import histograms
from dynamo.toolkit.staleness.histograms import Histograms, TooFewSamples, build_cluster_model
from dynamo.toolkit.staleness.regions import RegionalModel
from dynamo.toolkit.staleness.store import ClusterModel
from dynamo.util.addresses import format_address
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_client import Database, connect

STATUS_TIMEOUT_MS = 3000
OWN_SAMPLES_MIN = 10
"""With so many samples a link shows its own distance, which the pooled ones would hide."""

Pages = dict[str, Histograms]
"""The histograms of each reachable node."""


class ClusterIdle(CannotMeasure):
    """The nodes have measured too few delays for the model."""

    def __init__(self, lacking: str, remedy: str) -> None:
        super().__init__(f"the nodes have timed too few writes for the model ({lacking}); {remedy}")
        self.lacking = lacking


async def observe_model(seeds: str, n: int, seconds: float) -> ClusterModel | RegionalModel:
    """Observe the cluster for `seconds`, or use totals since node start if 0.

    Unreachable nodes are dead in the model. Raises CannotMeasure or DynamoError.
    """
    async with connect(seeds, timeout_ms=STATUS_TIMEOUT_MS) as database:
        cluster = await fetch_delays(database)
        pages = read_pages(cluster)
        if seconds:
            await asyncio.sleep(seconds)
            cluster = await fetch_delays(database)
            later = read_pages(cluster).items()
            pages = {at: subtract_histograms(pages.get(at, {}), page) for at, page in later}
    return build_model(cluster, pages, n)


async def observe_cluster(seeds: str, n: int, seconds: float) -> ClusterModel:
    """Like `observe_model`; of a cluster with regions, the oldest one."""
    model = await observe_model(seeds, n, seconds)
    return model.nodes if isinstance(model, RegionalModel) else model


async def fetch_delays(db: Database) -> ClusterReport:
    """Return the report that `dynamo doctor` works from, with each member's delays."""
    view = db.view()
    names = [name for name in view.rings.members if name in view.addresses]
    reports = await asyncio.gather(
        *(
            fetch_report(partial(db.ask, at), format_address(*view.addresses[at]), with_delays=True)
            for at in names
        )
    )
    nodes = {str(name): report for name, report in zip(names, reports, strict=True)}
    addresses = {str(name): view.addresses[name][0] for name in names}
    return merge_reports(ClusterReport(view.rings, list(view.tables.values()), nodes, addresses))


def read_pages(cluster: ClusterReport) -> Pages:
    """Raises CannotMeasure if no node responded."""
    pages: Pages = {}
    for name, node in cluster.of_workers.nodes.items():
        for peer, buckets in node.diagnostics.delays.items():
            page = pages.setdefault(node_of(name), {})
            counts = {inf if ms is None else ms / 1000: count for ms, count in buckets}
            page[node_of(peer)] = add_histograms([page.get(node_of(peer), {}), counts])
    if not pages:
        reasons = "; ".join(f"{name}: {node.reason}" for name, node in cluster.nodes.items())
        raise CannotMeasure(f"no node reported its delays ({reasons})")
    return pages


def build_model(cluster: ClusterReport, pages: Pages, n: int) -> ClusterModel | RegionalModel:
    """Nodes are numbered in the order of `pages`, then the dead. Raises CannotMeasure."""
    ring = cluster.rings.ring
    if n > ring.holders:
        raise CannotMeasure(f"{ring.holders} nodes cannot hold {n} copies; lower N")
    owners = [ring.preference_list(PartitionId(at), n) for at in range(ring.partitions)]
    dead = [name for name in cluster.nodes if name not in pages]
    zones = {str(each.node): (cluster.region_of(each.node), each.zone) for each in cluster.members}
    try:
        model = build_cluster_model(pool_sparse(pages, zones), owners, dead)
    except TooFewSamples as error:
        remedy = "use `dynamo-bench tune --trial`, or generate load with `dynamo-bench run`"
        if ring.holders == 1:
            remedy = "one node has no replicas to time, so measure it with `dynamo-bench run`"
        raise ClusterIdle(str(error), remedy) from None
    if len(ring.regions) < 2:
        return model
    number = {name: at for at, name in enumerate([*pages, *dead])}
    lists = {
        name: [[number[node] for node in each[:holders]] for each in ring.of_region(name).owners]
        for name, holders in ring.count_holders().items()
    }
    return RegionalModel(model, lists)


def pool_sparse(pages: Pages, zones: Mapping[str, object]) -> Pages:
    """Give a link with hardly any samples those of all links between the same zones.

    Nodes that share no partition exchange little. A disk gets the samples of all disks. Copies are
    spread over zones, so all links within one may be quiet; they count as its fastest link out.
    """

    def classify(node: str, peer: str) -> object:
        return (zones.get(node), zones.get(peer)) if peer else ""

    alike = defaultdict(list)
    for node, page in pages.items():
        for peer in page.keys() - {node}:
            alike[classify(node, peer)].append(page[peer])
    pooled = {kind: add_histograms(each) for kind, each in alike.items()}
    for zone in set(zones.values()):
        outward = [pooled.get((zone, other), {}) for other in set(zones.values()) - {zone}]
        if not _is_enough(pooled.get((zone, zone), {})) and any(map(_is_enough, outward)):
            pooled[zone, zone] = max(filter(_is_enough, outward), key=_rate_speed)

    def select(node: str, peer: str) -> dict[float, float]:
        own, pool = pages[node].get(peer, {}), pooled.get(classify(node, peer), {})
        if _is_enough(own):
            return own
        if peer and own.get(inf, 0) >= OWN_SAMPLES_MIN and _is_enough(pool):
            factor = ceil(histograms.SAMPLES_MIN / own[inf])
            return {bound: factor * count for bound, count in own.items()}
        return pool

    return {node: {peer: select(node, peer) for peer in ("", *pages)} for node in pages}


def _is_enough(counts: Mapping[float, float]) -> bool:
    return counts.get(inf, 0) >= histograms.SAMPLES_MIN


def _rate_speed(counts: Mapping[float, float]) -> float:
    """The counts are cumulative, so shorter delays give a higher sum."""
    return sum(counts.values()) / counts[inf]


def subtract_histograms(before: Histograms, after: Histograms) -> Histograms:
    return {
        peer: {
            bound: count - before.get(peer, {}).get(bound, 0) for bound, count in buckets.items()
        }
        for peer, buckets in after.items()
    }


def add_histograms(parts: Iterable[Mapping[float, float]]) -> dict[float, float]:
    """Nodes of different releases may have different bounds."""
    parts = list(parts)
    return {
        bound: sum(max((c for b, c in part.items() if b <= bound), default=0) for part in parts)
        for bound in sorted({bound for part in parts for bound in part})
    }
