"""The disk-full ballast."""

import shutil
from pathlib import Path

import pytest

from dynamo_bench.chaos import ballast as module
from dynamo_bench.chaos.ballast import CUSHION_BYTES, ROOM_BYTES, Ballast


class FakeDisk:
    """A fake disk on which the ballast file is sparse."""

    def __init__(self, ballast: Path, free_bytes: int) -> None:
        self._ballast, self.free_bytes = ballast, free_bytes

    def usage(self, path: Path) -> object:
        held = self._ballast.stat().st_size if self._ballast.exists() else 0
        return shutil._ntuple_diskusage(0, 0, self.free_bytes - held)  # type: ignore[attr-defined]

    @staticmethod
    def allocate(fd: int, offset: int, length: int) -> None:
        module.os.truncate(fd, offset + length)


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeDisk:
    fake = FakeDisk(tmp_path / "ballast", 20 << 30)
    monkeypatch.setattr(module.shutil, "disk_usage", fake.usage)
    monkeypatch.setattr(module.os, "posix_fallocate", fake.allocate)
    return fake


def free_bytes(disk: FakeDisk, tmp_path: Path) -> int:
    return int(module.shutil.disk_usage(tmp_path).free)


def test_ballast_offsets_other_disk_use(disk: FakeDisk, tmp_path: Path) -> None:
    ballast = Ballast(tmp_path)
    assert ballast.is_possible
    for others_bytes in (0, CUSHION_BYTES // 2, CUSHION_BYTES, -CUSHION_BYTES):
        disk.free_bytes = (20 << 30) - others_bytes
        ballast.release()
        ballast._adjust()
        assert free_bytes(disk, tmp_path) == ballast.reserve_bytes + ROOM_BYTES
        ballast.take()
        ballast._adjust()
        assert free_bytes(disk, tmp_path) == ballast.reserve_bytes - ROOM_BYTES


def test_fault_is_disabled_on_a_small_disk(disk: FakeDisk, tmp_path: Path) -> None:
    disk.free_bytes = module.FREE_BYTES_MIN - 1
    assert not Ballast(tmp_path).is_possible
