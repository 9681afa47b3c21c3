"""The named workloads.

    ycsb-a   read 50, update 50                  session store
    ycsb-b   read 95, update 5                   tags of photos
    ycsb-c   read                                profiles that others write
    ycsb-d   read the latest 95, insert 5        status of friends
    ycsb-e   scan 95, insert 5                   posts of a thread
    ycsb-f   read 50, read and write 50          records that their users change

See Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", 2010. Values are opaque, so an
update writes the whole record. `put`, `get` and `mixed` cycle through all items; `cart`, `session`
and `catalog` derive from invoices (`tuning/workloads/shopping.py`).
"""

from collections.abc import Mapping
from typing import NamedTuple

from dynamo_bench.harness.workloads import Distribution, Workload
from dynamo_bench.harness.workloads.actions import SCAN_ITEMS, Order, Profile

ZIPF = 0.99
"""Item i is chosen 1 / i^ZIPF times as often as the first. Raising it: hotter keys."""
YCSB_BYTES = 10 * 100
PLAIN_BYTES = 1024
POSTS = 100
"""Initial items per scanned key."""
TRACE: Workload = "trace"
"""Samples from the statistics of a trace."""
REPLAY: Workload = "replay"
"""Follows a trace exactly, and so has no profile."""
_ORDERS: Mapping[Distribution, Order] = {
    "latest": "latest",
    "exponential": "latest",
    "sequential": "sequential",
}


class HotSet(NamedTuple):
    """A share of the items, and the share of the requests that it gets."""

    items: float
    requests: float


HOT_SETS: Mapping[Distribution, HotSet] = {
    "hotspot": HotSet(0.2, 0.8),
    "exponential": HotSet(6 / 7, 0.95),
}
"""YCSB's defaults. With `exponential`, the newest items are the hot ones."""


class Mix(NamedTuple):
    shares: Mapping[str, float]
    distribution: Distribution = "zipfian"
    value_bytes: int = YCSB_BYTES
    scan_items: int = SCAN_ITEMS
    hot: HotSet | None = None
    """None selects the distribution's entry in `HOT_SETS`."""


MIXES: dict[Workload, Mix] = {
    "put": Mix({"update": 1}, "sequential", PLAIN_BYTES),
    "get": Mix({"read": 1}, "sequential", PLAIN_BYTES),
    "mixed": Mix({"read": 0.5, "update": 0.5}, "sequential", PLAIN_BYTES),
    "ycsb-a": Mix({"read": 0.5, "update": 0.5}),
    "ycsb-b": Mix({"read": 0.95, "update": 0.05}),
    "ycsb-c": Mix({"read": 1}),
    "ycsb-d": Mix({"read": 0.95, "insert": 0.05}, "latest"),
    "ycsb-e": Mix({"scan": 0.95, "insert": 0.05}),
    "ycsb-f": Mix({"read": 0.5, "modify": 0.5}),
}


def build_mix_profile(
    name: Workload | Mix,
    keys: int,
    value_bytes: int | None = None,
    distribution: Distribution | None = None,
) -> Profile:
    """Build the profile of one of `MIXES`; None selects its default."""
    mix = name if isinstance(name, Mix) else MIXES[name]
    chosen = distribution or mix.distribution
    weights = _weigh(chosen, keys, mix.hot if chosen == mix.distribution else None)
    order = _ORDERS.get(chosen, "drawn")
    threads = max(1, keys // max(POSTS, mix.scan_items)) if "scan" in mix.shares else 0
    return Profile(
        mix.shares, [value_bytes or mix.value_bytes] * keys, weights, order, threads, mix.scan_items
    )


def _weigh(distribution: Distribution, keys: int, hot: HotSet | None) -> list[float]:
    if distribution not in HOT_SETS:
        skew = ZIPF if distribution in ("zipfian", "latest") else 0.0
        return [rank**-skew for rank in range(1, keys + 1)]
    items, requests = hot or HOT_SETS[distribution]
    if distribution == "exponential":
        return [(1 - requests) ** (rank / (items * keys)) for rank in range(keys)]
    count = int(items * keys)
    if count in (0, keys):
        return [1.0] * keys
    return [requests / count] * count + [(1 - requests) / (keys - count)] * (keys - count)
