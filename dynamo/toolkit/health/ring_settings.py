"""Compares each member's place in the ring with its own configuration."""

import shlex
from collections.abc import Iterator
from math import isclose

from dynamo.ring.hosts import Location
from dynamo.ring.workers import count_workers
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names


def check_ring_settings(cluster: ClusterReport) -> Iterator[Finding]:
    """A wrong host or zone endangers data. A weight or a number of workers only shifts load."""
    configured = {name: host.ring_settings for name, host in cluster.hosts()}
    workers = count_workers(cluster.of_workers.rings.both[-1].members)
    differences, locations = [], []
    for name, host, zone, weight in cluster.rings.both[-1].members:
        if (own := configured.get(name)) is None:
            continue
        labels = ("zone", own.zone, zone), ("host", own.host, host)
        if wrong := [
            f"{kind} {wanted}, not {actual or 'none'}"
            for kind, wanted, actual in labels
            if wanted not in ("", actual)
        ]:
            differences.append(f"{name} ({'; '.join(wrong)})")
            locations.append(Location(name, own.host or host, own.zone or zone))
        if not isclose(own.weight, weight):
            yield Finding(
                "note",
                f"{name} has the weight {weight:g} in the ring, and {own.weight:g} in its file",
                f"Edit the file, or run `dynamo member commit weight {name} {own.weight:.12g}`.",
                name,
            )
        if own.workers not in (0, workers[name]):
            yield Finding(
                "note",
                f"{name} should have {own.workers} workers, but the ring lists {workers[name]}",
                "The node changes the ring by itself. Its log says what it waits for.",
                name,
            )
    if locations:
        yield Finding(
            "warning",
            "The ring does not have the configured place of these nodes, so one failure may take "
            f"more replicas than predicted: {format_names(differences)}",
            f"Run `dynamo member commit hosts {shlex.join(map(str, locations))}` to correct the "
            "ring while the cluster serves. If the ring is right, correct the nodes' settings.",
        )
