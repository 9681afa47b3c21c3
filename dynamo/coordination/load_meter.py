"""Counts a node's client requests by table and caller, and logs the slow ones (decision 347).

Invariant: the counts of all nodes add up to the requests of the clients. A request is counted
where it enters the cluster. Of a direct read only the request for the record counts. An earlier
release asks each owner of a strong item for that, so its request counts as a part of a majority.

Requests are counted exactly. Keys and value sizes are sampled, at a distance that keeps the samples
near SAMPLES_PER_PERIOD and shares them evenly among the busy tables. Periods end at the next
request or report, so there is no timer. A few of the sampled reads are also checked for staleness.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from dynamo.config import TableConfig
from dynamo.coordination.item_requests import (
    BATCH,
    ITEM,
    LAYOUTS,
    MALFORMED,
    STORED_KEY,
    STORED_KEYS,
    count_items,
    find_item,
    measure_value,
)
from dynamo.coordination.write_visibility import VisibilityMeter
from dynamo.messages.batch import BATCH_GET, BATCH_PUT, REPLICA_GETS
from dynamo.messages.events import Source
from dynamo.messages.kv import GET, PUT, REPLICA_GET
from dynamo.messages.query import QUERY as QUERY_KIND
from dynamo.messages.query import QUERY_KEYS
from dynamo.messages.register_reads import REGISTER_GETS, VALUES
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_COUNT,
    STRONG_EXPIRE,
    STRONG_GET,
    STRONG_INCREMENT,
    STRONG_POP,
    STRONG_PUT,
    STRONG_PUTS,
    STRONG_TOUCH,
)
from dynamo.messages.ttl import GET_AND_TOUCH, TOUCH
from dynamo.model.keys import escape_key, parse_item_key, table_of_key
from dynamo.model.load import (
    QUERY,
    READ,
    REPLICA_READ,
    WINDOW_S_MAX,
    WRITE,
    Caller,
    Distribution,
    KeyCount,
    Period,
    TableTraffic,
    Wait,
    add_weights,
    find_bucket,
    sum_traffic,
)
from dynamo.model.placements import count_majority
from dynamo.model.stale_reads import StaleCounts
from dynamo.model.types import ItemKey, TableId
from dynamo.protocol import PROTOCOL_13, PROTOCOL_MAX

PERIOD_MS: Final = 2000.0
SAMPLES_PER_PERIOD: Final = 2000
"""Raising it: keys with a smaller share are measured to within 10 %; lowering it: less CPU."""
CHECKS_PER_PERIOD: Final = 30
READS_PER_CHECK_MIN: Final = 10
"""Reads that are checked for staleness, in all tables together. More checks narrow the interval of
the estimate; each costs about as much as a coordinated get."""
SAMPLED_BYTES_MAX: Final = 512 << 10
"""Memory for the keys of the current period. Beyond it, only those already seen are counted."""
KEPT_BYTES_MAX: Final = 48 << 10
KEPT_KEYS_MAX: Final = 256
"""The hottest keys that a finished period keeps: in bytes for all tables, and per table."""
CALLERS_MAX: Final = 1024
KEPT_CALLERS_MAX: Final = 64
"""The callers that the current and a finished period tell apart. The rest are added up by user."""
SLOW_REQUESTS_MAX: Final = 128
SLOW_MS: Final = 100.0
"""The default duration from which a request is logged as slow."""

_KEY_BYTES_MAX: Final = 4096
"""A request with a longer key, which is probably invalid, is not logged."""
_ENTRY_BYTES: Final = 200
_PACKED_ENTRY_BYTES: Final = 24
_OPERATIONS: Final[dict[int, str]] = {
    **dict.fromkeys((GET, BATCH_GET, STRONG_GET, STRONG_COUNT), READ),
    **dict.fromkeys((PUT, BATCH_PUT, TOUCH, STRONG_PUT, STRONG_PUTS, STRONG_TOUCH), WRITE),
    **dict.fromkeys((GET_AND_TOUCH, STRONG_INCREMENT, STRONG_POP, STRONG_EXPIRE), WRITE),
    **dict.fromkeys((QUERY_KIND, QUERY_KEYS), QUERY),
    **dict.fromkeys(
        (REPLICA_GET, REPLICA_GETS, REGISTER_GETS, ACCEPTOR_STATE_REQUEST), REPLICA_READ
    ),
}
_LAYOUTS: Final[dict[int, int]] = {kind: LAYOUTS[kind] for kind in _OPERATIONS}
_PLAIN_READS: Final = (GET, BATCH_GET, REPLICA_GET, REPLICA_GETS)
_END: Final = b"\x00\x01"
"""Ends the partition key within an item key."""
_unpack: Final = msgspec.msgpack.Decoder(Period).decode


class SlowEntry(NamedTuple):
    ended_ms: float
    took_ms: float
    operation: str
    table: int
    key: bytes | None
    sort_key: bytes
    items: int
    wait: Wait
    failed: bool
    caller: Caller


class SampledRead(NamedTuple):
    table: TableId
    key: bytes
    sort_key: bytes
    weight: float
    """The number of reads that it stands for."""
    ignores_notices: bool
    """Whether the client reads the replicas itself, even those that are catching up."""


class _TableMeter:
    """One table in the current period."""

    def __init__(self, id: int, seen_before: int) -> None:
        """`seen_before`: the items in the previous period."""
        self.id, self.seen_before, self.stride = id, seen_before, 1
        """The mean distance between samples."""
        self.planned = self.ahead = 0
        """The items before the next sample, from the period's start and from now."""
        self.vote = 1.0
        """One owner's part of a majority."""
        self.counts: dict[int, float] = dict.fromkeys(_OPERATIONS, 0.0)
        self.latency_ms: dict[str, Distribution] = {}
        self.value_bytes: Distribution = {}
        self.staleness: StaleCounts | None = None
        self.visibility: StaleCounts | None = None
        self.reads_per_check = float(READS_PER_CHECK_MIN)
        """It only rises, so a draw that its last value rejects needs no new one."""
        self.keys: dict[bytes, tuple[float, float]] = {}
        """Count and variance, by item key without partition and table."""

    def add_latency(self, operation: str, took_ms: float, weight: float) -> None:
        latency, bucket = self.latency_ms.get(operation), find_bucket(took_ms)
        if latency is None:
            latency = self.latency_ms[operation] = {}
        latency[bucket] = latency.get(bucket, 0.0) + weight

    def summarize(self) -> TableTraffic:
        traffic = TableTraffic({}, self.latency_ms, self.value_bytes, staleness=self.staleness)
        traffic.visibility = self.visibility
        for kind, count in self.counts.items():
            if count:
                operation = READ if _OPERATIONS[kind] == REPLICA_READ else _OPERATIONS[kind]
                traffic.counts[operation] = traffic.counts.get(operation, 0.0) + count
        hottest = sorted(self.keys, key=self.keys.__getitem__, reverse=True)
        for name in hottest[: KEPT_KEYS_MAX + 1]:
            if _END in name:  # a replica answers for any bytes
                _, _, key, sort_key = parse_item_key(ItemKey(bytes(6) + name))
                traffic.keys.append(KeyCount(key, sort_key, self.keys[name][0], self.keys[name][1]))
        traffic.keep_keys(KEPT_KEYS_MAX)
        return traffic


