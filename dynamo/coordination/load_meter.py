"""Counts a node's client requests by table and caller, and logs the slow ones.

Invariant: the counts of all nodes add up to the requests of the clients. A request is counted
where it enters the cluster. Of a direct read only the request for the record counts. An earlier
release asks each owner of a strong item for that, so its request counts as a part of a majority.

Requests are counted exactly. Keys and value sizes are sampled, at a distance that keeps the samples
near SAMPLES_PER_PERIOD and shares them evenly among the busy tables. Periods end at the next
request or report, so there is no timer. A few of the sampled reads are also checked for staleness.

The nodes estimate each key's request rate from a sample of the requests. A key is left out until
the sample is large enough for that estimate to be accurate to within 10 %, at 95 % confidence.

A client that asks for a whole record a second time marks the request's `known` field, so that the
read counts once.

See design/security.md#load-figures.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from dynamo.config import TableConfig
from dynamo.coordination.item_requests import (
    BATCH,
    ITEM,
    LAYOUTS,
    MALFORMED,
    OPERATIONS,
    SINGLES,
    STORED_KEY,
    STORED_KEYS,
    VALUE_WRITES,
    count_items,
    find_item,
    measure_value,
)
from dynamo.coordination.write_visibility import VisibilityMeter
from dynamo.messages.batch import BATCH_GET, REPLICA_GETS
from dynamo.messages.events import Source
from dynamo.messages.kv import GET, REPLICA_GET
from dynamo.messages.register_reads import REGISTER_GETS, VALUES
from dynamo.messages.strong import ACCEPTOR_STATE_REQUEST
from dynamo.model.keys import escape_key, parse_item_key, table_of_key
from dynamo.model.load import (
    READ,
    REPLICA_READ,
    WINDOW_S_MAX,
    Caller,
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
_MULTIPLIER: Final = 48271
_MODULUS: Final = 2147483647
"""The random number generator of Park and Miller."""
_ENTRY_BYTES: Final = 200
_PACKED_ENTRY_BYTES: Final = 24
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


class _Stream:
    """One table's requests of one kind in the current period, and which of them is sampled next."""

    def __init__(self, table: _TableMeter, kind: int, weight: float) -> None:
        """`weight`: the part of a client's request that one item is."""
        self.table, self.kind, self.layout, self.weight = table, kind, LAYOUTS[kind], weight
        self.is_direct, self.has_values = OPERATIONS[kind] == REPLICA_READ, kind in VALUE_WRITES
        self.seen = self.next_sample = self.next_plan = 0
        """Numbers of items: so far, before the next sample, and before the stride must grow."""
        self.gap_min = self.gap_range = 1
        """The distance between samples varies, since workloads may be periodic."""
        self.count = self.variance = 0.0
        """The requests that the next sample stands for, and the variance of that estimate."""
        self.check_below = 0.0
        """A sample whose draw is lower may be checked for staleness."""


class _TableMeter:
    """One table in the current period."""

    def __init__(self, id: int) -> None:
        self.id = id
        self.streams: list[_Stream] = []
        self.latency_ms: defaultdict[str, defaultdict[int, float]] = defaultdict(_new_distribution)
        self.value_bytes = _new_distribution()
        self.staleness: StaleCounts | None = None
        self.visibility: StaleCounts | None = None
        self.reads_per_check = float(READS_PER_CHECK_MIN)
        """It only rises, so a draw that an earlier value rejects needs no new one."""
        self.keys: dict[bytes, tuple[float, float]] = {}
        """Count and variance, by item key without partition and table."""

    def count_items(self) -> int:
        return sum([each.seen for each in self.streams])

    def summarize(self) -> TableTraffic:
        latency_ms = {operation: dict(each) for operation, each in self.latency_ms.items()}
        traffic = TableTraffic({}, latency_ms, dict(self.value_bytes), staleness=self.staleness)
        traffic.visibility = self.visibility
        for stream in self.streams:
            operation = READ if stream.is_direct else OPERATIONS[stream.kind]
            add_weights(traffic.counts, {operation: stream.seen * stream.weight})
        hottest = sorted(self.keys, key=self.keys.__getitem__, reverse=True)
        for name in hottest[: KEPT_KEYS_MAX + 1]:
            if _END in name:  # a replica answers for any bytes
                _, _, key, sort_key = parse_item_key(ItemKey(bytes(6) + name))
                traffic.keys.append(KeyCount(key, sort_key, self.keys[name][0], self.keys[name][1]))
        traffic.keep_keys(KEPT_KEYS_MAX)
        return traffic


def _fail_unassigned(*arguments: object) -> NoReturn:
    """`LoadMeter.count` would take a missing attribute for a malformed message."""
    raise AssertionError("a callback of the load meter was never assigned")


