"""An increment has one outcome, whatever else reaches its register."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.messages.events import Reinstate
from dynamo.messages.strong import Increment
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.idempotency import keyed_operation
from dynamo.records.record import RetryWindow, operation_id
from dynamo.strong.increments import decide_increment
from dynamo.strong.receipts import RECEIPTS_MAX, RECEIPTS_MIN, STAMP_BYTES, list_receipts
from dynamo.strong.register import (
    ANY_VERSION,
    EMPTY,
    NEVER,
    RegisterChange,
    Verdict,
    apply_expiry,
    decide,
    decode_register,
    encode_register,
)
from dynamo.strong.reinstatement import is_unwritten, reinstate
from dynamo.strong.slots import IDLE_SLOTS_MAX, Slots, is_in_slot

WINDOW = RetryWindow(12, 10_000)


def build_id(time_ms: int, slot: int = 0) -> bytes:
    return operation_id(time_ms << LOGICAL_BITS, slot, 0)


class Item:
    """A register that is stored and read back for each change."""

    def __init__(self) -> None:
        self.register = EMPTY

    def add(self, operation: bytes, *numbers: int, expires_ms: int = 0) -> tuple[Verdict, int]:
        change = RegisterChange(operation, ANY_VERSION, b"", True, expires_ms)
        increment = Increment(*numbers or (1,))
        return self._store(*decide_increment(self.register, change, increment, WINDOW))[:2]

    def put(self, operation: bytes, payload: bytes | None, expected: int = ANY_VERSION) -> Verdict:
        change = RegisterChange(operation, expected, payload, True)
        return self._store(*decide(self.register, change, WINDOW)).verdict

    def look_up(self, operation: bytes) -> Verdict:
        return self.put(operation, None, NEVER)

    def _store(self, register, outcome):
        self.register = decode_register(encode_register(register), (1, 1, "n1"))
        return outcome


def test_retries_are_resolved_after_thousands_of_other_increments() -> None:
    item, applied, lost = Item(), build_id(1, 100), build_id(1, 101)
    item.add(applied)
    for time_ms in range(2, 2002):
        item.add(build_id(time_ms, time_ms % 32))
    assert item.add(applied) == (Verdict.APPLIED, 1)
    assert item.add(lost) == (Verdict.APPLIED, 2002)
    assert len(encode_register(item.register)) < 1100


def test_receipts_are_bounded() -> None:
    item = Item()
    for slot in range(1, RECEIPTS_MAX + 2):
        item.add(build_id(slot, slot))
    assert len(list_receipts(item.register.receipts)) == RECEIPTS_MAX
    assert item.add(build_id(1, 1))[0] == item.look_up(build_id(1, 1)) == Verdict.FORGOTTEN
    assert item.add(build_id(2, 2)) == (Verdict.APPLIED, 2)
    item.put(build_id(20_000), b"later")
    assert len(list_receipts(item.register.receipts)) == RECEIPTS_MIN


def test_key_outlasts_the_retry_window_and_a_delete() -> None:
    item = Item()
    item.add(keyed_operation(1, b"order 7"), 5)
    for slot in range(1, 30):
        item.add(build_id(slot * 20_000, slot))
    item.put(build_id(700_000), None)
    assert item.register.has_keys
    assert item.add(keyed_operation(800_000 << LOGICAL_BITS, b"order 7"), 5) == (Verdict.APPLIED, 5)
    assert item.register.payload is None


def test_a_pruned_increment_is_not_repeated_beside_an_idempotency_key() -> None:
    item, first = Item(), build_id(2, 1)
    item.add(keyed_operation(1, b"order 7"))
    item.add(first)
    for slot in range(2, RECEIPTS_MIN + 3):
        item.add(build_id(20_000 + slot, slot))
    assert item.add(first)[0] == Verdict.FORGOTTEN


IDS = st.builds(build_id, st.sampled_from([1, 2, 3, 20_000, 40_000]), st.integers(0, 11))
STEPS = st.tuples(st.sampled_from(["add", "add", "look up", "put"]), IDS)


@pytest.mark.compiled
@pytest.mark.slow
@given(st.lists(STEPS, min_size=15, max_size=40))
def test_any_ids_in_any_order_have_one_outcome(steps: list[tuple[str, bytes]]) -> None:
    item, total, known = Item(), 0, {}
    for at, (action, operation) in enumerate(steps + steps[::-1]):
        amount = 2 if operation[15] % 2 else -3
        if action == "put":
            item.put(operation[:8] + build_id(0, 100 + at)[8:], msgpack.packb(total))
        elif action == "look up":
            if (verdict := item.look_up(operation)) != Verdict.FORGOTTEN:
                first = known.setdefault(operation, (Verdict.CONFLICT, 0))
                assert (verdict == Verdict.APPLIED) == (first[0] == Verdict.APPLIED)
        elif (result := item.add(operation, amount, 0))[0] != Verdict.FORGOTTEN:
            if operation not in known:
                fits = total + amount >= 0
                total += amount * fits
                known[operation] = Verdict.APPLIED if fits else Verdict.OUT_OF_BOUNDS, total
            assert result == known[operation]
        assert msgpack.unpackb(item.register.payload or b"\0") == total


def test_window_starts_again_after_expiry_but_not_for_a_retry() -> None:
    item = Item()
    item.add(build_id(1, 1), expires_ms=1000)
    item.add(build_id(2, 2), expires_ms=1500)
    item.register = apply_expiry(item.register, lambda: 1000)
    assert not is_unwritten(item.register)
    assert item.add(build_id(2, 2), expires_ms=2000) == (Verdict.APPLIED, 2)
    assert item.add(build_id(3, 3), expires_ms=2500) == (Verdict.APPLIED, 1)
    assert item.register.expires_ms == 2500


def test_reinstated_counter_keeps_its_receipts_and_a_later_delete() -> None:
    item = Item()
    item.add(build_id(1))
    event = Reinstate(0, 0, b"k", encode_register(item.register), None, True)
    item.register, _ = reinstate(EMPTY, event)
    assert item.add(build_id(1)) == (Verdict.APPLIED, 1)
    item.put(build_id(60_000, 1), None)
    assert reinstate(item.register, event)[0].payload is None


def test_stored_register_has_the_fields_that_releases_decode() -> None:
    item = Item()
    item.add(build_id(1), expires_ms=9)
    _, _, _, ((receipts, version),), _, _, expires_ms = msgpack.unpackb(
        encode_register(item.register)
    )
    assert (type(receipts), version, expires_ms) == (bytes, 0, 9)


@pytest.mark.parametrize(("time_ms", "is_reused"), [(6, True), (5, False), (4, False)])
def test_slot_is_reused_only_with_a_later_stamp(time_ms: int, is_reused: bool) -> None:
    slots = Slots()
    first = slots.take(build_id(5, 1))
    slots.release(first)
    second = slots.take(build_id(time_ms, 2))
    assert is_in_slot(second)
    assert second[:STAMP_BYTES] == build_id(time_ms, 2)[:STAMP_BYTES]
    assert (second[STAMP_BYTES:] == first[STAMP_BYTES:]) == is_reused


def test_idle_slots_are_bounded() -> None:
    slots = Slots()
    numbers = range(IDLE_SLOTS_MAX + 9)
    first = [slots.take(build_id(1, number)) for number in numbers]
    for operation in first:
        slots.release(operation)
    second = [slots.take(build_id(2, number)) for number in numbers]
    distinct = {operation[STAMP_BYTES:] for operation in first + second}
    assert len(distinct) == len(numbers) + 9
