"""Compares each member's place in the ring with the settings with which it was started.

A setting that a commit has overridden is never prescribed (`dynamo.membership.own_settings`).
"""

import shlex
from collections.abc import Iterator
from math import isclose

from msgspec.structs import replace

from dynamo.ring.hosts import Location
from dynamo.ring.ring import Member
from dynamo.ring.workers import count_workers
from dynamo.toolkit.health.findings import ClusterReport, Finding
from dynamo.toolkit.health.loss_summary import format_names
from dynamo.toolkit.health.reports import RingSettings


def check_ring_settings(cluster: ClusterReport) -> Iterator[Finding]:
    """A wrong host or zone endangers data. A weight or a number of workers only shifts load."""
    configured = {name: host.ring_settings for name, host in cluster.hosts()}
    workers = count_workers(cluster.of_workers.rings.both[-1].members)
    differences, locations, outdated = [], [], []
    for name, host, zone, weight in cluster.rings.both[-1].members:
        if (own := configured.get(name)) is None:
            continue
        own, overridden = _apply_commits(own, Member(name, host, zone, weight))
        if overridden:
            outdated.append(f"{name} ({', '.join(overridden)})")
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
                f"{name} has the weight {weight:g} in the ring, but started with {own.weight:g}",
                "Put the weight that you want in cluster.yml, and apply that file with "
                "`dynamo member commit --config FILE`.",
                name,
            )
        if own.workers not in (0, workers[name]):
            yield Finding(
                "note",
                f"{name} should have {own.workers} workers, but the ring lists {workers[name]}",
                "The node changes the ring by itself. Its log says what it waits for.",
                name,
            )
    if outdated:
        yield Finding(
            "note",
            f"A commit has changed settings with which nodes started: {format_names(outdated)}",
            "Make sure that their cluster.yml has the new values. They need no restart.",
        )
    if locations:
        yield Finding(
            "warning",
            "The ring does not have the configured place of these nodes, so one failure may take "
            f"more replicas than predicted: {format_names(differences)}",
            f"Run `dynamo member commit hosts {shlex.join(map(str, locations))}` to correct the "
            "ring while the cluster serves. If the ring is right, correct the nodes' settings.",
        )


def _apply_commits(own: RingSettings, member: Member) -> tuple[RingSettings, list[str]]:
    """Return the settings with the ring's values for the overridden ones, and which differed."""
    committed = {
        name: getattr(member, name)
        for name in ("host", "zone", "weight")
        if name in own.overridden and getattr(own, name) not in ("", getattr(member, name))
    }
    return replace(own, **committed), [*committed]