class LoadMeter:
    """Outlives epochs. The runtime calls `count` and sets the callbacks; coordinators `time`."""

    def __init__(self, me: str) -> None:
        self._queue = Wait("queue", (me,))
        self.slow_ms: float = SLOW_MS
        self.slow: deque[SlowEntry] = deque(maxlen=SLOW_REQUESTS_MAX)
        self.find_caller: Callable[[Source, int], Caller] = _fail_unassigned
        """Takes a request's source and id."""
        self.on_slow: Callable[[SlowEntry], None]
        self.on_read: Callable[[SampledRead], None] = _fail_unassigned
        self.staleness: dict[int, StaleCounts] = {}
        """By table, since the node started."""
        self.visibility: VisibilityMeter = VisibilityMeter(self._count_visibility)
        self._reads: dict[int, int] = {}
        self._reads_before: dict[int, int] = {}
        """The plain reads by table, in this period and in the previous one."""
        self.read_clock_ms: Callable[[], float] | None = None
        """Times the requests that end within the event that began them."""
        self._tables: dict[int, _TableMeter] = {}
        self._streams: dict[tuple[int, Any], _Stream] = {}
        """By kind and table, as messages name them."""
        self._callers: defaultdict[Caller, float] = defaultdict(float)
        self._seen_before: dict[int, int] = {}
        self._busy_tables = 0
        """The items by table in the previous period, and the tables that used up their samples."""
        self._finished: deque[tuple[float, bytes]] = deque(
            maxlen=int(WINDOW_S_MAX * 1000 / PERIOD_MS) + 1
        )
        """When each period ended, and its packed content."""
        self._until_ms, self._sampled_bytes, self._draw = 0.0, 0, 16807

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
        total = 0.0
        try:
            for raw in messages:
                kind = raw[0]
                if kind == REPLICA_GET:
                    if raw[3] is not None:
                        continue
                    name, items = raw[2][2:6], 1
                elif kind in SINGLES:
                    name, items = raw[4], 1
                else:
                    name, items = _find_table_and_items(raw)
                    if not items:
                        continue
                stream = self._streams.get((kind, name)) or self._add_stream(kind, name, tables)
                if stream is not None:
                    total += items * stream.weight
                    stream.seen += items
                    while stream.next_sample < stream.seen:
                        self._sample(stream, raw, took_ms, source)
            if took_ms >= self.slow_ms:
                self._log_arrival(caller, messages, tables, took_ms, now_ms)
        except MALFORMED:  # The kernel has closed the connection. Skip the samples that are left.
            for each in self._streams.values():
                each.next_sample = max(each.next_sample, each.seen)
            return
        if total:
            if caller not in self._callers and len(self._callers) >= CALLERS_MAX:
                caller = Caller("", "", caller.user)
            self._callers[caller] += total

    def time(
        self, operation: str, key: ItemKey, started_ms: float, now_ms: float, items: int = 1
    ) -> bool:
        """Record the latency of a coordinated request. If it returns True, call `log_slow`."""
        latency = self._find_meter(table_of_key(key), now_ms).latency_ms[operation]
        if now_ms == started_ms and self.read_clock_ms is not None:
            latency[find_bucket(self.read_clock_ms() - started_ms)] += items
            return False  # `count` logs a slow frame
        latency[find_bucket(now_ms - started_ms)] += items
        return now_ms - started_ms >= self.slow_ms

    def count_staleness(self, id: int, sample: StaleCounts, now_ms: float) -> None:
        """Record the result for a read that `on_read` was given."""
        meter = self._find_meter(id, now_ms)
        meter.staleness = meter.staleness or StaleCounts()
        meter.staleness.add(sample)
        self.staleness.setdefault(id, StaleCounts()).add(sample)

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
        meter = self._find_meter(id, now_ms)
        meter.visibility = meter.visibility or StaleCounts()
        meter.visibility.add(sample)

    def _find_meter(self, id: int, now_ms: float) -> _TableMeter:
        if now_ms >= self._until_ms:
            self._begin_period(now_ms)
        return self._tables.get(id) or self._tables.setdefault(id, _TableMeter(id))

    def _add_stream(
        self, kind: int, name: Any, tables: dict[TableId, TableConfig]
    ) -> _Stream | None:
        """`name` is a table's id, or its bytes in an item key."""
        id: Any = int.from_bytes(name, "big") if type(name) is bytes and len(name) == 4 else name
        if (table := tables.get(id)) is None:
            return None
        meter = self._tables.get(table.id) or self._tables.setdefault(
            table.id, _TableMeter(table.id)
        )
        weight = 1.0 / count_majority(table.serving) if kind == ACCEPTOR_STATE_REQUEST else 1.0
        stream = self._streams[kind, name] = _Stream(meter, kind, weight)
        meter.streams.append(stream)
        self._draw = self._draw * _MULTIPLIER % _MODULUS
        stream.next_sample = self._draw % self._choose_stride(stream)
        return stream

    def _choose_stride(self, stream: _Stream) -> int:
        """Set the mean distance between samples, which grows with the items of the table."""
        meter, tables = stream.table, self._busy_tables or len(self._tables)
        seen = max(meter.count_items(), self._seen_before.get(meter.id, 0))
        stride = 1 + seen * tables // SAMPLES_PER_PERIOD
        stream.next_plan = stream.seen + SAMPLES_PER_PERIOD // tables
        stream.gap_min, stream.gap_range = stride - stride // 2, stride | 1
        stream.count = stride * stream.weight
        stream.variance = stream.count * (stream.count - stream.weight)
        if stream.kind in _PLAIN_READS:
            stream.check_below = _MODULUS * stream.count / meter.reads_per_check
        return stride

    def _sample(self, stream: _Stream, raw: Any, took_ms: float, source: Source) -> None:
        """Sample the next item that is due. Its index counts from the end of the message."""
        meter, index = stream.table, stream.next_sample - stream.seen
        draw = self._draw = self._draw * _MULTIPLIER % _MODULUS
        name: Any = None
        if stream.layout == STORED_KEY:
            name = raw[2][6:]
        elif stream.layout == STORED_KEYS:
            name = raw[3][index][6:]
        elif stream.layout == ITEM:
            name = escape_key(raw[5]) + _END + raw[6]
        elif (item := find_item(raw, index)) is not None:
            name = escape_key(item[1]) + _END + item[2]
        if (known := meter.keys.get(name)) is not None:
            meter.keys[name] = known[0] + stream.count, known[1] + stream.variance
        elif type(name) is bytes and self._sampled_bytes + len(name) <= SAMPLED_BYTES_MAX:
            self._sampled_bytes += len(name) + _ENTRY_BYTES
            meter.keys[name] = stream.count, stream.variance
        if stream.is_direct:
            meter.latency_ms[REPLICA_READ][find_bucket(took_ms)] += stream.count
        elif stream.has_values and (size := measure_value(raw, index)) >= 0:
            meter.value_bytes[find_bucket(float(size))] += stream.count
        if draw < stream.check_below:
            self._choose_check(stream, raw, index)
        if stream.next_sample >= stream.next_plan:
            self._choose_stride(stream)
        stream.next_sample += stream.gap_min + draw % stream.gap_range

    def _choose_check(self, stream: _Stream, raw: Any, index: int) -> None:
        """Pass on a sampled read at random, so that each table gets its share of the checks."""
        meter = stream.table
        reads = sum([each.seen for each in meter.streams if each.kind in _PLAIN_READS])
        self._reads[meter.id] = reads
        tables = max(len(self._reads), len(self._reads_before))
        expected = max(reads, self._reads_before.get(meter.id, 0)) * tables
        meter.reads_per_check = max(expected / CHECKS_PER_PERIOD, meter.reads_per_check)
        stream.check_below = _MODULUS * stream.count / meter.reads_per_check
        if self._draw < stream.check_below and (item := find_item(raw, index)) is not None:
            weight = max(meter.reads_per_check, stream.count)
            self.on_read(SampledRead(item[0], item[1], item[2], weight))

    def _begin_period(self, now_ms: float) -> None:
        if self._tables:
            tables = {id: meter.summarize() for id, meter in self._tables.items()}
            _limit_keys(tables.values())
            packed = msgspec.msgpack.encode((tables, _limit_callers(self._callers)))
            self._finished.append((self._until_ms, memoryview(packed).tobytes()))
        self._seen_before, self._reads_before, self._reads = {}, self._reads, {}
        if now_ms < self._until_ms + PERIOD_MS:
            seen = {id: each.count_items() for id, each in self._tables.items()}
            self._seen_before = {id: count for id, count in seen.items() if count}
        before = self._seen_before.values()
        self._busy_tables = len([n for n in before if n * len(before) >= SAMPLES_PER_PERIOD])
        for meter in self._tables.values():
            meter.streams.clear()  # a reference cycle would keep its keys in memory
        self._tables, self._streams, self._sampled_bytes = {}, {}, 0
        self._callers.clear()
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
            item = find_item(raw, 0) if raw[0] in OPERATIONS else None
            if item is None or item[0] not in tables:
                continue
            table, key, sort_key = item
            if len(key) + len(sort_key) <= _KEY_BYTES_MAX:
                operation, items, wait = OPERATIONS[raw[0]], count_items(raw), self._queue
                self._log(
                    SlowEntry(
                        now_ms, took_ms, operation, table, key, sort_key, items, wait, False, caller
                    )
                )
                return

    def _log(self, entry: SlowEntry) -> None:
        self.slow.append(entry)
        self.on_slow(entry)


def _new_distribution() -> defaultdict[int, float]:
    return defaultdict(float)


def _find_table_and_items(raw: Any) -> tuple[Any, int]:
    """For a batch, a query or a vote. The items are 0 if the message does not count."""
    kind = raw[0]
    if kind == REGISTER_GETS:
        return (raw[3][-1][2:6], len(raw[3])) if raw[2] == VALUES and raw[3] else (None, 0)
    if kind == REPLICA_GETS:
        records = raw[3][raw[2] :]
        return (records[-1][2:6], len(records)) if records else (None, 0)
    if kind not in OPERATIONS:
        return None, 0
    if LAYOUTS[kind] == BATCH:
        return raw[4], len(raw[5])
    return raw[2 if kind == ACCEPTOR_STATE_REQUEST else 4][2:6], 1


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
