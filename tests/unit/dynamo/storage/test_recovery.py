"""Log recovery discards torn tails, reports corruption and ignores recycled segments."""

from random import Random

import pytest
from samples.segments import list_groups
from storage_world import SMALL, StorageWorld

from dynamo.errors import CorruptData
from dynamo.storage.wal.segment import HEADER_BYTES, SECTOR_BYTES, group_at

VALUE = bytes(range(256))


@pytest.fixture
def world() -> StorageWorld:
    storage = StorageWorld()
    assert storage.open().fresh
    return storage


def write_groups(world: StorageWorld, count: int, name: str = "k") -> None:
    for number in range(count):
        world.write({f"{name}{number}".encode(): VALUE})


def locate_group(world: StorageWorld, number: int) -> tuple[str, int]:
    """(file, offset) of a group in the log."""
    for name in world.segments():
        data = world.files.read(name)
        for offset in range(HEADER_BYTES, len(data), SECTOR_BYTES):
            group = group_at(data, offset, int(name.removeprefix("log-")))
            if group is not None and group.number == number:
                return name, offset
    raise AssertionError(f"group {number} is nowhere")


def test_a_new_directory_is_fresh_until_something_was_written() -> None:
    world = StorageWorld()
    assert world.open().fresh
    assert world.open().fresh
    world.write({b"a": b"1"})
    assert not world.open().fresh


def test_replay_restores_records_and_metadata(world: StorageWorld) -> None:
    world.write({b"a": b"1", b"b": b"2"})
    world.engine.put_meta("boot", b"4")
    world.write({b"a": None})
    world.lose_power(Random(1))
    recovery = world.open()
    assert (recovery.groups_replayed, recovery.damaged, recovery.clean) == (2, False, False)
    assert recovery.bytes_replayed > 0
    assert world.contents() == {b"b": b"2"}
    assert world.engine.get_meta("boot") == b"4"


def test_torn_tail_is_discarded(world: StorageWorld) -> None:
    write_groups(world, 3)
    name, offset = locate_group(world, 3)
    world.files.flip(name, offset + 60)
    recovery = world.open()
    assert not recovery.damaged
    assert sorted(world.contents()) == [b"k0", b"k1"]


def test_unsynced_groups_after_a_torn_one_are_discarded() -> None:
    world = StorageWorld(SMALL._replace(durability="interval"))
    world.open()
    write_groups(world, 4)
    world.files.power_loss(NthSectorsOnly())
    recovery = world.open()
    assert not recovery.damaged
    assert recovery.torn_bytes > 0
    assert world.contents() == {b"k0": VALUE}


class NthSectorsOnly(Random):
    """Drops the second group's sector and keeps everything else (one sector holds one group)."""

    def randint(self, a: int, b: int) -> int:
        return b

    def choice(self, options):  # type: ignore[no-untyped-def]
        self.drawn = getattr(self, "drawn", 0) + 1
        return options[0] if self.drawn == 2 else options[1]


def test_discarded_tail_is_never_replayed() -> None:
    """Its group numbers are reused, so it must not be replayed after a later checkpoint."""
    world = StorageWorld(SMALL._replace(durability="interval"))
    world.open()
    write_groups(world, 4)
    world.files.power_loss(NthSectorsOnly())
    world.open()
    world.write({b"k2": b"newer"})  # takes the number of the group that was torn
    world.engine.sync()
    world.checkpoint()
    world.lose_power(Random(3))
    recovery = world.open()
    assert not recovery.damaged
    assert world.contents() == {b"k0": VALUE, b"k2": b"newer"}


@pytest.mark.parametrize("number", [1, 2, 7])
def test_corrupt_synced_group_is_reported_and_the_rest_replayed(
    world: StorageWorld, number: int
) -> None:
    write_groups(world, 12)
    assert len(world.segments()) >= 2, "the damage may lie in an older segment"
    name, offset = locate_group(world, number)
    world.files.flip(name, offset + 60)
    for _ in range(2):
        recovery = world.open()
        assert recovery.damaged, "also at the next start, until a checkpoint"
    assert len(world.contents()) == 11
    world.write({b"after": b"1"})
    assert world.open().damaged
    world.checkpoint()
    assert not world.open().damaged
    assert len(world.contents()) == 12


