"""Reads the model's input from the metrics of a running cluster."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping

from dynamo.model.types import PartitionId
from dynamo.staleness.histograms import Histograms, TooFewSamples, build_cluster_model
from dynamo.staleness.regions import RegionalModel
from dynamo.staleness.store import ClusterModel
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.http import fetch_page, parse_samples
from dynamo_client import connect

STATUS_TIMEOUT_MS = 3000
SCRAPE_ATTEMPTS = 3
LINK_BUCKET = "dynamo_link_journey_seconds_bucket"
OPERATION_BUCKET = "dynamo_operation_seconds_bucket"


async def observe_model(seeds: str, n: int, seconds: float) -> ClusterModel | RegionalModel:
    """Observe the cluster for `seconds`, or use totals since node start if 0.

    Unreachable nodes are dead in the model. Raises CannotMeasure or DynamoError.
    """
    async with connect(seeds, timeout_ms=STATUS_TIMEOUT_MS) as database:
        members, ring = (await database.status())["nodes"], database.ring()
    if n > len(members):
        raise CannotMeasure(f"{len(members)} nodes cannot hold {n} copies; lower N")
    nodes = {name: status for name, status in members.items() if status["state"] != "unreachable"}
    pages = await _scrape_all(nodes)
    if seconds:
        await asyncio.sleep(seconds)
        later = await _scrape_all(nodes)
        pages = {name: subtract_histograms(pages[name], later[name]) for name in nodes}
    owners = [ring.preference_list(PartitionId(at), n) for at in range(ring.partitions)]
    dead = [name for name in members if name not in nodes]
    try:
        model = build_cluster_model(pages, owners, dead)
    except TooFewSamples as error:
        raise CannotMeasure(f"{error}: generate some load first (`dynamo-bench run`)") from None
    if len(ring.regions) < 2:
        return model
    number = {name: at for at, name in enumerate([*pages, *dead])}
    lists = {
        name: [[number[node] for node in each[:holders]] for each in ring.of_region(name).owners]
        for name, holders in ring.count_holders().items()
    }
    return RegionalModel(model, lists)


async def observe_cluster(seeds: str, n: int, seconds: float) -> ClusterModel:
    """Like `observe_model`; of a cluster with regions, the oldest one."""
    model = await observe_model(seeds, n, seconds)
    return model.nodes if isinstance(model, RegionalModel) else model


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
    if isinstance(port, int):
        for _ in range(SCRAPE_ATTEMPTS):
            if (text := await fetch_page(host.strip("[]"), port, "/metrics")) is not None:
                return parse_histograms(text)
    raise CannotMeasure(f"{name} does not serve metrics at {host}:{port}")


def subtract_histograms(before: Histograms, after: Histograms) -> Histograms:
    return {
        peer: {
            bound: count - before.get(peer, {}).get(bound, 0) for bound, count in buckets.items()
        }
        for peer, buckets in after.items()
    }
