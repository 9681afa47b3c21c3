"""A restart keeps all the history that change streams are promised."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from storage_world import SMALL, StorageWorld

from dynamo.model.keys import register_key
from dynamo.model.types import ItemKey
from dynamo.storage.memory import changed_keys, register_writes, saved_history
from dynamo.storage.memory.changed_keys import PLACE_BITS
from dynamo.storage.memory.memtable import ENTRY_BYTES

REGISTER = register_key(ItemKey(b"strong item"))
WRITES, VERSIONS = 40, 10
VERSION_BYTES = len(REGISTER) + ENTRY_BYTES + 100
TINY = SMALL._replace(
    memory_bytes_max=1 << 20, watch_writes_max=WRITES, watch_bytes_max=VERSIONS * VERSION_BYTES
)


@pytest.fixture(scope="module")
def small_parts():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(changed_keys, "KEPT_KEYS_MAX", 4)
        patch.setattr(register_writes, "KEPT_REGISTERS_BYTES_MAX", 2 * VERSION_BYTES)
        patch.setattr(saved_history, "PART_BYTES", 100)
        yield


class Watched(StorageWorld):
    """Remembers the key and the value of each group."""

    def __init__(self):
        super().__init__(TINY)
        self.open()
        self.groups = []

    def add(self, is_strong):
        number = len(self.groups) + 1
        key, value = REGISTER if is_strong else b"key %d" % number, b"%100d" % number
        self.write({key: value})
        self.groups.append((number, key, value))

    def reaches(self, writes):
        newest = self.groups[-writes:]
        page = self.engine.changed(newest[0][0] << PLACE_BITS, 1000)
        assert not page.reaches or [*page.keys] == [key for _, key, _ in newest]
        return page.reaches

    def check(self):
        assert self.reaches(WRITES)
        if versions := [group for group in self.groups if group[1] == REGISTER][-VERSIONS:]:
            found = self.engine.written(REGISTER, versions[0][0] << PLACE_BITS)
            assert found == (tuple(value for _, _, value in versions), True)

    def list_parts(self):
        names = [name for name in self.table.meta if saved_history.PART_PREFIX in name]
        return [name for name in names if len(self.table.meta[name]) > 12]


STEPS = st.tuples(st.integers(1, 25), st.floats(0, 1), st.integers(0, 12), st.booleans())


@pytest.mark.compiled
@pytest.mark.slow
@given(st.lists(STEPS, max_size=10), st.randoms(use_true_random=True))
def test_history_survives_a_crash_at_any_slice(small_parts, steps, rng):
    world = Watched()
    for writes, strong_share, slices, does_crash in steps:
        for _ in range(writes):
            world.add(rng.random() < strong_share)
        checkpoint = world.engine.begin_checkpoint()
        for done, step in enumerate(checkpoint.slices()):
            if does_crash and done == slices:
                break
            step()
        else:
            world.engine.checkpointed(checkpoint)
            assert len(world.list_parts()) < WRITES / 4 + VERSIONS + 4
        if does_crash:
            world.lose_power(rng)
            world.open()
        world.check()


def build_saved():
    world = Watched()
    for number in range(60):
        world.add(is_strong=number % 2)
    world.checkpoint()
    return world


def test_a_part_is_written_once(small_parts):
    world = build_saved()
    before = dict(world.table.meta)
    world.add(is_strong=False)
    world.checkpoint()
    new = [name for name in world.list_parts() if world.table.meta[name] != before.get(name)]
    assert len(new) <= 2 < len(world.list_parts())


def test_a_damaged_part_shortens_the_history_but_leaves_no_gap(small_parts):
    world = build_saved()
    world.table.meta[world.list_parts()[1]] = b"damaged beyond repair"
    world.lose_power(Random(0))
    world.open()
    reached = [world.reaches(writes) for writes in range(1, WRITES + 1)]
    assert reached == sorted(reached, reverse=True)
    assert (reached[10], reached[-1]) == (True, False)


def test_a_nearly_full_disk_saves_only_the_tail(small_parts, monkeypatch):
    world = build_saved()
    monkeypatch.setattr(world.files, "free_bytes", lambda: TINY.memory_bytes_max)
    world.checkpoint()
    assert world.list_parts() == []
    world.open()
    assert (world.reaches(4), world.reaches(5)) == (True, False)
