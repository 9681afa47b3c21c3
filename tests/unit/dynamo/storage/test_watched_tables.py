"""Other tables' writes, checkpoints and crashes take nothing from a watched table's history."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from storage_world import SMALL, StorageWorld

from dynamo.model.keys import item_key, register_key
from dynamo.storage.engine import WATCHED_TAILS
from dynamo.storage.memory import saved_history, table_history

PLAIN, STRONG, BUSY = 1, 2, 3
OPTIONS = SMALL._replace(memory_bytes_max=1 << 20, watch_writes_max=4, watch_bytes_max=1000)
KEYS = {
    PLAIN: [item_key(at, PLAIN, b"plain", b"") for at in range(3)],
    STRONG: [register_key(item_key(at, STRONG, b"strong", b"")) for at in range(3)],
    BUSY: [register_key(item_key(at, BUSY, b"busy", b"")) for at in range(3)],
}


@pytest.fixture(scope="module", autouse=True)
def small_parts():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(table_history, "TAIL_BYTES", 500)
        patch.setattr(saved_history, "PART_BYTES", 700)
        yield


class World(StorageWorld):
    def __init__(self, tables, budget=1 << 20):
        super().__init__(OPTIONS._replace(watched_tables_bytes_max=budget))
        self.open()
        self.starts = {table: self.engine.watch(table, -1, 0).upto for table in tables}
        self.writes = []

    def add(self, keys, times=1):
        for _ in range(times):
            group = dict.fromkeys(keys, b"%d" % len(self.writes))
            self.write(group)
            self.writes += group.items()

    def read(self, table, limit=2):
        """Return the table's keys since it was watched, or None if some were evicted."""
        position, left, found = self.starts[table], 1, []
        while left:
            keys, position, left, reaches = self.engine.watch(table, position, limit)
            if not reaches:
                return None
            found += [key for key in keys if key in KEYS[table]]
        return found

    def check(self, limit=2):
        for table in PLAIN, STRONG:
            assert self.read(table, limit) == [key for key, _ in self.writes if key in KEYS[table]]
        for register in KEYS[STRONG]:
            records = tuple(record for key, record in self.writes if key == register)
            assert self.engine.written(register, self.starts[STRONG]) == (records, True)


GROUP = st.lists(st.sampled_from([key for keys in KEYS.values() for key in keys]), min_size=1)
STEP = st.tuples(GROUP, st.integers(1, 6), st.none() | st.integers(0, 12))


@pytest.mark.compiled
@pytest.mark.slow
@given(st.lists(STEP, max_size=8), st.integers(1, 4), st.randoms(use_true_random=True))
def test_every_write_survives_a_crash_at_any_slice(steps, limit, rng):
    world = World([PLAIN, STRONG])
    for keys, times, crash_at in steps:
        world.add(keys, times)
        checkpoint = world.engine.begin_checkpoint()
        for done, step in enumerate(checkpoint.slices()):
            if done == crash_at:
                break
            step()
        else:
            world.engine.checkpointed(checkpoint)
        if crash_at is not None:
            world.lose_power(rng)
            world.open()
        world.check(limit)


def test_each_table_keeps_its_share():
    world = World(KEYS, budget=9000)
    world.add(KEYS[PLAIN] + KEYS[STRONG], 4)
    for _ in range(5):
        world.add(KEYS[BUSY][:1], 30)
        records, reaches = world.engine.written(KEYS[BUSY][0], world.starts[BUSY])
        assert 15 <= len(records) <= 22
        assert [*records] == [record for _, record in world.writes[-len(records) :]]
        assert (reaches, world.read(BUSY)) == (False, None)
    world.check()


@pytest.mark.parametrize("is_dropped", [False, True])
def test_the_history_of_a_dropped_or_erased_table_leaves_the_disk(is_dropped):
    world = World([STRONG])
    world.add(KEYS[STRONG], 10)
    for is_kept in True, False:
        world.add(KEYS[BUSY], 10)
        world.checkpoint()
        assert any(b"strong" in bytes(each) for each in world.table.meta.values()) == is_kept
        if is_dropped:
            world.engine.unwatch(lambda table: table == STRONG)
        else:
            world.engine.forget_keys(lambda key: key in KEYS[STRONG])


def test_a_history_that_an_earlier_release_did_not_continue_is_not_used():
    world = World([PLAIN])
    world.add(KEYS[PLAIN], 5)
    world.checkpoint()
    outdated = {name: value for name, value in world.table.meta.items() if WATCHED_TAILS in name}
    world.add(KEYS[PLAIN], 5)
    world.checkpoint()
    world.lose_power(Random(0))
    world.table.meta.update(outdated)
    world.open()
    assert world.read(PLAIN) is None
