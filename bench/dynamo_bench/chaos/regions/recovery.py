"""What a fault cost: the time without service (RTO) and the lost writes (RPO)."""

from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import NamedTuple

from dynamo_bench.chaos.regions.cluster import REGIONS
from dynamo_bench.chaos.regions.history import SERVICES, ClientHistory, Service
from dynamo_bench.chaos.regions.schedule import RegionFault

RTO_S_MAX = 10.0
SAMPLE_MARGIN_S = 1.0
"""Covers the time between two samples of a client's region."""


class Outage(NamedTuple):
    """A fault as it happened. A destruction ends after the eviction."""

    fault: RegionFault
    began: float
    ended: float


class Destruction(NamedTuple):
    region: str
    at: float
    watermark: float
    """The survivors reported that they have all of its writes until then."""

    def may_lose(self, client: ClientHistory, began: float, ended: float) -> bool:
        """Return whether the reported lag allows the loss of this write to a local table."""
        return (
            ended >= self.watermark
            and began <= self.at
            and any(
                region == self.region and began - SAMPLE_MARGIN_S <= at <= ended + SAMPLE_MARGIN_S
                for at, region in client.regions
            )
        )


class Rpo(NamedTuple):
    reported_s: float
    """The lag at the moment of destruction."""
    measured_s: float
    """The age of the oldest lost write at that moment."""
    lost: int
    """Among the new items and increments, whose effects can be counted."""


def list_required(fault: RegionFault, region: str) -> tuple[Service, ...]:
    """Return the services that a region's client must have during the fault."""
    is_cut_off = region == fault.region and fault.kind in ("partition", "one-way")
    return ("local",) if is_cut_off else SERVICES


def measure_rto(outage: Outage, clients: Mapping[str, ClientHistory]) -> dict[Service, float]:
    """Return, by service, the longest time in which some client had no successful write."""
    longest = dict.fromkeys(SERVICES, 0.0)
    for region in REGIONS:
        for service in list_required(outage.fault, region):
            attempts = clients[region].attempts
            ends = (each.ended for each in attempts if (each.kind, each.status) == (service, "ok"))
            longest[service] = max(longest[service], _find_longest_gap(outage, ends))
    return longest


def _find_longest_gap(outage: Outage, times: Iterable[float]) -> float:
    inside = sorted(at for at in times if outage.began < at < outage.ended)
    return max(b - a for a, b in pairwise([outage.began, *inside, outage.ended]))
