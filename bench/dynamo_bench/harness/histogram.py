"""A latency histogram with three significant digits, stored in HdrHistogram's V2 format.

Values below 2,048 have a bucket each, and each further power of two has 1,024 buckets. The format
lists the buckets' counts as ZigZag varints, in which -N stands for N empty buckets.

The `hdrhistogram` package reads and writes the same data, but has no wheel for Linux on Arm.
"""

import struct
import zlib
from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Iterable, Iterator

from dynamo.toolkit.inputs.compression import inflate

LATENCY_US_MAX = 600_000_000

_SIGNIFICANT_DIGITS = 3
_BUCKET_BITS = 10
_ENVELOPE = struct.Struct(">II")
"""The cookie, and the length of the compressed header and counts."""
_ENVELOPE_COOKIE = 0x1C849314
_HEADER = struct.Struct(">IIIIQQd")
"""The cookie, the counts' length, an index offset, the digits, the range and a scale."""
_HEADER_COOKIE = 0x1C849313
_LAYOUT = (0, _SIGNIFICANT_DIGITS, 1, LATENCY_US_MAX)
_VARINT_BYTES = 9


class LatencyHistogram:
    """Counts latencies in microseconds."""

    def __init__(self) -> None:
        self._counts = Counter[int]()

    def record_value(self, latency_us: int, count: int = 1) -> None:
        """Record a latency, clamped to the range from 1 to LATENCY_US_MAX."""
        self._counts[_find_bucket(min(max(latency_us, 1), LATENCY_US_MAX))] += count

    def add(self, other: LatencyHistogram) -> None:
        self._counts.update(other._counts)

    def get_total_count(self) -> int:
        return self._counts.total()

    def get_value_at_percentile(self, percentile: float) -> int:
        """Return the top of the percentile's bucket, its bottom for percentile 0, or 0 if empty."""
        rank = max(1, int(min(percentile, 100) * self.get_total_count() / 100 + 0.5))
        for bucket, count in sorted(self._counts.items()):
            rank -= count
            if rank <= 0:
                return _find_start_us(bucket + 1) - 1 if percentile else _find_start_us(bucket)
        return 0

    def encode(self) -> bytes:
        """Return the compressed format, in base64."""
        counts = bytes(_encode_varints(self._list_counts_and_gaps()))
        packed = zlib.compress(_HEADER.pack(_HEADER_COOKIE, len(counts), *_LAYOUT, 1.0) + counts)
        return b64encode(_ENVELOPE.pack(_ENVELOPE_COOKIE, len(packed)) + packed)

    @classmethod
    def decode(cls, encoded: str | bytes) -> LatencyHistogram:
        """Raises ValueError if the data is damaged, or has another range or precision."""
        histogram = cls()
        bucket = 0
        for number in _decode_varints(_unpack_counts(encoded)):
            if number > 0:
                histogram._counts[bucket] = number
            bucket += max(1, -number)
        if bucket > _count_buckets():
            raise ValueError(f"the histogram has a latency above {LATENCY_US_MAX:,} µs")
        return histogram

    def _list_counts_and_gaps(self) -> Iterator[int]:
        previous = -1
        for bucket, count in sorted(self._counts.items()):
            if gap := bucket - previous - 1:
                yield -gap if gap > 1 else 0
            yield count
            previous = bucket


def _find_bucket(latency_us: int) -> int:
    shift = max(0, latency_us.bit_length() - _BUCKET_BITS - 1)
    return (shift << _BUCKET_BITS) + (latency_us >> shift)


def _find_start_us(bucket: int) -> int:
    shift = max(0, (bucket >> _BUCKET_BITS) - 1)
    return (bucket - (shift << _BUCKET_BITS)) << shift


def _count_buckets() -> int:
    return _find_bucket(LATENCY_US_MAX) + 1


def _unpack_counts(encoded: str | bytes) -> bytes:
    size_limit = _HEADER.size + _VARINT_BYTES * _count_buckets()
    try:
        payload = inflate(b64decode(encoded)[_ENVELOPE.size :], size_limit)
        cookie, length, *layout, _scale = _HEADER.unpack_from(payload)
    except (ValueError, struct.error) as error:
        raise ValueError(f"the histogram is damaged: {error}") from error
    if cookie != _HEADER_COOKIE or tuple(layout) != _LAYOUT:
        raise ValueError("the histogram has another format, range or precision")
    if len(payload) != _HEADER.size + length:
        raise ValueError("the histogram is damaged: its length is wrong")
    return payload[_HEADER.size :]


def _encode_varints(numbers: Iterable[int]) -> Iterator[int]:
    for number in numbers:
        zigzag = number << 1 if number >= 0 else ~(number << 1)
        while zigzag >= 0x80:
            yield zigzag & 0x7F | 0x80
            zigzag >>= 7
        yield zigzag


def _decode_varints(data: bytes) -> Iterator[int]:
    zigzag = size = 0
    for byte in data:
        zigzag |= (byte & 0x7F) << 7 * size
        size += 1
        if byte < 0x80:
            yield ~(zigzag >> 1) if zigzag & 1 else zigzag >> 1
            zigzag = size = 0
        elif size == _VARINT_BYTES:
            break
    if size:
        raise ValueError("the histogram is damaged: a count does not end")
