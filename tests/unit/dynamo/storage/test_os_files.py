"""`OsFiles` on a real directory."""

import errno
import os
import shutil
from pathlib import Path

import pytest

from dynamo.errors import StorageFailed
from dynamo.storage.files import FILL_BYTES, DirectoryInUse, DiskFull, OsFiles


@pytest.fixture
def files(tmp_path: Path) -> OsFiles:
    return OsFiles(str(tmp_path))


def test_the_periodic_check_notices_a_deleted_directory(tmp_path: Path) -> None:
    files = OsFiles(str(tmp_path / "node"))
    assert files.free_bytes()
    shutil.rmtree(tmp_path / "node")
    with pytest.raises(StorageFailed, match="was deleted while the store was open"):
        files.free_bytes()
    files.release()


def test_created_file_is_allocated_and_zeroed(files: OsFiles, tmp_path: Path) -> None:
    size = (1 << 20) + 4096
    files.create("log", size)
    assert files.read("log") == bytes(size)
    assert (tmp_path / "log").stat().st_blocks * 512 >= size
    assert files.size("log") == size


def test_a_large_file_is_synced_in_steps(files: OsFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    unsynced, write = [0], os.pwrite

    def count_write(handle: int, data: bytes, offset: int) -> int:
        unsynced[-1] += len(data)
        return write(handle, data, offset)

    monkeypatch.setattr(os, "pwrite", count_write)
    for name in ("sync_data", "sync_file"):
        monkeypatch.setattr(f"dynamo.storage.files.{name}", lambda handle: unsynced.append(0))
    files.create("log", 2 * FILL_BYTES + 512)
    assert unsynced == [FILL_BYTES, FILL_BYTES, 512, 0]


def test_write_then_read(files: OsFiles) -> None:
    files.create("log", 4096)
    handle = files.open("log")
    files.pwrite(handle, b"hello", 512)
    files.fdatasync(handle)
    files.close(handle)
    assert files.read("log")[510:520] == b"\x00\x00hello\x00\x00\x00"


def test_names_are_sorted_and_the_lock_is_not_among_them(files: OsFiles, tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    for name in ("b", "a", "c"):
        files.create(name, 512)
    files.rename("c", "0")
    files.remove("b")
    files.sync_directory()
    assert files.list() == ["0", "a"]


def test_the_directory_is_held_until_released(files: OsFiles, tmp_path: Path) -> None:
    with pytest.raises(DirectoryInUse):
        OsFiles(str(tmp_path))
    files.release()
    OsFiles(str(tmp_path)).release()


@pytest.fixture
def refused(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Fail every allocation and record the requested sizes."""
    sizes: list[int] = []

    def allocate(handle: int, offset: int, size: int) -> None:
        sizes.append(size)
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", allocate)
    return sizes


def test_oversized_file_is_rejected_before_allocating(files: OsFiles, refused: list[int]) -> None:
    with pytest.raises(DiskFull):
        files.create("huge", files.free_bytes() + (1 << 40))
    assert (files.list(), refused) == ([], [])


def test_failed_allocation_leaves_no_file(files: OsFiles, refused: list[int]) -> None:
    with pytest.raises(DiskFull):
        files.create("log", 4096)
    assert (files.list(), refused) == ([], [4096])


def test_os_errors_are_translated(files: OsFiles, tmp_path: Path) -> None:
    for call in (files.read, files.open, files.remove, files.size):
        with pytest.raises(StorageFailed, match="No such file"):
            call("absent")
    with pytest.raises(StorageFailed):
        files.rename("absent", "x")
    with pytest.raises(StorageFailed):
        files.fdatasync(999_999)
    with pytest.raises(StorageFailed):
        files.pwrite(999_999, b"x", 0)
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(StorageFailed, match="cannot make"):
        OsFiles(str(tmp_path / "file"))


def test_parent_directories_are_created(tmp_path: Path) -> None:
    deep = tmp_path / "a" / "b" / "c"
    OsFiles(str(deep)).release()
    OsFiles(str(deep)).release()
    assert deep.is_dir()
