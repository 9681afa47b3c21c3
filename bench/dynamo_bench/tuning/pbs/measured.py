"""What a running cluster knows of its own delays, as the model wants it.

    seeds ─▶ status: members, ring, where each serves its metrics
          ─▶ /metrics of each: journeys from every peer · arrival of a write until it is durable

The histograms count from the start of each process; what two looks differ by happened in between.
"""

import asyncio
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TypeAlias

from dynamo.model.types import PartitionId
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.http import page, parse_samples
from dynamo_bench.tuning.pbs.fits import Buckets, Samples
from dynamo_bench.tuning.pbs.store import Store
from dynamo_client import connect

LINK_BUCKET = "dynamo_link_journey_seconds_bucket"
OPERATION_BUCKET = "dynamo_operation_seconds_bucket"
LEAST = 100
"""Fewer delays of one kind than this say nothing of its tail, and little of its middle."""

Histograms: TypeAlias = dict[str, dict[float, float]]
"""By peer, or empty for writes stored here: how many were at or below each bound, in s."""


async def store_at(seeds: str, n: int, seconds: float) -> Store:
    """The cluster as it is in the next so many seconds (0: as it was since its nodes started), for
    items with N replicas. Raises CannotMeasure, DynamoError."""
    async with connect(seeds) as database:
        nodes, ring = (await database.status())["nodes"], database.ring()
    if n > len(nodes):
        raise CannotMeasure(f"{len(nodes)} nodes cannot hold {n} copies")
    pages = await _pages(nodes)
    if seconds:
        await asyncio.sleep(seconds)
        later = await _pages(nodes)
        pages = {name: since(pages[name], later[name]) for name in nodes}
    ring = ring.at(ring.epoch, max(n, ring.n_max))
    owners = [ring.preference_list(PartitionId(at), n) for at in range(ring.partitions)]
    return store_of(pages, owners)


def store_of(pages: Mapping[str, Histograms], owners: Sequence[Sequence[str]]) -> Store:
    """The same from what each node has noted. Raises CannotMeasure if one has noted too little."""
    number = {name: at for at, name in enumerate(pages)}
    return Store(
        [[number[name] for name in replicas] for replicas in owners],
        [
            [
                Samples((0.0,)) if to == sender else _delays(seen, sender, f"{sender} to {to}")
                for to, seen in pages.items()
            ]
            for sender in pages
        ],
        [_delays(seen, "", f"arrival to disk on {name}") for name, seen in pages.items()],
    )


def histograms(text: str) -> Histograms:
    """What a page of metrics says of delays."""
    found: Histograms = defaultdict(dict)
    for sample in parse_samples(text, lambda line: LINK_BUCKET in line or '"replica_put"' in line):
        labels = sample.labels
        if sample.name == LINK_BUCKET:
            found[labels["peer"]][float(labels["le"])] = sample.value
        elif sample.name == OPERATION_BUCKET and labels["outcome"] == "ok":
            found[""][float(labels["le"])] = sample.value
    return found


async def _pages(nodes: Mapping[str, Mapping[str, object]]) -> dict[str, Histograms]:
    pages = await asyncio.gather(*(_histograms(name, told) for name, told in nodes.items()))
    return dict(zip(nodes, pages, strict=True))


async def _histograms(name: str, told: Mapping[str, object]) -> Histograms:
    host, _, _ = str(told["address"]).rpartition(":")
    port = told.get("metrics_port")
    text = await page(host.strip("[]"), port, "/metrics") if isinstance(port, int) else None
    if text is None:
        raise CannotMeasure(f"{name} shows no metrics at {host}:{port}")
    return histograms(text)


def since(before: Histograms, after: Histograms) -> Histograms:
    """What was noted between two looks."""
    return {
        which: {bound: count - before.get(which, {}).get(bound, 0) for bound, count in seen.items()}
        for which, seen in after.items()
    }


def _delays(seen: Histograms, which: str, way: str) -> Buckets:
    below = seen.get(which, {})
    counts = [
        now - before for now, before in zip(below.values(), (0, *below.values()), strict=False)
    ]
    if sum(counts) < LEAST:
        raise CannotMeasure(
            f"only {sum(counts):.0f} delays are known of {way}, fewer than {LEAST}: "
            "let the cluster work a while (`dynamo-bench run`)"
        )
    *bounds_ms, _ = (bound * 1000 for bound in below)
    return Buckets((*bounds_ms, 2 * bounds_ms[-1]), tuple(counts))
