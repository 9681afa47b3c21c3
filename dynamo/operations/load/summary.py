"""The cluster's load: the sum of its members' reports, by the table names that users know."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from math import hypot, sqrt
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from dynamo.model.load import (
    QUERY,
    READ,
    WRITE,
    Caller,
    Distribution,
    MemberLoad,
    RankedItem,
    SlowRequest,
    TableContents,
    TableTraffic,
    add_weights,
    compute_midpoint,
    sum_traffic,
)
from dynamo.model.stale_reads import SAMPLES_MIN, StaleCounts, StaleShare, format_share
from dynamo.model.system_tables import map_visible_names

LISTED_MAX = 10
"""Keys of each kind per table, and clients and users."""
KEY_SHARES_MAX = 32
HOT_SHARE_MIN = 0.01
HOT_REQUESTS_MIN = 5
"""A hot key has this share of its table's requests, and this many in the window."""
ERROR_MAX = 0.1
"""A hot key is listed only if two standard errors of its rate are within this."""
SHARE_ERROR_MAX = 0.5
"""The same for `key_shares`, to which a distribution is fitted."""


class Latency(Struct, frozen=True):
    """Quantiles as the nodes measure them, to within 5 %. They omit the client's round trip."""

    p50_ms: float
    p99_ms: float


class HotItem(Struct, frozen=True):
    """A sampled estimate of an item's requests, and their share of the table's."""

    key: bytes
    sort_key: bytes
    per_s: float
    share: float


class LargeItem(Struct, frozen=True):
    """An item, with the size of its keys and values."""

    key: bytes
    sort_key: bytes
    bytes: int


class ConflictedItem(Struct, frozen=True):
    """An item with several siblings."""

    key: bytes
    sort_key: bytes
    siblings: int


class Staleness(Struct, frozen=True):
    """A table's staleness. Limits such as `tune --stale 0.1%@100ms` refer to `after_write`."""

    samples: int
    """The gets that were compared with all owners."""
    unverified_share: float
    """The gets for which too few owners answered. The intervals allow for all being stale."""
    by_age: tuple[StaleShare, ...]
    """Of all gets, those that missed a write of at least that age. It is low if writes are rare."""
    by_age_at_r1: tuple[StaleShare, ...]
    """What the same gets would have returned at R=1."""
    write_samples: int = 0
    """The writes that were followed to every reachable owner."""
    after_write: tuple[StaleShare, ...] = ()
    """Of the reads that start so long after a write's acknowledgement, those that can miss it.
    This is an upper bound, for a reader that asks the slowest owners."""
    after_write_at_r1: tuple[StaleShare, ...] = ()

    def describe_unverified(self) -> str:
        """Return `unverified_share` as a percentage, or `some` if the samples are too few."""
        return format_share(self.unverified_share) if self.samples >= SAMPLES_MIN else "some"


class TableLoad(Struct, frozen=True):
    """One table. Each item of a batch is a read or a write, and each page a query."""

    reads_per_s: float
    writes_per_s: float
    queries_per_s: float
    read_share: float | None
    """Of reads and queries among all requests; None without any."""
    latency: dict[str, Latency]
    """For those of `read`, `write`, `query` and `replica_read` that occurred."""
    items: int | None
    bytes: int | None
    """Of the keys and values of one copy. Both are None until a partition has been counted."""
    counted_share: float
    """The share of the partitions that was counted. Below 1, the table's item count and size are
    extrapolated. The largest items and the most siblings are then those of the counted
    partitions."""
    counted_age_s: float
    value_sizes: tuple[tuple[int, float], ...]
    """Ascending (bytes, share) of the values written in the window, or else of the stored ones."""
    key_shares: tuple[float, ...]
    """The estimated shares of the hottest keys, descending."""
    hottest: tuple[HotItem, ...]
    largest: tuple[LargeItem, ...]
    most_siblings: tuple[ConflictedItem, ...]
    is_internal: bool
    staleness: Staleness | None = None
    """None without a sample, as for a strong table."""
    catching_up: tuple[str, ...] = ()
    """The members that may lack writes. Reads that could miss a write ask them last."""


class ClientRate(Struct, frozen=True):
    """A client process. Without a `host`, the user's clients that were too many to tell apart."""

    host: str
    program: str
    user: str
    per_s: float


class UserRate(Struct, frozen=True):
    """The requests of all of a user's clients."""

    user: str
    per_s: float


class LogSettings(Struct, frozen=True):
    """A member's log level, and the duration from which it logs a request as slow."""

    level: str
    slow_ms: float


class LoadReport(Struct, frozen=True):
    """The load of the last `seconds`, as far as the caller may see it."""

    seconds: float
    tables: dict[str, TableLoad]
    clients: tuple[ClientRate, ...]
    users: tuple[UserRate, ...]
    """The busiest ones, over all tables."""
    slow: tuple[SlowRequest, ...]
    """Each member's latest slow requests, of any age, newest first."""
    members: dict[str, LogSettings]
    missing: dict[str, str]
    """The members without a report, each with the reason. The rates lack their requests."""


