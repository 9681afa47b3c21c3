"""The list of damaged keys is bounded, and rewriting a key removes it."""

import pytest
from storage_world import StorageWorld

from dynamo.errors import CorruptData
from dynamo.storage import engine


def test_damaged_keys_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "DAMAGED_KEYS_MAX", 5)
    world = StorageWorld()
    world.open()
    keys = [b"key %d" % number for number in range(9)]
    world.write(dict.fromkeys(keys, b"value"))
    world.checkpoint()
    for key in keys:
        world.table.values[key] = b"no value at all"
        with pytest.raises(CorruptData):
            world.get(key)
    assert len(world.engine.damaged_keys) == 5
    assert world.engine.figures().damaged_keys == 5
    world.write(dict.fromkeys(keys[:3], b"repaired"))
    assert world.engine.figures().damaged_keys == 2, "the gauge counts unrepaired keys"
