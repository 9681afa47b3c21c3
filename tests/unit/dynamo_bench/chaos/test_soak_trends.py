"""The rule by which the soak test decides that a resource levels off."""

from collections.abc import Callable

import pytest

from dynamo_bench.chaos.lifecycle.resources import Sample, compute_trend
from dynamo_bench.chaos.lifecycle.waiting import Violation

RUN_S = 3600
ALLOWANCE = 3

Curve = Callable[[int], float]

LEVEL: dict[str, Curve] = {
    "constant": lambda at_s: 50,
    "warm-up": lambda at_s: min(at_s, 1200),
    "sawtooth": lambda at_s: at_s % 300,
    "late peak": lambda at_s: 500 if at_s > 3300 else 50,
    "shrinking": lambda at_s: RUN_S - at_s,
    "step of the allowance": lambda at_s: ALLOWANCE * (at_s >= 2400),
}
GROWING: dict[str, Curve] = {
    "steady leak": lambda at_s: at_s / 300,
    "leak under a sawtooth": lambda at_s: at_s % 300 + at_s / 300,
    "leak at each fault": lambda at_s: at_s // 180,
    "leak that starts late": lambda at_s: max(at_s - 2400, 0) / 100,
    "leak after a large warm-up": lambda at_s: 900 if at_s < 1200 else at_s / 300,
}


def sample(curve: Curve, until_s: int = RUN_S) -> list[Sample]:
    return [Sample(at_s, curve(at_s)) for at_s in range(0, until_s, 10)]


@pytest.mark.parametrize("shape", LEVEL)
def test_a_bounded_resource_levels_off(shape: str) -> None:
    assert compute_trend(shape, sample(LEVEL[shape]), RUN_S, ALLOWANCE).is_level


@pytest.mark.parametrize("shape", GROWING)
def test_a_leak_does_not_level_off(shape: str) -> None:
    assert not compute_trend(shape, sample(GROWING[shape]), RUN_S, ALLOWANCE).is_level


@pytest.mark.parametrize("until_s", [0, 1300, 2430])
def test_too_few_samples_fail_the_run(until_s: int) -> None:
    with pytest.raises(Violation, match="samples"):
        compute_trend("memory", sample(LEVEL["constant"], until_s), RUN_S, ALLOWANCE)
