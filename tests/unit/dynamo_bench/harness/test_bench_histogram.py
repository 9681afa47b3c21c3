"""Histograms agree with the `hdrhistogram` package, which wrote the results of earlier releases."""

import zlib
from base64 import b64decode, b64encode

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from dynamo_bench.harness.histogram import LATENCY_US_MAX, LatencyHistogram

RELEASED = "HISTFAAAAC14nJNpmSzMwMDAxwABzFCaEUQoH3ZjsP8AFWDaLN7B1+lzhHHlPUYmAJwSCDs="
"""Written by that package: 1 µs once, 1.5 ms 900 times, 40 ms 98 times and 10 minutes once."""
PERCENTILES = (0, 50, 99, 100)
COUNTS = st.dictionaries(
    st.integers(1, 5000) | st.integers(1, LATENCY_US_MAX), st.integers(1, 10**12)
)


def summarize(histogram):
    return histogram.get_total_count(), *map(histogram.get_value_at_percentile, PERCENTILES)


def replace_counts(counts: bytes, digits: int = 3) -> bytes:
    released = b64decode(RELEASED)
    header = bytearray(zlib.decompress(released[8:])[:40])
    header[4:8] = len(counts).to_bytes(4)
    header[15] = digits
    return b64encode(released[:8] + zlib.compress(header + counts))


def test_a_released_histogram_is_read_and_merged():
    histogram = LatencyHistogram.decode(RELEASED)
    histogram.add(LatencyHistogram.decode(histogram.encode()))
    assert summarize(histogram) == (2000, 1, 1_500, 40_031, 600_309_759)


@pytest.mark.slow
def test_each_implementation_reads_the_others_data():
    reference = pytest.importorskip("hdrh.histogram").HdrHistogram

    @settings(max_examples=20)
    @given(COUNTS)
    @example({})
    @example(dict.fromkeys([1, 3, 2047, 2048, 2049, 4095, 4096, LATENCY_US_MAX], 64))
    def compare(counts):
        ours, theirs = LatencyHistogram(), reference(1, LATENCY_US_MAX, 3)
        for latency_us, count in counts.items():
            ours.record_value(latency_us, count)
            theirs.record_value(latency_us, count)
        assert summarize(ours) == summarize(theirs)
        assert LatencyHistogram.decode(theirs.encode()).encode() == ours.encode()
        assert summarize(reference.decode(ours.encode())) == summarize(ours)

    compare()


@pytest.mark.parametrize(
    ("encoded", "problem"),
    [
        ("", "damaged"),
        ("é", "damaged"),
        (RELEASED[:-8], "damaged"),
        (replace_counts(bytes(1 << 20)), "expands to more than"),
        (replace_counts(b"\x80"), "does not end"),
        (replace_counts(b"\x80" * 9 + b"\x01"), "does not end"),
        (replace_counts(b"\xff\xff\x7f\x02"), "latency above"),
        (replace_counts(b"\x02", digits=2), "precision"),
    ],
    ids=range(8),
)
def test_bad_data_is_refused(encoded, problem):
    with pytest.raises(ValueError, match=problem):
        LatencyHistogram.decode(encoded)
