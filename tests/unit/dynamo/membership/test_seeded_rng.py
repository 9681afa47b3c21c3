"""The seeded random number generator."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from dynamo.util.rng import SeededRng


@given(st.integers(), st.integers(1, 1000))
def test_the_same_seed_makes_the_same_choices(seed: int, bound: int) -> None:
    one, other = SeededRng(seed), SeededRng(seed)
    rolls = [one.below(bound) for _ in range(20)]
    assert rolls == [other.below(bound) for _ in range(20)]
    assert all(0 <= roll < bound for roll in rolls)


def test_distribution_is_uniform() -> None:
    rng = SeededRng(1)
    counts = Counter(rng.below(10) for _ in range(10_000))
    assert len(counts) == 10
    assert 850 < min(counts.values()) <= max(counts.values()) < 1150


def test_adjacent_seeds_differ() -> None:
    firsts = {SeededRng(seed).below(1 << 32) for seed in range(100)}
    assert len(firsts) == 100


@given(st.lists(st.integers(), unique=True), st.integers(0, 5))
def test_sample_has_no_duplicates(choices: list[int], count: int) -> None:
    some = SeededRng(3).sample(choices, count)
    assert len(some) == len(set(some)) == min(count, len(choices))
    assert set(some) <= set(choices)
