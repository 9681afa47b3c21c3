"""Counts a node's client requests by table and caller, and logs the slow ones (decision 347).

Invariant: the counts of all nodes add up to the requests of the clients. A request is counted
where it enters the cluster. Of a direct read only the request for the record counts, or, for a
strong item, each request as its part of a majority.

Requests are counted exactly. Keys and value sizes are sampled, at a distance that keeps the samples
near SAMPLES_PER_PERIOD and shares them evenly among the busy tables. Periods end at the next
request or report, so there is no timer.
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
    RANGE,
    STORED_KEY,
    count_items,
    find_item,
    measure_value,
)
from dynamo.messages.batch import BATCH_GET, BATCH_PUT, REPLICA_GETS
from dynamo.messages.events import Source
from dynamo.messages.kv import GET, PUT, REPLICA_GET
from dynamo.messages.query import QUERY as QUERY_KIND
from dynamo.messages.query import QUERY_KEYS
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    ASKED_ALONE,
    STRONG_COUNT,
    STRONG_GET,
    STRONG_PUT,
    STRONG_TOUCH,
)
from dynamo.messages.ttl import TOUCH
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.model.load import (
    QUERY,
    READ,
    REPLICA_READ,
    WINDOW_S_MAX,
    WRITE,
    Caller,
    Distribution,
    KeyCount,
    TableTraffic,
    Wait,
    add_weights,
    find_bucket,
    sum_traffic,
)
from dynamo.model.placements import count_majority
from dynamo.model.types import ItemKey, TableId

PERIOD_MS: Final = 2000.0
SAMPLES_PER_PERIOD: Final = 2000
"""Raising it: keys with a smaller share are measured to within 10 %; lowering it: less CPU."""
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
"""A request with a longer key, which is probably invalid, is logged without it."""
_ENTRY_BYTES: Final = 200
_PACKED_ENTRY_BYTES: Final = 24
_OPERATIONS: Final[dict[int, str]] = {
    **dict.fromkeys((GET, BATCH_GET, STRONG_GET, STRONG_COUNT), READ),
    **dict.fromkeys((PUT, BATCH_PUT, TOUCH, STRONG_PUT, STRONG_TOUCH), WRITE),
    **dict.fromkeys((QUERY_KIND, QUERY_KEYS), QUERY),
    **dict.fromkeys((REPLICA_GET, REPLICA_GETS, ACCEPTOR_STATE_REQUEST), REPLICA_READ),
}
_Packed = tuple[dict[int, TableTraffic], list[tuple[Caller, float]]]
_unpack: Final = msgspec.msgpack.Decoder(_Packed).decode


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


class _TableMeter:
    """One table in the current period."""

    __slots__ = ("ahead", "counts", "keys", "latency_ms", "seen", "stride", "value_bytes")

    def __init__(self, stride: int, ahead: int) -> None:
        self.stride, self.ahead = stride, ahead
        """The mean distance between samples, and the items before the next one."""
        self.seen = 0
        self.counts: dict[str, float] = dict.fromkeys((READ, WRITE, QUERY, REPLICA_READ), 0.0)
        self.latency_ms: dict[str, Distribution] = {}
        self.value_bytes: Distribution = {}
        self.keys: dict[tuple[bytes, bytes], tuple[float, float]] = {}

    def add_latency(self, operation: str, took_ms: float, weight: float) -> None:
        latency, bucket = self.latency_ms.get(operation), find_bucket(took_ms)
        if latency is None:
            latency = self.latency_ms[operation] = {}
        latency[bucket] = latency.get(bucket, 0.0) + weight

    def summarize(self) -> TableTraffic:
        counts = self.counts.copy()
        counts[READ] += counts.pop(REPLICA_READ)
        hottest = sorted(self.keys.items(), key=lambda each: -each[1][0])
        keys = [KeyCount(name[0], name[1], sums[0], sums[1]) for name, sums in hottest]
        counts = {operation: count for operation, count in counts.items() if count}
        return TableTraffic(counts, self.latency_ms, self.value_bytes, keys)


class LoadMeter:
    """Outlives epochs. The runtime calls `count` and sets the callbacks; coordinators `time`."""

    def __init__(self, me: str) -> None:
        self._me = me
        self.slow_ms: float = SLOW_MS
        self.slow: deque[SlowEntry] = deque(maxlen=SLOW_REQUESTS_MAX)
        self.find_caller: Callable[[Source, int], Caller] = lambda source, id: Caller()
        """Takes a request's source and id."""
        self.on_slow: Callable[[SlowEntry], None] = lambda entry: None
        self.read_clock_ms: Callable[[], float] | None = None
        """Times the requests that end within the event that began them."""
        self._tables: dict[int, _TableMeter] = {}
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
    ) -> None:
        """Count a client's frame, which was handled `took_ms` after it could have arrived."""
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        total, is_slow = 0.0, took_ms >= self.slow_ms
        try:
            for raw in messages:
                kind = raw[0]
                operation = _OPERATIONS.get(kind)
                if operation is None:
                    continue
                layout, items, weight = LAYOUTS[kind], 1, 1.0
                if layout == ITEM:
                    id = raw[4]
                elif layout == STORED_KEY:
                    if kind == REPLICA_GET and raw[3] is not None:
                        items = 0
                    id = table_of_key(raw[2])
                elif layout == BATCH:
                    id, items = raw[4], len(raw[5])
                elif layout == RANGE:
                    id = table_of_key(raw[4])
                else:
                    id, items = table_of_key(raw[3][-1]), len(raw[3]) - max(raw[2], 0)
                table = tables.get(id)
                if table is None:
                    continue
                if is_slow:
                    is_slow = False  # one entry stands for the frame
                    self._log_arrival(caller, raw, operation, table.id, took_ms, now_ms)
                if items <= 0 or type(items) is not int:
                    continue
                if kind == ACCEPTOR_STATE_REQUEST and raw[4] != ASKED_ALONE:
                    weight = 1.0 / count_majority(table.serving)
                meter = self._tables.get(id) or self._add_table(table.id)
                total += items * weight
                meter.counts[operation] += items * weight
                meter.seen += items
                meter.ahead -= items
                if meter.ahead < 0:
                    self._sample(table.id, meter, raw, weight, took_ms)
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
        if b"\x00\x01" in key[6:]:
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

    def _add_table(self, id: int) -> _TableMeter:
        stride = self._choose_stride(id, 0)
        meter = self._tables[id] = _TableMeter(stride, self._next_below(stride))
        return meter

    def _choose_stride(self, id: int, seen: int) -> int:
        tables = self._busy_tables or len(self._tables)
        return 1 + max(seen, self._seen_before.get(id, 0)) * tables // SAMPLES_PER_PERIOD

    def _next_below(self, bound: int) -> int:
        """Vary the distance between samples (Park and Miller), since workloads may be periodic."""
        self._sequence = self._sequence * 48271 % 2147483647
        return self._sequence % bound

    def _sample(self, id: int, meter: _TableMeter, raw: Any, weight: float, took_ms: float) -> None:
        """Take the samples that fall in this message; `meter.ahead` counts from its end."""
        while meter.ahead < 0:
            index, stride = meter.ahead, meter.stride
            meter.stride = following = self._choose_stride(id, meter.seen)
            meter.ahead += following - following // 2 + self._next_below(following // 2 * 2 + 1)
            count = stride * weight
            if _OPERATIONS[raw[0]] == REPLICA_READ:
                meter.add_latency(REPLICA_READ, took_ms, count)
            elif (size := measure_value(raw, index)) >= 0:
                bucket = find_bucket(float(size))
                meter.value_bytes[bucket] = meter.value_bytes.get(bucket, 0.0) + count
            try:
                item = find_item(raw, index)
            except MALFORMED:  # a replica answers for any key, so the frame goes on
                continue
            if item is not None and item[0] == id:
                self._add_key(meter, (item[1], item[2]), count, count * (count - weight))

    def _add_key(
        self, meter: _TableMeter, name: tuple[bytes, bytes], count: float, variance: float
    ) -> None:
        if (known := meter.keys.get(name)) is not None:
            meter.keys[name] = known[0] + count, known[1] + variance
            return
        size = len(name[0]) + len(name[1]) + _ENTRY_BYTES
        if self._sampled_bytes + size <= SAMPLED_BYTES_MAX:
            self._sampled_bytes += size
            meter.keys[name] = count, variance

    def _begin_period(self, now_ms: float) -> None:
        if self._tables:
            tables = {id: meter.summarize() for id, meter in self._tables.items()}
            _limit_keys(tables.values())
            packed = msgspec.msgpack.encode((tables, _limit_callers(self._callers)))
            self._finished.append((self._until_ms, memoryview(packed).tobytes()))
        self._seen_before = {}
        if now_ms < self._until_ms + PERIOD_MS:
            self._seen_before = {id: each.seen for id, each in self._tables.items() if each.seen}
        before = self._seen_before.values()
        self._busy_tables = len(
            [seen for seen in before if seen * len(before) >= SAMPLES_PER_PERIOD]
        )
        self._tables, self._callers, self._sampled_bytes = {}, {}, 0
        self._until_ms = (now_ms // PERIOD_MS + 1) * PERIOD_MS

    def _log_arrival(
        self, caller: Caller, raw: Any, operation: str, table: int, took_ms: float, now_ms: float
    ) -> None:
        item, wait = find_item(raw, 0), Wait("queue", (self._me,))
        key: bytes | None = None
        sort_key = b""
        if item is not None and item[0] == table and len(item[1]) + len(item[2]) <= _KEY_BYTES_MAX:
            key, sort_key = item[1], item[2]
        items = count_items(raw)
        self._log(
            SlowEntry(now_ms, took_ms, operation, table, key, sort_key, items, wait, False, caller)
        )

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
    for table in remaining:
        table.keep_keys(KEPT_KEYS_MAX)


def _limit_callers(callers: dict[Caller, float]) -> list[tuple[Caller, float]]:
    ranked = sorted(callers.items(), key=lambda each: -each[1])
    kept = dict(ranked[:KEPT_CALLERS_MAX])
    for caller, count in ranked[KEPT_CALLERS_MAX:]:
        others = Caller("", "", caller.user)
        kept[others] = kept.get(others, 0.0) + count
    return list(kept.items())