class LoadMeter:
    """Outlives epochs. The runtime calls `count` and sets the callbacks; coordinators `time`."""

    def __init__(self, me: str) -> None:
        self._queue = Wait("queue", (me,))
        self.slow_ms: float = SLOW_MS
        self.slow: deque[SlowEntry] = deque(maxlen=SLOW_REQUESTS_MAX)
        self.find_caller: Callable[[Source, int], Caller] = lambda source, id: Caller()
        """Takes a request's source and id."""
        self.find_version: Callable[[Source], int] = lambda source: PROTOCOL_MAX
        """Returns a client's protocol version."""
        self.on_slow: Callable[[SlowEntry], None] = lambda entry: None
        self.on_read: Callable[[SampledRead], None] = lambda read: None
        self.staleness: dict[int, StaleCounts] = {}
        """By table, since the node started."""
        self.visibility: VisibilityMeter = VisibilityMeter(self._count_visibility)
        self._reads: dict[int, float] = {}
        self._reads_before: dict[int, float] = {}
        """Estimates of the plain reads by table, in this period and in the previous one."""
        self._check_sequence = 16807
        self.read_clock_ms: Callable[[], float] | None = None
        """Times the requests that end within the event that began them."""
        self._tables: dict[int, _TableMeter] = {}
        self._known: dict[Any, _TableMeter] = {}
        """The same, as messages name them."""
        self._callers: dict[Caller, float] = {}
        self._seen_before: dict[int, int] = {}
        self._busy_tables = 0
        """The items by table in the previous period, and the tables that used up their samples."""
        self._finished: deque[tuple[float, bytes]] = deque(
            maxlen=int(WINDOW_S_MAX * 1000 / PERIOD_MS) + 1
        )
        """When each period ended, and its packed content."""
        self._until_ms, self._sampled_bytes, self._sequence = 0.0, 0, 1

    def count(
        self,
        caller: Caller,
        messages: Sequence[Any],
        tables: dict[TableId, TableConfig],
        took_ms: float,
        now_ms: float,
        source: Source = 0,
    ) -> None:
        """Count a client's frame, which was handled `took_ms` after it could have arrived."""
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        total, known = 0.0, self._known
        try:
            for raw in messages:
                kind, items = raw[0], 1
                layout = _LAYOUTS.get(kind)
                if layout is None or (kind == REPLICA_GET and raw[3] is not None):
                    continue
                if layout == ITEM:
                    name = raw[4]
                elif layout == STORED_KEY:
                    name = raw[2][2:6]
                elif layout == STORED_KEYS:
                    if kind == REGISTER_GETS:
                        items = len(raw[3]) if raw[2] == VALUES else 0
                    else:
                        items = len(raw[3]) - len(raw[3][: raw[2]])
                    if not items:
                        continue
                    name = raw[3][-1][2:6]
                elif layout == BATCH:
                    name, items = raw[4], len(raw[5])
                else:
                    name = raw[4][2:6]
                meter = known.get(name) or self._look_up(name, tables)
                if meter is None:
                    continue
                weight = meter.vote if kind == ACCEPTOR_STATE_REQUEST else 1.0
                total += items * weight
                meter.counts[kind] += items * weight
                meter.ahead -= items
                if meter.ahead < 0:
                    self._sample(meter, raw, weight, took_ms, source)
            if took_ms >= self.slow_ms:
                self._log_arrival(caller, messages, tables, took_ms, now_ms)
        except MALFORMED:
            return  # the kernel has closed the connection
        if total:
            callers = self._callers
            if len(callers) >= CALLERS_MAX and caller not in callers:
                caller = Caller("", "", caller.user)
            callers[caller] = callers.get(caller, 0.0) + total

    def time(
        self, operation: str, key: ItemKey, started_ms: float, now_ms: float, items: int = 1
    ) -> bool:
        """Record the latency of a coordinated request. If it returns True, call `log_slow`."""
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        took_ms, id = now_ms - started_ms, table_of_key(key)
        meter = self._tables.get(id) or self._add_table(id)
        if not took_ms and self.read_clock_ms is not None:
            meter.add_latency(operation, self.read_clock_ms() - started_ms, float(items))
            return False  # `count` logs a slow frame
        meter.add_latency(operation, took_ms, float(items))
        return took_ms >= self.slow_ms

    def count_staleness(self, id: int, sample: StaleCounts, now_ms: float) -> None:
        """Record the result for a read that `on_read` was given."""
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        meter = self._tables.get(id) or self._add_table(id)
        meter.staleness = meter.staleness or StaleCounts()
        meter.staleness.add(sample)
        if id not in self.staleness:
            self.staleness[id] = StaleCounts()
        self.staleness[id].add(sample)

    def log_slow(
        self,
        operation: str,
        key: ItemKey,
        sender: tuple[Source, int],
        started_ms: float,
        now_ms: float,
        wait: Wait,
        *,
        items: int = 1,
        failed: bool = False,
    ) -> None:
        """`sender` is the request's source and id. A scan's `key` ends after the table."""
        name: bytes | None = None
        sort_key = b""
        if _END in key[6:]:
            _, _, name, sort_key = parse_item_key(key)
        table, caller = table_of_key(key), self.find_caller(sender[0], sender[1])
        took_ms = now_ms - started_ms
        self._log(
            SlowEntry(
                now_ms, took_ms, operation, table, name, sort_key, items, wait, failed, caller
            )
        )

    def measure_rates(
        self, window_s: float, started_ms: float, now_ms: float
    ) -> tuple[float, dict[int, TableTraffic], dict[Caller, float]]:
        """Return the seconds covered, and the requests per second by table and by caller.

        The window starts with a period, and not before the node did at `started_ms`.
        """
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        self.visibility.expire(now_ms)
        since_ms = round((now_ms - window_s * 1000) / PERIOD_MS) * PERIOD_MS
        seconds = max(now_ms - max(since_ms, started_ms), 1.0) / 1000
        parts = {id: [meter.summarize()] for id, meter in self._tables.items()}
        callers: dict[Caller, float] = {}
        add_weights(callers, self._callers, 1 / seconds)
        for ended_ms, packed in self._finished:
            if ended_ms > since_ms:
                tables, counts = _unpack(packed)
                add_weights(callers, dict(counts), 1 / seconds)
                for id, traffic in tables.items():
                    parts.setdefault(id, []).append(traffic)
        return seconds, {id: sum_traffic(each, 1 / seconds) for id, each in parts.items()}, callers

    def _count_visibility(self, id: int, sample: StaleCounts, now_ms: float) -> None:
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        meter = self._tables.get(id) or self._add_table(id)
        meter.visibility = meter.visibility or StaleCounts()
        meter.visibility.add(sample)

    def _look_up(self, name: Any, tables: dict[TableId, TableConfig]) -> _TableMeter | None:
        """`name` is a table's id, or its bytes in an item key."""
        id: Any = int.from_bytes(name, "big") if type(name) is bytes and len(name) == 4 else name
        table = tables.get(id)
        if table is None:
            return None
        meter = self._known[name] = self._tables.get(table.id) or self._add_table(table.id)
        meter.vote = 1.0 / count_majority(table.serving)
        return meter

    def _add_table(self, id: int) -> _TableMeter:
        meter = self._tables[id] = _TableMeter(id, self._seen_before.get(id, 0))
        meter.stride = self._choose_stride(meter)
        meter.ahead = meter.planned = self._next_below(meter.stride)
        return meter

    def _choose_stride(self, meter: _TableMeter) -> int:
        seen = meter.planned if meter.planned > meter.seen_before else meter.seen_before
        return 1 + seen * (self._busy_tables or len(self._tables)) // SAMPLES_PER_PERIOD

    def _next_below(self, bound: int) -> int:
        """Vary the distance between samples (Park and Miller), since workloads may be periodic."""
        self._sequence = self._sequence * 48271 % 2147483647
        return self._sequence % bound

    def _sample(
        self, meter: _TableMeter, raw: Any, weight: float, took_ms: float, source: Source
    ) -> None:
        """Take the samples that fall in this message; `meter.ahead` counts from its end."""
        kind, stride, total = raw[0], self._choose_stride(meter), 0.0
        while meter.ahead < 0:
            index, count = meter.ahead, meter.stride * weight
            distance = stride - stride // 2 + self._next_below(stride | 1)
            meter.stride = stride
            meter.ahead += distance
            meter.planned += distance
            total += count
            if kind in _PLAIN_READS:
                self._check_sequence = self._check_sequence * 48271 % 2147483647
                if self._check_sequence * meter.reads_per_check < count * 2147483647:
                    self._choose_check(meter, raw, index, count, source)
            if kind in (REPLICA_GETS, REGISTER_GETS):
                self._add_key(meter, raw[3][index][6:], count, weight)
            elif kind in (REPLICA_GET, ACCEPTOR_STATE_REQUEST):
                self._add_key(meter, raw[2][6:], count, weight)
            elif (item := find_item(raw, index)) is not None:
                self._add_key(meter, escape_key(item[1]) + _END + item[2], count, weight)
                if (size := measure_value(raw, index)) >= 0:
                    bucket = find_bucket(float(size))
                    meter.value_bytes[bucket] = meter.value_bytes.get(bucket, 0.0) + count
        if _OPERATIONS[kind] == REPLICA_READ:
            meter.add_latency(REPLICA_READ, took_ms, total)

    def _choose_check(
        self, meter: _TableMeter, raw: Any, index: int, count: float, source: Source
    ) -> None:
        """Pass on a sample of `count` reads at random, so that each table gets its share."""
        reads = self._reads[meter.id] = sum([meter.counts[kind] for kind in _PLAIN_READS], 0.0)
        tables = max(len(self._reads), len(self._reads_before))
        expected = max(reads, self._reads_before.get(meter.id, 0.0)) * tables
        meter.reads_per_check = max(expected / CHECKS_PER_PERIOD, meter.reads_per_check)
        weight = max(meter.reads_per_check, count)
        if self._check_sequence * weight >= count * 2147483647:
            return
        if (item := find_item(raw, index)) is not None:
            is_direct = _OPERATIONS[raw[0]] == REPLICA_READ
            ignores_notices = is_direct and self.find_version(source) < PROTOCOL_13
            self.on_read(SampledRead(item[0], item[1], item[2], weight, ignores_notices))

    def _add_key(self, meter: _TableMeter, name: bytes, count: float, weight: float) -> None:
        if (known := meter.keys.get(name)) is not None:
            meter.keys[name] = known[0] + count, known[1] + count * (count - weight)
        elif type(name) is bytes and self._sampled_bytes + len(name) <= SAMPLED_BYTES_MAX:
            self._sampled_bytes += len(name) + _ENTRY_BYTES
            meter.keys[name] = count, count * (count - weight)

    def _begin_period(self, now_ms: float) -> None:
        if self._tables:
            tables = {id: meter.summarize() for id, meter in self._tables.items()}
            _limit_keys(tables.values())
            packed = msgspec.msgpack.encode((tables, _limit_callers(self._callers)))
            self._finished.append((self._until_ms, memoryview(packed).tobytes()))
        self._seen_before, self._reads_before, self._reads = {}, self._reads, {}
        if now_ms < self._until_ms + PERIOD_MS:
            seen = {id: each.planned - each.ahead for id, each in self._tables.items()}
            self._seen_before = {id: count for id, count in seen.items() if count}
        before = self._seen_before.values()
        self._busy_tables = len([n for n in before if n * len(before) >= SAMPLES_PER_PERIOD])
        self._tables, self._known, self._callers, self._sampled_bytes = {}, {}, {}, 0
        self.visibility.begin_period()
        self._until_ms = (now_ms // PERIOD_MS + 1) * PERIOD_MS

    def _log_arrival(
        self,
        caller: Caller,
        messages: Sequence[Any],
        tables: dict[TableId, TableConfig],
        took_ms: float,
        now_ms: float,
    ) -> None:
        """The first request for an item stands for its frame."""
        for raw in messages:
            item = find_item(raw, 0) if raw[0] in _OPERATIONS else None
            if item is None or item[0] not in tables:
                continue
            table, key, sort_key = item
            if len(key) + len(sort_key) <= _KEY_BYTES_MAX:
                operation, items, wait = _OPERATIONS[raw[0]], count_items(raw), self._queue
                self._log(
                    SlowEntry(
                        now_ms, took_ms, operation, table, key, sort_key, items, wait, False, caller
                    )
                )
                return

    def _log(self, entry: SlowEntry) -> None:
        self.slow.append(entry)
        self.on_slow(entry)


def _limit_keys(tables: Iterable[TableTraffic]) -> None:
    """Keep each table's hottest key, then each one's second, and so on while there is room."""
    remaining, left_bytes = [each for each in tables if each.keys], KEPT_BYTES_MAX
    for rank in range(KEPT_KEYS_MAX):
        for table in remaining:
            key = table.keys[rank]
            left_bytes -= len(key.key) + len(key.sort_key) + _PACKED_ENTRY_BYTES
            if left_bytes < 0:
                table.keep_keys(rank)
        remaining = [each for each in remaining if len(each.keys) > rank + 1]


def _limit_callers(callers: dict[Caller, float]) -> list[tuple[Caller, float]]:
    ranked = sorted(callers.items(), key=lambda each: -each[1])
    kept = dict(ranked[:KEPT_CALLERS_MAX])
    for caller, count in ranked[KEPT_CALLERS_MAX:]:
        others = Caller("", "", caller.user)
        kept[others] = kept.get(others, 0.0) + count
    return list(kept.items())
