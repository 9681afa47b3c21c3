"""The throttle slows background work while client latency is high."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.metrics import LATENCY_BOUNDS_MS, LatencyHistogram
from dynamo.repair.throttle import SAMPLES_MIN, SLICE_MS, BackgroundThrottle, quantile

NORMAL_MS, BUSY_MS = 4.0, 40.0
SHARE_MIN = 1 / 32


class Work:
    """Records its share."""

    def __init__(self) -> None:
        self.share = 1.0

    def pace(self, share: float) -> None:
        self.share = share


class Foreground:
    """Client operations with a chosen p99, and a throttle that observes them."""

    def __init__(self, share_min: float = SHARE_MIN) -> None:
        self.puts, self.gets = LatencyHistogram(), LatencyHistogram()
        self.handoff, self.rebuild = Work(), Work()
        self.open = 0
        self.throttle = BackgroundThrottle(
            (self.puts, self.gets),
            lambda: self.open,
            {"handoff": self.handoff, "rebuild": self.rebuild},
            share_min,
            {"rebuild": 0.25},
        )
        self.now_ms = 0.0

    def pass_slices(self, count: int, took_ms: float | None, operations: int = 100) -> None:
        """Run `count` intervals in which the slowest 5% of the operations take `took_ms`."""
        for _ in range(count):
            if took_ms is not None:
                for number in range(operations):
                    each = took_ms if number % 20 == 0 else took_ms / 4
                    (self.puts if number % 2 else self.gets).observe(each)
            self.now_ms += SLICE_MS
            self.throttle.advance(set(), self.now_ms)
            self.throttle.validate()


def test_normal_latency_allows_full_pace() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    assert foreground.throttle.share == 1.0


def test_share_drops_within_two_seconds() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(int(2000 / SLICE_MS), BUSY_MS)
    assert foreground.throttle.share <= 1 / 8
    assert foreground.handoff.share == foreground.throttle.share
    assert foreground.rebuild.share == 0.25, "rebuild keeps its minimum"


def test_share_recovers_additively() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(10, BUSY_MS)
    low = foreground.throttle.share
    foreground.pass_slices(1, NORMAL_MS)
    assert low < foreground.throttle.share < low + 0.1
    foreground.pass_slices(16, NORMAL_MS)
    assert foreground.throttle.share == foreground.handoff.share == 1.0


def test_idle_node_allows_full_pace() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(10, BUSY_MS)
    foreground.pass_slices(16, None)
    assert foreground.throttle.share == 1.0


def test_stalled_operations_reduce_the_share() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.open = 5
    foreground.pass_slices(4, None)
    assert foreground.throttle.share == 1 / 16


def test_small_samples_are_carried_over() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(1, BUSY_MS, operations=SAMPLES_MIN - 1)
    assert foreground.throttle.share == 1.0
    foreground.pass_slices(1, BUSY_MS, operations=1)
    assert foreground.throttle.share == 0.5


def test_latency_below_the_noise_floor_is_ignored() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, 0.4)
    foreground.pass_slices(20, 3.0)
    assert foreground.throttle.share == 1.0


def test_persistent_latency_becomes_the_baseline() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(10, BUSY_MS)
    assert foreground.throttle.share == SHARE_MIN
    foreground.pass_slices(100, BUSY_MS)
    assert foreground.throttle.share > 0.5, "it was not background work that made it slow"


def test_minimum_share_of_one_disables_throttling() -> None:
    foreground = Foreground(share_min=1.0)
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(10, BUSY_MS)
    assert foreground.throttle.share == foreground.handoff.share == 1.0


def test_status_lists_each_kind() -> None:
    foreground = Foreground()
    foreground.pass_slices(20, NORMAL_MS)
    foreground.pass_slices(10, BUSY_MS)
    assert foreground.throttle.status(0.0) == {
        "background_share": {"handoff": 0.031, "rebuild": 0.25}
    }


slices = st.lists(
    st.tuples(st.floats(0.01, 20_000), st.integers(0, 60), st.integers(0, 3)), max_size=40
)


@pytest.mark.compiled
@pytest.mark.slow
@given(slices)
def test_share_follows_aimd_within_bounds(
    load: list[tuple[float, int, int]],
) -> None:
    foreground = Foreground()
    for took_ms, operations, in_flight in load:
        foreground.open = in_flight
        before = foreground.throttle.share
        foreground.pass_slices(1, took_ms, operations)
        after = foreground.throttle.share
        assert after in (max(before / 2, SHARE_MIN), min(before + 1 / 16, 1.0))
        assert foreground.handoff.share == after


@pytest.mark.parametrize("values", [[1.0], [1.0, 2.0, 3.0], [0.05] * 99 + [700.0], [1e9]])
def test_quantile_returns_a_bucket_bound(values: list[float]) -> None:
    histogram = LatencyHistogram()
    for value in values:
        histogram.observe(value)
    found = quantile(histogram.counts)
    assert sum(value <= found for value in values) >= 0.99 * len(values) or found == 20_000
    assert found in (*LATENCY_BOUNDS_MS, 20_000)


def test_a_node_is_idle_only_after_an_interval_without_operations() -> None:
    served = LatencyHistogram()
    throttle = BackgroundThrottle((LatencyHistogram(),), lambda: 0, {}, SHARE_MIN, None, (served,))
    found = []
    for number, operations in enumerate((0, 0, 1, 0)):
        served.observe(1.0, operations)
        throttle.advance(set(), number * SLICE_MS)
        found.append(throttle.is_idle)
    assert found == [False, True, False, True]


@pytest.mark.parametrize(("read_ms", "share"), [(0.5, 1.0), (10.0, 0.5)])
def test_direct_reads_have_their_own_baseline(read_ms: float, share: float) -> None:
    puts, reads = LatencyHistogram(), LatencyHistogram()
    throttle = BackgroundThrottle((puts,), lambda: 0, {}, SHARE_MIN, direct_reads=reads)
    for number, took_ms in enumerate((0.5, read_ms)):
        puts.observe(BUSY_MS, SAMPLES_MIN)
        reads.observe(took_ms, SAMPLES_MIN)
        throttle.advance(set(), number * SLICE_MS)
    assert throttle.share == share
