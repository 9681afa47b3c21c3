"""The adaptive response timeout."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.membership.swim.adaptive_timeout import AdaptiveTimeout


def with_samples(*samples: float, min_ms: float = 10.0, max_ms: float = 1000.0) -> AdaptiveTimeout:
    timeout = AdaptiveTimeout(min_ms, max_ms)
    for rtt_ms in samples:
        timeout.learn(rtt_ms)
    return timeout


def test_starts_at_the_maximum() -> None:
    assert with_samples().ms() == 1000.0


def test_steady_samples_reach_the_minimum() -> None:
    assert with_samples(*[1.0] * 50).ms() == 10.0


def test_grows_with_jitter() -> None:
    steady, unsteady = with_samples(*[50.0] * 40), with_samples(*[20.0, 80.0] * 20)
    assert steady.ms() < 60.0
    assert 150.0 < unsteady.ms() < 300.0


def test_outlier_decays() -> None:
    timeout = with_samples(*[1.0] * 50, 500.0)
    after = timeout.ms()
    assert after > 500.0, "the same pause would now be tolerated"
    for _ in range(30):
        timeout.learn(1.0)
    assert timeout.ms() < after / 4


@pytest.mark.slow
@given(st.lists(st.floats(0, 1e9), max_size=30))
def test_stays_within_bounds(samples: list[float]) -> None:
    assert 10.0 <= with_samples(*samples).ms() <= 1000.0
