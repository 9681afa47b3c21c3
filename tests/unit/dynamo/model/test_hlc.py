"""Stamps rise, follow causality, and are not dragged away by a wrong clock."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.hlc import LOGICAL_BITS, SET_BACK_MS, HybridClock, stamp_ms

WALL = 1_700_000_000_000

steps = st.lists(
    st.tuples(st.sampled_from(["next", "observe"]), st.integers(-50, 50), st.integers(-900, 900)),
    max_size=30,
)


@given(steps)
def test_stamps_increase_and_track_wall_time(
    moves: list[tuple[str, int, int]],
) -> None:
    clock, wall, last, latest = HybridClock(500), WALL, 0, WALL
    for name, wall_step, offset in moves:
        wall += wall_step
        latest = max(latest, wall)
        if name == "observe":
            clock.observe(wall + offset << LOGICAL_BITS, wall)
        else:
            stamp = clock.next(wall)
            assert stamp > last
            assert wall <= stamp_ms(stamp) <= latest + 501
            last = stamp


def test_a_stamp_follows_one_that_was_observed() -> None:
    clock = HybridClock(500)
    seen = (WALL + 400 << LOGICAL_BITS) + 7
    clock.observe(seen, WALL)
    assert clock.next(WALL) == seen + 1


def test_a_stamp_beyond_the_bound_is_not_followed() -> None:
    clock = HybridClock(500)
    clock.observe((WALL + 501 << LOGICAL_BITS), WALL)
    assert stamp_ms(clock.next(WALL)) == WALL


def test_exceeding_a_future_stamp_does_not_advance_the_clock() -> None:
    clock = HybridClock(500)
    far = WALL + 3_600_000 << LOGICAL_BITS
    assert clock.next(WALL, above=far) == far + 1
    assert stamp_ms(clock.next(WALL)) == WALL


def test_stamps_within_a_millisecond_are_distinct() -> None:
    clock = HybridClock(500)
    stamps = [clock.next(WALL) for _ in range(1000)]
    assert stamps == sorted(set(stamps))
    assert {stamp_ms(stamp) for stamp in stamps} == {WALL}


def test_large_backward_step_resets_the_clock() -> None:
    clock = HybridClock(500)
    clock.next(WALL + 86_400_000)
    assert clock.next(WALL) == WALL << LOGICAL_BITS
    assert stamp_ms(clock.next(WALL - SET_BACK_MS)) == WALL, (
        "stamps still increase after a small step"
    )
