"""Seeded random histories against the real engine, LMDB and file system."""

from pathlib import Path

import pytest
from engine_history import WEIGHTS, History

from dynamo.storage.table import compaction


@pytest.mark.rotating
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 60))]
)
def test_engine_matches_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(compaction, "WASTE_BYTES_MIN", 1 << 16)
    monkeypatch.setattr(compaction, "STEPS_PER_CHECKPOINT", 2 + seed % 5)
    history = History(tmp_path / "store", seed)
    for action in history.random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=120):
        getattr(history, action)()
        history.store.check()
    history.restart()
    history.store.engine.close()
