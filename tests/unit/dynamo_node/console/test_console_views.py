"""The figures and texts that the console derives from nodes' data."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.config import TableConfig
from dynamo.crdt.entries import Entry, Kind, encode_change
from dynamo.metrics import LATENCY_BOUNDS_MS
from dynamo.model.causal_history import Dot
from dynamo.records.codec import encode_record
from dynamo.records.markers import build_marker_id
from dynamo.records.record import (
    EMPTY_CONTEXT,
    EMPTY_RECORD,
    RetryWindow,
    Value,
    apply_write,
    operation_id,
)
from dynamo.toolkit.health.reports import SAMPLE_INTERVAL_MS, TrafficSample
from dynamo_node.api.console.data.items import ItemCopies, ReplicaCopy
from dynamo_node.api.console.data.monitor import TrafficLog
from dynamo_node.api.console.views.charts import chart_latencies, chart_rates
from dynamo_node.api.console.views.numbers import format_number, format_percent
from dynamo_node.api.console.views.replicas import compare_replicas
from dynamo_node.api.console.views.values import VALUE_CHARS_SHOWN, decode_value
from dynamo_node.observability.traffic import SAMPLES_MAX

SLOT = 900_000_000
NOW_MS = SLOT * SAMPLE_INTERVAL_MS + 1000


def build_sample(slot: int, writes: int, latency_ms: float) -> TrafficSample:
    buckets = ((LATENCY_BOUNDS_MS.index(latency_ms), writes),)
    return TrafficSample(slot, writes, 0, 0, 0, buckets, (), ())


def test_percentiles_come_from_all_nodes_even_with_a_wrong_clock() -> None:
    log, hour_ms = TrafficLog(), 3_600_000
    log.add("n1", [build_sample(SLOT, 98, 2.0)], NOW_MS - 40, NOW_MS)
    late = build_sample(SLOT + hour_ms // SAMPLE_INTERVAL_MS, 2, 200.0)
    log.add("n2", [late], NOW_MS + hour_ms - 40, NOW_MS)
    *earlier, point = traffic = log.points(NOW_MS)
    assert (any(earlier), point.writes, point.read_p99_ms) == (False, 100, None)
    assert 1.5 < point.write_p50_ms < 2
    assert point.write_p99_ms == pytest.approx(150)
    assert chart_rates(traffic).readings[-1] == ["now", "100", "0", "0", "0"]
    assert 'class="line reactive' in chart_latencies(traffic).svg  # a lone value is drawn too


def test_only_new_samples_are_requested_and_old_ones_are_dropped() -> None:
    log = TrafficLog()
    assert log.count_missing("n1", NOW_MS) == SAMPLES_MAX
    log.add("n1", [build_sample(SLOT, 1, 2.0)], NOW_MS, NOW_MS)
    assert log.count_missing("n1", NOW_MS + SAMPLE_INTERVAL_MS) < 5
    later_ms = NOW_MS + (SAMPLES_MAX + 1) * SAMPLE_INTERVAL_MS
    log.add("n1", [], later_ms, later_ms)
    assert not any(log.points(NOW_MS))


def test_a_document_that_a_marker_keeps_alive_is_missing_from_an_empty_replica() -> None:
    line = encode_change(Entry(("apples",), Kind.COUNTER, 1))
    entry = Value("n1/a", 1, 1, operation_id(1, 1, 1), line)
    marker = Value("n1/a", 2, 1, build_marker_id(Dot("n1/a", 2), is_anchor=True), None)
    record = EMPTY_RECORD._replace(
        history=EMPTY_RECORD.history.with_dot("n1/a", 2, 0),
        values=(entry, marker),
        expiries={marker.operation: 900, entry.operation: 100},
    )
    copies = ReplicaCopy("n1", True, encode_record(record)), ReplicaCopy("n2", True, None)
    table = TableConfig("cart", 1, conflict_rule="crdt")
    item = compare_replicas(ItemCopies(0, (), RetryWindow(64, 1000), copies), table, 500)
    assert [each.state for each in item.replicas] == ["current", "missing"]
    assert [each.expires_ms for each in item.siblings] == [900]


def test_replicas_are_compared_with_their_merge() -> None:
    window, records = RetryWindow(64, 1000), [EMPTY_RECORD]
    for at in (1, 2):
        value = Value("n1/a", (3 << 32) + at, at, operation_id(at, 1, at), b"v%d" % at)
        records.append(apply_write(records[-1], EMPTY_CONTEXT, value, "siblings", window))
    stored = [encode_record(records[2]), encode_record(records[1]), None, b"corrupt"]
    copies = tuple(ReplicaCopy(f"n{at}", True, record) for at, record in enumerate(stored))
    item = compare_replicas(ItemCopies(0, (), window, copies), TableConfig("cart", 1), 0)
    assert [each.state for each in item.replicas] == ["current", "behind", "missing", "unreadable"]
    assert [(each.dot, each.payload) for each in item.siblings] == [
        ("n1:3.1", b"v1"),
        ("n1:3.2", b"v2"),
    ]


@pytest.mark.parametrize(
    ("payload", "text", "encoding"),
    [
        (
            msgpack.packb({(1, 2): [b"\xff", None]}),
            '{"[1, 2]": [{"base64": "/w=="}, null]}',
            "msgpack",
        ),
        (b'{"json": true}', '{"json": true}', "text"),
        (b"", "", "text"),
        (b"\xc1\xff", "c1 ff", "bytes"),
        (b"\xdd\xff\xff\xff\xff", "dd ff ff ff ff", "bytes"),
    ],
)
def test_values_of_any_codec(payload: bytes, text: str, encoding: str) -> None:
    assert decode_value(payload) == (text, encoding, False)


@given(st.binary(max_size=20), st.sampled_from([1, 1000, 100_000]))
def test_any_value_is_shown_within_the_limit(part: bytes, times: int) -> None:
    assert len(decode_value(part * times + b"\xc0").text) <= VALUE_CHARS_SHOWN


def test_numbers() -> None:
    assert list(map(format_number, (0, 0.254, 9.96, 12345.6))) == ["0", "0.25", "10", "12,346"]
    assert [format_percent(share, 2) for share in (0.99999, 1, 0.1)] == ["99.99 %", "100 %", "10 %"]
