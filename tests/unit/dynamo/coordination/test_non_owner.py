"""Fence tracking and slot assignment for non-owner coordination."""

from dynamo.coordination.writes.non_owner import (
    FENCED_KEYS_MAX,
    FencedKeys,
    assign_non_owner_slots,
    is_old,
)
from dynamo.model.types import ItemKey, NodeId, OperationId
from dynamo.records.record import operation_id

KEY, OTHER = ItemKey(b"one"), ItemKey(b"other")
SKEW_MS = 500
N1, N2, N3, N4, N5 = (NodeId(f"n{number}") for number in range(1, 6))


def stamped_at(ms: int) -> OperationId:
    return operation_id(ms << 16, 1, 1)


def test_operations_from_before_startup_may_be_fenced() -> None:
    fenced = FencedKeys()
    fenced.begin(10_000)
    fenced.begin(90_000)
    assert fenced.may_cover(KEY, stamped_at(10_000 + 2 * SKEW_MS), SKEW_MS)
    assert not fenced.may_cover(KEY, stamped_at(10_001 + 2 * SKEW_MS), SKEW_MS)


def test_a_lookup_covers_only_its_item() -> None:
    fenced = FencedKeys()
    fenced.begin(10_000)
    fenced.note(KEY, 20_000)
    fenced.note(KEY, 30_000)
    assert fenced.may_cover(KEY, stamped_at(30_000 + 2 * SKEW_MS), SKEW_MS)
    assert not fenced.may_cover(KEY, stamped_at(30_001 + 2 * SKEW_MS), SKEW_MS)
    assert not fenced.may_cover(OTHER, stamped_at(20_000), SKEW_MS)


def test_an_evicted_lookup_covers_all_items() -> None:
    fenced = FencedKeys()
    fenced.begin(10_000)
    fenced.note(KEY, 20_000)
    for number in range(FENCED_KEYS_MAX - 1):
        fenced.note(ItemKey(b"%d" % number), 30_000)
    assert not fenced.may_cover(OTHER, stamped_at(20_000), SKEW_MS)
    fenced.note(KEY, 40_000)
    fenced.note(ItemKey(b"one more"), 40_000)
    assert fenced.may_cover(OTHER, stamped_at(30_000 + 2 * SKEW_MS), SKEW_MS), "the evicted lookup"
    assert not fenced.may_cover(OTHER, stamped_at(30_001 + 2 * SKEW_MS), SKEW_MS)
    assert fenced.may_cover(KEY, stamped_at(40_000), SKEW_MS), "the newest are known by item"


def test_a_clock_step_back_does_not_reduce_coverage() -> None:
    fenced = FencedKeys()
    fenced.begin(10_000)
    fenced.note(KEY, 30_000)
    fenced.note(KEY, 20_000)
    assert fenced.may_cover(KEY, stamped_at(30_000), SKEW_MS)
    fenced.renew(50_000)
    fenced.renew(40_000)
    assert fenced.may_cover(OTHER, stamped_at(50_000), SKEW_MS), "fences were dropped since"


def test_age_uses_the_operation_stamp() -> None:
    assert is_old(stamped_at(5000), 5000)
    assert not is_old(stamped_at(5001), 5000)


def test_a_node_takes_the_first_owners_slot_and_fallbacks_the_others() -> None:
    fallbacks = assign_non_owner_slots(N4, (N1, N2, N3), (N4, N5))
    assert fallbacks.slot(N4) == N1
    assert fallbacks.possible([N4], {N5}) == 2
    assert fallbacks.possible([N4], set()) == 1
    assert fallbacks.next({N5}, set()) == N5
