"""Builds the model's input from a running cluster's link and storage latency histograms."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from dynamo.model.types import PartitionId
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.http import fetch_page, parse_samples
from dynamo_bench.tuning.pbs.fits import Buckets, Samples
from dynamo_bench.tuning.pbs.store import ClusterModel
from dynamo_client import connect

LINK_BUCKET = "dynamo_link_journey_seconds_bucket"
OPERATION_BUCKET = "dynamo_operation_seconds_bucket"
SAMPLES_MIN = 100

Histograms: TypeAlias = dict[str, dict[float, float]]
"""Cumulative counts by upper bound in seconds, per peer; the key "" holds local write latency."""


async def observe_cluster(seeds: str, n: int, seconds: float) -> ClusterModel:
    """Observe the cluster for `seconds`, or use totals since node start if 0.

    Raises CannotMeasure or DynamoError.
    """
    async with connect(seeds) as database:
        nodes, ring = (await database.status())["nodes"], database.ring()
    if n > len(nodes):
        raise CannotMeasure(f"{len(nodes)} nodes cannot hold {n} copies; lower N")
    pages = await _scrape_all(nodes)
    if seconds:
        await asyncio.sleep(seconds)
        later = await _scrape_all(nodes)
        pages = {name: subtract_histograms(pages[name], later[name]) for name in nodes}
    ring = ring.at(ring.epoch, max(n, ring.n_max))
    owners = [ring.preference_list(PartitionId(at), n) for at in range(ring.partitions)]
    return build_cluster_model(pages, owners)


def build_cluster_model(
    pages: Mapping[str, Histograms], owners: Sequence[Sequence[str]]
) -> ClusterModel:
    """Raises CannotMeasure if any histogram has too few samples."""
    number = {name: at for at, name in enumerate(pages)}
    return ClusterModel(
        [[number[name] for name in replicas] for replicas in owners],
        [
            [
                Samples((0.0,))
                if to == sender
                else _to_buckets(buckets, sender, f"{sender} to {to}")
                for to, buckets in pages.items()
            ]
            for sender in pages
        ],
        [_to_buckets(buckets, "", f"arrival to disk on {name}") for name, buckets in pages.items()],
    )


def parse_histograms(text: str) -> Histograms:
    parsed: Histograms = defaultdict(dict)
    for sample in parse_samples(text, lambda line: LINK_BUCKET in line or '"replica_put"' in line):
        labels = sample.labels
        if sample.name == LINK_BUCKET:
            parsed[labels["peer"]][float(labels["le"])] = sample.value
        elif sample.name == OPERATION_BUCKET and labels["outcome"] == "ok":
            parsed[""][float(labels["le"])] = sample.value
    return parsed


async def _scrape_all(nodes: Mapping[str, Mapping[str, object]]) -> dict[str, Histograms]:
    pages = await asyncio.gather(*(_scrape(name, status) for name, status in nodes.items()))
    return dict(zip(nodes, pages, strict=True))


async def _scrape(name: str, status: Mapping[str, object]) -> Histograms:
    host, _, _ = str(status["address"]).rpartition(":")
    port = status.get("metrics_port")
    text = await fetch_page(host.strip("[]"), port, "/metrics") if isinstance(port, int) else None
    if text is None:
        raise CannotMeasure(f"{name} does not serve metrics at {host}:{port}")
    return parse_histograms(text)


def subtract_histograms(before: Histograms, after: Histograms) -> Histograms:
    return {
        peer: {
            bound: count - before.get(peer, {}).get(bound, 0) for bound, count in buckets.items()
        }
        for peer, buckets in after.items()
    }


def _to_buckets(buckets: Histograms, peer: str, label: str) -> Buckets:
    cumulative = buckets.get(peer, {})
    counts = [
        now - before
        for now, before in zip(cumulative.values(), (0, *cumulative.values()), strict=False)
    ]
    if sum(counts) < SAMPLES_MIN:
        raise CannotMeasure(
            f"only {sum(counts):.0f} delay samples for {label}, fewer than {SAMPLES_MIN}: "
            "generate some load first (`dynamo-bench run`)"
        )
    *bounds_ms, _ = (bound * 1000 for bound in cumulative)
    return Buckets((*bounds_ms, 2 * bounds_ms[-1]), tuple(counts))
