"""A checkpoint's number covers what was frozen and nothing that is written afterwards."""

from random import Random

from storage_world import StorageWorld


def test_writes_after_the_freeze_go_to_a_later_group() -> None:
    """A write in a covered group would be in neither the checkpoint nor the replayed log."""
    world = StorageWorld()
    world.open()
    world.put(b"a", b"before")
    assert world.engine.begin_checkpoint() is None, "the frozen writes are not synced yet"
    world.put(b"a", b"after")
    assert world.group()
    world.checkpoint()
    world.lose_power(Random(1))
    world.open()
    assert world.get(b"a") == b"after"
