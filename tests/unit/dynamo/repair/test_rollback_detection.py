"""Detection of disk rollbacks from boot numbers."""

from dynamo.repair.recovery.rollback_detection import (
    FORMER_MAX,
    KnownBoots,
    decode_known_boots,
    encode_known_boots,
    start_number,
)

NOW_MS = 1_700_000_000_000


def observe(
    known: KnownBoots | None, incarnation: str, epoch: int, wall_ms: int = NOW_MS
) -> KnownBoots | None:
    start = incarnation, start_number(epoch, wall_ms)
    known = known or KnownBoots(*start)
    return None if known.is_rolled_back(*start) else known.after(*start)


def after(incarnation: str, epoch: int, former: tuple[str, ...] = ()) -> KnownBoots:
    return KnownBoots(incarnation, start_number(epoch, NOW_MS), former)


def observe_all(*starts: tuple[str, int]) -> KnownBoots:
    known = None
    for incarnation, number in starts:
        known = observe(known, incarnation, number)
        assert known is not None
    assert known is not None
    return known


def test_same_or_later_boot_is_accepted() -> None:
    assert observe_all(("a", 1), ("a", 2)) == after("a", 2)
    assert observe_all(("a", 2), ("a", 2)) == after("a", 2)


def test_earlier_boot_is_a_rollback() -> None:
    assert observe(observe_all(("a", 5)), "a", 4) is None


def test_same_count_with_another_time_is_a_rollback() -> None:
    """Copied while it was down, started, written, and the copy put back: both are start 5."""
    assert observe(observe_all(("a", 5)), "a", 5, NOW_MS + 1) is None
    assert observe(observe_all(("a", 5)), "a", 5, NOW_MS - 1) is None
    assert observe(observe_all(("a", 5)), "a", 6, NOW_MS - 1) is not None


def test_replaced_incarnation_is_a_rollback() -> None:
    assert observe(observe_all(("a", 5), ("b", 6)), "a", 9) is None


def test_new_incarnation_may_have_an_earlier_clock() -> None:
    known = observe_all(("b", 900))
    assert observe(known, "a", 100) == after("a", 100, ("b",))


def test_former_incarnations_are_bounded() -> None:
    known = observe_all(*((f"life {n}", n) for n in range(FORMER_MAX + 5)))
    assert len(known.former) == FORMER_MAX
    assert not known.is_rolled_back("life 0", 1)
    assert known.is_rolled_back("life 10", 1)


def test_encoding_round_trips() -> None:
    known = {"n1": KnownBoots("a", 1), "n2": observe_all(("a", 1), ("b", 2))}
    assert decode_known_boots(encode_known_boots(known)) == known
    assert decode_known_boots(None) == {}