def test_truncated_segment_is_damage(world: StorageWorld) -> None:
    write_groups(world, 4)
    name, offset = locate_group(world, 3)
    world.files.cut(name, offset)
    recovery = world.open()
    assert recovery.damaged, "acknowledged groups were truncated"
    assert sorted(world.contents()) == [b"k0", b"k1"]


def test_a_lost_segment_is_damage(world: StorageWorld) -> None:
    write_groups(world, 12)
    world.files.remove(world.segments()[0])
    assert world.open().damaged


def test_a_lost_current_segment_is_damage(world: StorageWorld) -> None:
    write_groups(world, 2)
    world.checkpoint()
    write_groups(world, 2)
    for name in world.segments():
        world.files.remove(name)
    assert world.open().damaged


def test_a_lost_table_is_damage(world: StorageWorld) -> None:
    write_groups(world, 2)
    world.checkpoint()
    world.table.values.clear()
    world.table.meta.clear()
    recovery = world.open()
    assert recovery.damaged
    assert not recovery.fresh


def test_a_damaged_position_is_corrupt_data(world: StorageWorld) -> None:
    world.table.meta["engine position"] = b"nonsense"
    with pytest.raises(CorruptData, match="engine position"):
        world.open()


def test_a_damaged_segment_header_is_damage_only_where_groups_follow(world: StorageWorld) -> None:
    write_groups(world, 1)
    world.files.flip(world.segments()[0], 3)
    assert world.open().damaged
    assert world.contents() == {b"k0": VALUE}


def test_newer_log_format_is_rejected(world: StorageWorld) -> None:
    write_groups(world, 1)
    (name,) = world.segments()
    world.files.flip(name, len(b"dynamo-kv log\n") + 1, 0x02)
    recovery = world.open()
    assert recovery.damaged, "a flipped format bit is a checksum failure"


def test_recycled_segments_are_not_replayed(world: StorageWorld) -> None:
    for round_number in range(8):
        write_groups(world, 9, name=f"r{round_number}-")
        world.checkpoint()
    stale = [
        group
        for name in world.segments()
        for generation in range(int(name.removeprefix("log-")))
        for group in list_groups(world.files.read(name), generation)
    ]
    assert stale, "recycled segments still hold groups of earlier generations"
    world.write({b"last": b"1"})
    world.lose_power(Random(5))
    recovery = world.open()
    assert recovery.groups_replayed <= 9
    assert not recovery.damaged
    assert len(world.contents()) == 8 * 9 + 1


def test_clean_flag_skips_replay_and_is_cleared_on_open(world: StorageWorld) -> None:
    write_groups(world, 20)
    world.engine.put_meta("boot", b"1")
    world.put(b"waits", b"1", 7)
    assert world.engine.close_clean() == [7]
    recovery = world.open()
    assert (recovery.clean, recovery.groups_replayed) == (True, 0)
    assert len(world.contents()) == 21
    assert world.engine.get_meta("boot") == b"1"
    assert not world.open().clean
    world.write({b"more": b"1"})
    recovery = world.open()
    assert (recovery.clean, recovery.groups_replayed, recovery.damaged) == (False, 1, False)


def test_clean_close_finishes_interrupted_jobs(world: StorageWorld) -> None:
    world.put(b"a", b"1", "a")
    world.group()
    checkpoint = world.engine.begin_checkpoint()
    assert checkpoint is not None
    next(checkpoint.slices())()
    world.put(b"b", b"2", "b")
    assert world.engine.take_group() is not None
    world.put(b"c", b"3", "c")
    assert world.engine.close_clean() == ["b", "c"]
    assert world.open().clean
    assert world.contents() == {b"a": b"1", b"b": b"2", b"c": b"3"}


def test_crash_loop_does_not_accumulate_segments(world: StorageWorld) -> None:
    write_groups(world, 1)
    for seed in range(10):
        world.lose_power(Random(seed))
        assert world.open().groups_replayed == 1
    assert len(world.segments()) <= 5, "one closed segment, one current, three spares"
