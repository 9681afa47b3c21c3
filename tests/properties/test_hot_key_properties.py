"""Space-Saving against a plain count of everything."""

from hypothesis import given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.coordination.hot_keys import HeavyHitters
from dynamo.model.types import ItemKey

LAWS = settings(max_examples=scale_examples(300), deadline=None, derandomize=True)
KEYS = st.integers(0, 30).map(lambda number: ItemKey(b"%d" % number))
STREAMS = st.lists(st.tuples(KEYS, st.integers(1, 8)), min_size=1, max_size=300)


@LAWS
@given(STREAMS, st.integers(1, 12), st.integers(0, 300))
def test_heavy_keys_are_tracked_within_the_error_bound(
    stream: list[tuple[ItemKey, int]], most: int, halved_after: int
) -> None:
    """The bound survives rescaling. The weights are exact in binary floating point."""
    hitters = HeavyHitters(most)
    weights: dict[ItemKey, float] = {}
    for place, (key, weight) in enumerate(stream):
        if place == halved_after:
            hitters.scale(0.5)
            weights = {each: known / 2 for each, known in weights.items()}
        hitters.add(key, weight)
        weights[key] = weights.get(key, 0.0) + weight
    total = sum(weights.values())
    assert hitters.total == total
    assert len(hitters.counters) <= most
    for key, weight in weights.items():
        if weight > total / most:
            assert key in hitters.counters
    for key, (count, error) in hitters.counters.items():
        assert count - error <= weights[key] <= count
        assert error <= total / most