def summarize_load(
    reports: Mapping[str, MemberLoad | str], stored: Collection[str], partitions: int
) -> LoadReport:
    """Add up the reports of a cluster with the `stored` tables. A string is a reason for none."""
    members = {name: each for name, each in reports.items() if isinstance(each, MemberLoad)}
    seconds = max((each.seconds for each in members.values()), default=0.0)
    names = {table: name for name, table in map_visible_names(stored).items()}
    tables = {}
    for table in sorted({name for each in members.values() for name in each.traffic}):
        holders = [each for each in members.values() if table in each.traffic]
        traffic = sum_traffic(each.traffic[table] for each in holders)
        contents = [each.contents[table] for each in holders]
        load = _summarize_table(traffic, contents, seconds, partitions)
        behind = tuple(sorted(at for at, each in members.items() if table in each.catching_up))
        tables[names.get(table, table)] = replace(
            load, is_internal=table not in names, catching_up=behind
        )
    callers: dict[Caller, float] = {}
    users: dict[str, float] = {}
    for report in members.values():
        for caller, per_s in report.callers:
            add_weights(callers, {caller: per_s})
            add_weights(users, {caller.user: per_s} if caller.user else {})
    slow = [entry for each in members.values() for entry in each.slow]
    slow.sort(key=lambda entry: -entry.time_ms)
    return LoadReport(
        round(seconds, 1),
        dict(sorted(tables.items())),
        tuple(ClientRate(*at, _round(callers[at])) for at in _rank(callers)),
        tuple(UserRate(at, _round(users[at])) for at in _rank(users)),
        tuple(replace(entry, table=names.get(entry.table, entry.table)) for entry in slow),
        {name: LogSettings(each.log_level, each.slow_ms) for name, each in members.items()},
        {name: each for name, each in reports.items() if isinstance(each, str)},
    )


def rank_items(tables: Mapping[str, TableLoad], kind: str, field: str) -> list[tuple[str, Any]]:
    """Return the top of the tables' lists `kind`, such as `hottest`, each with its table's name."""
    items = [(name, item) for name, table in tables.items() for item in getattr(table, kind)]
    return sorted(items, key=lambda pair: -getattr(pair[1], field))[:LISTED_MAX]


def _summarize_table(
    traffic: TableTraffic, contents: Sequence[TableContents], seconds: float, partitions: int
) -> TableLoad:
    reads, writes, queries = (traffic.counts.get(each, 0.0) for each in (READ, WRITE, QUERY))
    total = reads + writes + queries
    counted = sum(each.partitions for each in contents) / partitions
    sizes = traffic.value_bytes
    for each in () if sizes else contents:
        add_weights(sizes, each.value_bytes)
    errors = [
        (each, hypot(2 * sqrt(each.variance), traffic.forgotten) / each.count)
        for each in traffic.keys
        if each.count * seconds >= HOT_REQUESTS_MIN
    ]
    hottest = [
        HotItem(each.key, each.sort_key, _round(each.count), _round(min(each.count / total, 1.0)))
        for each, error in errors
        if error <= ERROR_MAX and each.count >= HOT_SHARE_MIN * total
    ]
    shares = [min(each.count / total, 1.0) for each, error in errors if error <= SHARE_ERROR_MAX]
    largest = _merge_ranked(each.largest for each in contents)
    conflicted = _merge_ranked(each.most_siblings for each in contents)
    return TableLoad(
        reads_per_s=_round(reads),
        writes_per_s=_round(writes),
        queries_per_s=_round(queries),
        read_share=_round((reads + queries) / total) if total else None,
        latency={
            operation: Latency(_find_quantile(took, 0.5), _find_quantile(took, 0.99))
            for operation, took in sorted(traffic.latency_ms.items())
            if any(took.values())
        },
        items=round(sum(each.items for each in contents) / counted) if counted else None,
        bytes=round(sum(each.bytes for each in contents) / counted) if counted else None,
        counted_share=counted,
        counted_age_s=round(max(each.age_s for each in contents), 1),
        value_sizes=_list_sizes(sizes),
        key_shares=tuple(map(_round, shares[:KEY_SHARES_MAX])),
        hottest=tuple(hottest[:LISTED_MAX]),
        largest=tuple(LargeItem(each.key, each.sort_key, each.amount) for each in largest),
        most_siblings=tuple(ConflictedItem(at.key, at.sort_key, at.amount) for at in conflicted),
        is_internal=False,
        staleness=summarize_staleness(traffic.staleness, traffic.visibility),
    )


def summarize_staleness(
    counts: StaleCounts | None, visibility: StaleCounts | None = None
) -> Staleness | None:
    """`counts` has the sampled gets, and `visibility` the sampled writes."""
    gets, writes = counts or StaleCounts(), visibility or StaleCounts()
    if not gets.samples and not writes.samples:
        return None
    return Staleness(
        samples=gets.samples,
        unverified_share=_round(gets.unverified / gets.reads) if gets.samples else 0.0,
        by_age=gets.estimate(gets.stale),
        by_age_at_r1=gets.estimate(gets.stale_at_r1),
        write_samples=writes.samples,
        after_write=writes.estimate(writes.stale),
        after_write_at_r1=writes.estimate(writes.stale_at_r1),
    )


def _merge_ranked(lists: Iterable[list[RankedItem]]) -> list[RankedItem]:
    """Two members count the same partition while they disagree on who is up."""
    items = {(each.key, each.sort_key): each for ranked in lists for each in ranked}
    return sorted(items.values(), key=lambda each: -each.amount)[:LISTED_MAX]


def _list_sizes(sizes: Distribution) -> tuple[tuple[int, float], ...]:
    shares: dict[int, float] = {}
    for bucket in sorted(sizes):
        add_weights(
            shares, {round(compute_midpoint(bucket)): sizes[bucket]}, 1 / sum(sizes.values())
        )
    return tuple((size, _round(share)) for size, share in shares.items())


def _find_quantile(distribution: Distribution, quantile: float) -> float:
    rank, buckets = quantile * sum(distribution.values()), sorted(distribution)
    for bucket in buckets:
        if (rank := rank - distribution[bucket]) <= 0:
            break
    return _round(compute_midpoint(bucket))


def _rank[T](rates: Mapping[T, float]) -> list[T]:
    return sorted(rates, key=lambda name: -rates[name])[:LISTED_MAX]


def _round(value: float) -> float:
    return float(f"{value:.4g}")
