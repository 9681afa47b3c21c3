"""The table levels off under inserts and deletes of new keys, however little time is left over."""

from collections import defaultdict
from pathlib import Path
from random import Random

import pytest
from real_store import ALL, OPTIONS, PACKED, RealStore

from dynamo.storage import open_engine
from dynamo.storage.table import compaction
from dynamo.storage.table.lmdb_table import LmdbTable

pytestmark = pytest.mark.slow

SMALL = OPTIONS._replace(
    memory_bytes_max=1 << 19, slice_bytes=7000, watch_writes_max=100, watch_bytes_max=4096
)
"""The default memtable and slice, divided by about 256."""


@pytest.fixture(autouse=True)
def small_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "WASTE_BYTES_MIN", compaction.WASTE_BYTES_MIN // 256)


class Sessions:
    """New keys beside permanent ones. A few of each round stay, so no segment empties by itself."""

    def __init__(self, path: Path, permanent: int) -> None:
        self.store = RealStore(path / "store", OPTIONS, PACKED)
        self._rng, self._round = Random(1), 0
        self._ending: defaultdict[int, list[bytes]] = defaultdict(list)
        self.store.write({self._rng.randbytes(7): bytes(300) for _ in range(permanent)})
        self.store.options = SMALL
        self.restart()

    def write_round(self, count: int) -> None:
        self._round += 1
        keys = sorted(self._rng.randbytes(7) for _ in range(count))
        for at, key in enumerate(keys):
            if at % 6:
                self._ending[self._round + self._rng.randint(1, 3)].append(key)
        values = {key: bytes(1200 if at % 6 else 260) for at, key in enumerate(keys)}
        self.store.write(values | dict.fromkeys(self._ending.pop(self._round, ())))

    def restart(self) -> None:
        self.store.engine.close_clean()
        self.store.engine, _ = open_engine(str(self.store.path), SMALL)
        self.store.engine.follow_formats(lambda: PACKED)

    def measure_overhead(self) -> float:
        """Return the bytes on disk per live byte."""
        return self.store.file().st_blocks * 512 / sum(map(len, self.store.model.values()))


def test_sustained_deletes_are_flushed_once_a_minute(tmp_path: Path) -> None:
    store, flushed_s = RealStore(tmp_path, OPTIONS._replace(segment_bytes=8 << 20)), []
    for second in range(1, 71):
        store.write({b"%d" % second: bytes(compaction.BUSY_BYTES), b"%d" % (second - 1): None})
        store.idle(1)
        if store.engine.figures().memory_bytes == 0:
            flushed_s.append(second)
    store.engine.close()
    assert flushed_s == [60]


def test_writes_that_leave_no_time_between_flushes_wait_for_repacking(tmp_path: Path) -> None:
    sessions = Sessions(tmp_path, permanent=4000)
    for _ in range(26):
        sessions.write_round(250)
        sessions.store.idle(1)
        assert sessions.store.engine.figures().memory_bytes == 0
        assert sessions.measure_overhead() < 3
    sessions.store.check()
    sessions.store.engine.close()


@pytest.mark.parametrize("has_shrunk", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_store_that_is_open_for_a_second_at_a_time_reuses_space(
    tmp_path: Path, has_shrunk: bool
) -> None:
    """Neither a walk of the keys nor a rewrite of the file fits into one opening."""
    sessions = Sessions(tmp_path, permanent=10_000)
    if has_shrunk:
        for value in bytes(200_000), None:
            sessions.store.write({b"large %d" % number: value for number in range(100)})
            sessions.restart()
    for _ in range(25):
        sessions.store.idle(1)
        sessions.write_round(150)
        sessions.restart()
    assert sessions.store.engine.disk_status()["garbage_bytes"] < 800_000
    assert sessions.measure_overhead() < 2.5
    sessions.store.idle(2 * compaction.YOUNG_CHECKS)
    assert sessions.store.file().st_size < 7_000_000
    sessions.store.kill()
    sessions.store.reopen()
    sessions.store.engine.close()


def test_garbage_that_is_not_worth_repacking_is_not_examined_at_each_opening(
    tmp_path: Path,
) -> None:
    sessions = Sessions(tmp_path, permanent=4000)
    sessions.store.write(dict.fromkeys(sorted(sessions.store.model)[::10]))
    sessions.restart()
    assert sessions.store.engine.checkpoint_due()
    sessions.store.idle()
    sessions.restart()
    assert sessions.store.engine.disk_status()["garbage_bytes"] > 100_000
    assert not sessions.store.engine.checkpoint_due()
    sessions.store.engine.close()


def test_compaction_does_not_lag_during_a_snapshot(tmp_path: Path) -> None:
    store = Sessions(tmp_path, permanent=1000).store
    view = store.engine.pinned()
    store.checkpoint()
    store.write(dict.fromkeys(sorted(store.model)[::2]))
    store.checkpoint()
    store.idle(30)
    assert store.engine.disk_status()["garbage_bytes"] == 0
    assert store.engine.disk_status()["compaction_lag_ms"] == 0
    view.close()
    store.engine.close()


def test_tombstones_free_their_values_although_the_memtable_has_room(tmp_path: Path) -> None:
    store = RealStore(tmp_path / "store", OPTIONS, PACKED)
    store.write({b"%d" % number: bytes(100_000) for number in range(50)})
    store.checkpoint()
    store.write(dict.fromkeys(store.model, b"tombstone"))
    store.idle(compaction.WRITES_FLUSH_AFTER_CHECKS + 2)
    assert store.file().st_blocks * 512 < 200_000
    store.engine.close()


def test_a_repack_lasts_for_hours_beside_writes_a_view_and_a_crash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The engine's only clock is the disk check of each second. A step takes three minutes here."""
    store, rng = Sessions(tmp_path, permanent=4000).store, Random(2)
    monkeypatch.setattr(compaction, "STEPS_PER_CHECKPOINT", 1)
    cursors, repack = [], LmdbTable.repack
    monkeypatch.setattr(
        LmdbTable, "repack", lambda *given: cursors.append(given[1]) or repack(*given)
    )
    store.write(dict.fromkeys(sorted(store.model)[::3]))
    store.checkpoint()
    garbage_bytes = store.engine.disk_status()["garbage_bytes"]

    def run_for_hours(hours: int) -> None:
        view, expected = store.engine.pinned(), dict(store.model)
        for _ in range(20 * hours):
            changed, deleted = rng.sample(sorted(store.model), 2)
            store.write({changed: rng.randbytes(300), deleted: None, rng.randbytes(7): bytes(300)})
            for _ in range(179):
                store.engine.check_disk()
            store.idle(1)
        assert dict(view.scan(*ALL)) == expected

    run_for_hours(3)
    assert store.engine.disk_status()["compacting"]
    store.kill()
    store.reopen()
    steps = len(cursors)
    run_for_hours(5)
    assert cursors[steps] in cursors[steps - compaction.STEPS_PER_SAVE : steps]
    assert store.engine.disk_status()["garbage_bytes"] < garbage_bytes / 4
    store.check()
    store.engine.close()
