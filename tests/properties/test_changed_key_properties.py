"""The change index returns every write after a position, in order and across restarts."""

import sys

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.keys import item_key, register_key
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.storage.memory import changed_keys, register_writes
from dynamo.storage.memory.changed_keys import PLACE_BITS, ChangedKeys

KEYS = st.sampled_from([b"a", b"bb", b"ccc", b"dddd"])
GROUPS = st.lists(st.lists(KEYS, unique=True, max_size=4), max_size=12)


def load_changed_keys(tail: bytes, number: int) -> ChangedKeys:
    changed = ChangedKeys(number)
    changed.restore(tail)
    return changed


@given(GROUPS, st.integers(0, 12), st.integers(0, 12), st.integers(1, 5))
def test_paging_returns_each_durable_write_once(
    groups: list[list[bytes]], restart: int, durable: int, limit: int
) -> None:
    restart, durable = min(restart, len(groups)), min(durable, len(groups))
    changed, position = ChangedKeys(), 1 << PLACE_BITS
    for group in groups[:restart]:
        changed.add(dict.fromkeys(group, b"record"))
    changed = load_changed_keys(changed.packed(), restart)
    for group in groups[restart:]:
        writes = {**dict.fromkeys(group, b"record"), b"removed": None, "a state": b""}
        changed.add(writes, {b"removed", "a state"})
    expected = [key for group in groups[:durable] for key in group]
    delivered: list[ItemKey] = []
    while True:
        page = changed.behind(position, durable, limit)
        assert page.reaches
        assert len(page.keys) <= limit
        delivered += page.keys
        assert page.left == len(expected) - len(delivered)
        position = page.upto
        if not page.left:
            break
    assert delivered == expected
    assert position == durable + 1 << PLACE_BITS
    assert changed.behind(position, durable, limit) == ((), position, 0, True)


@given(GROUPS, st.integers(-1, 20))
def test_unknown_positions_are_reported(groups: list[list[bytes]], number: int) -> None:
    changed = ChangedKeys(5)
    for group in groups:
        changed.add(dict.fromkeys(group, b"record"))
    last = 5 + len(groups)
    page = changed.behind(number << PLACE_BITS, last, 100)
    assert page.reaches == (6 <= number <= last + 1)
    assert page.upto == last + 1 << PLACE_BITS
    assert page.reaches or not page.keys


@given(st.integers(1, 40), st.lists(st.integers(1, 6), min_size=1, max_size=60))
def test_oldest_keys_are_evicted(keys_max: int, sizes: list[int]) -> None:
    changed = ChangedKeys(keys_max=keys_max)
    for number, size in enumerate(sizes, 1):
        changed.add({b"%d" % key: b"record" for key in range(size)})
        changed.list_histories()
        retained = len(changed.behind(changed.since << PLACE_BITS, number, 1000).keys)
        assert min(keys_max, sum(sizes[:number])) <= retained < keys_max * 9 / 8 + 6
        assert not changed.behind(changed.since - 1 << PLACE_BITS, number, 1000).reaches


def test_long_keys_and_groups_without_keys_are_evicted() -> None:
    long, empty = ChangedKeys(bytes_max=1000), ChangedKeys(keys_max=5)
    for number in range(64):
        long.add({b"%100d" % number: b"record"})
        empty.add({})
    for changed in (long, empty):
        assert changed.behind(55 << PLACE_BITS, 64, 100).reaches
        assert not changed.behind(50 << PLACE_BITS, 64, 100).reaches


def test_only_the_newest_keys_are_searched(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    monkeypatch.setattr(changed_keys, "SEARCHED_KEYS_MAX", 2)
    changed = ChangedKeys()
    changed.add(dict.fromkeys([b"ab1", b"ab2", b"ab3"], b"record"))
    assert changed.newest(b"ab") == [b"ab3", b"ab2"]


def test_groups_are_indexed_in_batches() -> None:
    for size, most in ((0, 69), (changed_keys.FRESH_BYTES_MAX // 3, 3)):
        changed = ChangedKeys()
        for _ in range(200):
            changed.add({b"key": b"record"}, size=size)
            assert len(changed._fresh) < most


def test_a_checkpoint_keeps_the_newest_records_of_registers(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    changed, place = ChangedKeys(), register_key(ItemKey(b"key"))
    for number in range(30):
        changed.add({place: b"%d" % number, b"other": b""})
    monkeypatch.setattr(register_writes, "KEPT_REGISTERS_BYTES_MAX", 700)
    kept = load_changed_keys(changed.packed(), 30)
    kept.add({place: b"30"})
    for number, reaches in ((27, False), (28, True)):
        found = kept.written(place, number << PLACE_BITS, 31)
        assert found == ((b"27", b"28", b"29", b"30"), reaches)


def test_checkpoint_keeps_the_newest_keys(monkeypatch) -> None:  # type: ignore[no-untyped-def]
    changed = ChangedKeys()
    for number in range(30):
        changed.add({b"%d" % number: b"record"})
    monkeypatch.setattr(changed_keys, "KEPT_KEYS_MAX", 3)
    kept = load_changed_keys(changed.packed(), 30)
    assert kept.behind(28 << PLACE_BITS, 30, 100).keys == (b"27", b"28", b"29")
    assert not kept.behind(27 << PLACE_BITS, 30, 100).reaches


def test_silent_keys_take_no_memory_in_the_history_of_registers() -> None:
    """Only the records count towards its limit, and a group can have thousands of removals."""
    removed = dict.fromkeys(b"removed %d" % number for number in range(2000))
    changed = ChangedKeys()
    changed.add({**removed, register_key(ItemKey(b"a")): b"record"}, removed.keys())
    _, (_, [records]) = changed.list_histories()[1].cut(1, 2, 1 << 20)
    assert sys.getsizeof(records) < 1000


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(1, 2), st.booleans())), st.integers(1, 4))
def test_a_lost_position_gets_the_newest_registers_of_its_table(
    writes: list[tuple[int, int, bool]], limit: int
) -> None:
    changed = ChangedKeys()
    newest: list[ItemKey] = []
    for partition, table, is_register in writes:
        key = item_key(PartitionId(partition), TableId(table), b"\0\0\0\0\1", b"")
        key = register_key(key) if is_register else key
        changed.add({key: b"record"})
        if is_register and table == 1:
            newest = [key, *[each for each in newest if each != key]]
    page = changed.behind_in(TableId(1), 1 << 60, len(writes), limit)
    assert not page.reaches
    assert page.keys == tuple(newest[:limit])
