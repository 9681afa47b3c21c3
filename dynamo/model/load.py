"""What one member reports about its load. Every field has a default.

Members count disjoint requests and partitions, so their reports add up to the cluster's.

See design/security.md#load-figures.
"""

from collections.abc import Iterable, Mapping
from math import log2
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct

from dynamo.model.stale_reads import StaleCounts

READ: Final = "read"
WRITE: Final = "write"
QUERY: Final = "query"
REPLICA_READ: Final = "replica_read"
"""A read that a client sends straight to the replicas. It is counted as a READ, but timed apart."""

WINDOW_S_MIN: Final = 2
WINDOW_S_MAX: Final = 60
LOG_LEVELS: Final = ("debug", "info", "warning")

BUCKETS_PER_DOUBLING: Final = 8
"""A bucket's midpoint is then within 4.5 % of its values."""
_UNITS: Final = 1024.0
"""Values below 1 / _UNITS share the first bucket."""

Distribution: TypeAlias = dict[int, float]
"""Weight by `find_bucket`."""


class Caller(NamedTuple):
    """The sender of a request. `program` is what the client calls itself."""

    host: str = ""
    program: str = ""
    user: str = ""


class Wait(NamedTuple):
    """What a slow request mostly waited for. `docs/reference/monitoring.md` has the phases."""

    phase: str
    nodes: tuple[str, ...]


class KeyCount(Struct, frozen=True, array_like=True):
    """An estimate of one item's requests. A query counts for its partition key alone."""

    key: bytes
    sort_key: bytes
    count: float
    variance: float


class TableTraffic(Struct, omit_defaults=True):
    """The requests to one table, as counts or per second."""

    counts: dict[str, float] = {}
    latency_ms: dict[str, Distribution] = {}
    value_bytes: Distribution = {}
    keys: list[KeyCount] = []
    forgotten: float = 0.0
    """The most that a key's count lacks, because only the hottest keys are kept."""
    staleness: StaleCounts | None = None
    visibility: StaleCounts | None = None
    """The sampled gets and the sampled writes, always as counts."""

    def keep_keys(self, count: int) -> None:
        """Forget all but the first keys, which must be sorted."""
        if len(self.keys) > count:
            self.forgotten += self.keys[count].count
            del self.keys[count:]


Period: TypeAlias = tuple[dict[int, TableTraffic], list[tuple[Caller, float]]]
"""The counts of one period, by table id and by caller."""


class RankedItem(Struct, frozen=True, array_like=True):
    """An item with its size in bytes, or its number of siblings."""

    amount: int
    key: bytes
    sort_key: bytes


class TableContents(Struct, omit_defaults=True):
    """The live items in those partitions of a table that a member has counted."""

    partitions: int = 0
    items: int = 0
    bytes: int = 0
    value_bytes: Distribution = {}
    largest: list[RankedItem] = []
    most_siblings: list[RankedItem] = []
    age_s: float = 0.0


class SlowRequest(Struct, frozen=True):
    """A request that took `took_ms` on `node`, mostly in `phase`, waiting for `waited_for`."""

    time_ms: int = 0
    node: str = ""
    operation: str = ""
    table: str = ""
    key: bytes | None = None
    """None for a scan, and for a key that the reader may not see."""
    sort_key: bytes = b""
    items: int = 1
    """Above 1 for a batch, of which `key` is the first."""
    took_ms: float = 0.0
    phase: str = ""
    waited_for: tuple[str, ...] = ()
    failed: bool = False
    host: str = ""
    program: str = ""
    user: str = ""


class MemberLoad(Struct, frozen=True):
    """The content of a LoadResponse. Requests are per second; tables have their stored names."""

    seconds: float = 0.0
    traffic: dict[str, TableTraffic] = {}
    contents: dict[str, TableContents] = {}
    is_counting: bool = False
    callers: list[tuple[Caller, float]] = []
    slow: list[SlowRequest] = []
    slow_ms: float = 0.0
    log_level: str = ""
    catching_up: list[str] = []
    """The tables in which the member may lack writes."""


def find_bucket(value: float) -> int:
    scaled = value * _UNITS
    return int(log2(scaled) * BUCKETS_PER_DOUBLING) + 1 if scaled >= 1.0 else 0


def compute_midpoint(bucket: int) -> float:
    return 2 ** ((bucket - 0.5) / BUCKETS_PER_DOUBLING) / _UNITS if bucket else 0.0


def add_weights[T](total: dict[T, float], more: Mapping[T, float], scale: float = 1.0) -> None:
    for name, weight in more.items():
        total[name] = total.get(name, 0.0) + weight * scale


def sum_traffic(parts: Iterable[TableTraffic], scale: float = 1.0) -> TableTraffic:
    """Add up the traffic of several periods or members. The keys are sorted, hottest first."""
    total = TableTraffic()
    keys: dict[tuple[bytes, bytes], tuple[float, float]] = {}
    for part in parts:
        total.forgotten += part.forgotten * scale
        if part.staleness is not None:
            total.staleness = total.staleness or StaleCounts()
            total.staleness.add(part.staleness)
        if part.visibility is not None:
            total.visibility = total.visibility or StaleCounts()
            total.visibility.add(part.visibility)
        add_weights(total.counts, part.counts, scale)
        add_weights(total.value_bytes, part.value_bytes, scale)
        for operation, latency in part.latency_ms.items():
            add_weights(total.latency_ms.setdefault(operation, {}), latency, scale)
        for each in part.keys:
            count, variance = keys.get((each.key, each.sort_key), (0.0, 0.0))
            keys[each.key, each.sort_key] = count + each.count, variance + each.variance
    total.keys = [KeyCount(*name, n * scale, var * scale**2) for name, (n, var) in keys.items()]
    total.keys.sort(key=lambda each: -each.count)
    return total
