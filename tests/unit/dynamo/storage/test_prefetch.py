"""A prefetched read of the real table causes no page fault, whatever the table's shape."""

import os
import resource
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random

import pytest

from dynamo.model.types import ItemKey
from dynamo.storage import system
from dynamo.storage.table import page_walk, prefetch
from dynamo.storage.table.disk_speed import DiskSpeed
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.prefetch import TablePrefetcher

KEYS = [ItemKey(b"%06d" % number + b"." * 100) for number in range(0, 6000, 2)]


@pytest.fixture(params=["plain", "packed", "libc"])
def table(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[LmdbTable]:
    """Three levels of keys with values of every size class, none of them cached."""
    random, table = Random(1), LmdbTable(str(tmp_path))
    if not table.has_cached_reads:
        table.close()
        pytest.skip("this system or file system has no non-blocking reads")
    if request.param == "libc":
        monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
    if request.param == "packed":
        table.start_packing()
    sizes = random.choices((20, 1100, 9000, 150_000), (50, 50, 5, 0.5), k=len(KEYS))
    items = [(key, bytes(size)) for key, size in zip(KEYS, sizes, strict=True)]
    for first in range(3):
        table.write([*items[first::3]], {})
    table.close()
    with (tmp_path / "data.mdb").open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    table = LmdbTable(str(tmp_path))
    yield table
    table.close()


@pytest.fixture(autouse=True)
def patient_walks(monkeypatch: pytest.MonkeyPatch) -> None:
    """These tests poll much faster than a node does."""
    monkeypatch.setattr(page_walk, "WAITS_MAX", 10_000_000)


class SteadyDisk(DiskSpeed):
    def __init__(self, read_ms: float) -> None:
        self.read_ms = read_ms

    def measure_read_ms(self, now_ms: float) -> float:
        return self.read_ms


def wait_for(load: Callable[[], bool]) -> bool:
    """Repeat a prefetch until it ends; return whether it read from the disk."""
    pages = system.count_pages_read()
    while not load():
        os.sched_yield()
    return system.count_pages_read() > pages


def count_faults(read: Callable[[], object]) -> int:
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_majflt
    read()
    return resource.getrusage(resource.RUSAGE_THREAD).ru_majflt - before


@pytest.mark.slow
def test_prefetched_gets_do_not_fault(table: LmdbTable) -> None:
    prefetcher, random, reads = TablePrefetcher(table), Random(2), 0
    for count in (1, 1, 1, 5, 100, 1):
        keys = (*random.sample(KEYS, count), ItemKey(b"%06d" % random.randrange(7000)))
        reads += wait_for(partial(prefetcher.load_keys, keys))
        assert sum(count_faults(partial(table.get, key)) for key in keys) == 0
    assert reads


@pytest.mark.slow
@pytest.mark.parametrize("reverse", [False, True])
def test_prefetched_scans_do_not_fault(table: LmdbTable, reverse: bool) -> None:
    prefetcher, reads = TablePrefetcher(table), 0
    for first, end, limit in ((5, 9, 50), (100, 900, 1), (1000, 2000, 256), (2700, 2999, 400)):
        scan = KEYS[first], KEYS[end], limit
        reads += wait_for(partial(prefetcher.load_range, *scan, reverse=reverse))
        assert count_faults(partial(table.scan, *scan, reverse=reverse)) == 0
    assert reads


@pytest.mark.slow
def test_a_scan_of_keys_loads_no_values(table: LmdbTable) -> None:
    prefetcher, scan = TablePrefetcher(table), (KEYS[1000], KEYS[2000], 256)
    assert wait_for(partial(prefetcher.load_key_range, *scan))
    assert count_faults(partial(table.scan_keys, *scan)) == 0
    assert wait_for(partial(prefetcher.load_range, *scan))


@pytest.mark.slow
def test_prefetching_stops_while_cached_and_resumes_on_faults(table: LmdbTable) -> None:
    prefetcher = TablePrefetcher(table, SteadyDisk(prefetch.SLOW_READ_MS))
    prefetcher.adapt(1.0)
    for key in KEYS[:1] * 4 * prefetch.GETS_TO_STOP:
        table.get(key)
    prefetcher.adapt(2.0)
    assert not wait_for(partial(prefetcher.load_keys, tuple(KEYS[2000:])))
    prefetcher.adapt(prefetch.QUIET_MS + 2)
    assert not prefetcher.is_active
    table.scan(KEYS[0], KEYS[-1], 200)
    prefetcher.adapt(prefetch.QUIET_MS + 3)
    assert prefetcher.is_active
    assert wait_for(partial(prefetcher.load_keys, tuple(KEYS[2000:2500])))


@pytest.mark.slow
@pytest.mark.parametrize(("read_ms", "is_worthwhile"), [(0.001, False), (5.0, True)])
def test_a_partly_cached_table_is_prefetched_only_from_a_slow_disk(
    table: LmdbTable, read_ms: float, is_worthwhile: bool
) -> None:
    prefetcher = TablePrefetcher(table, SteadyDisk(read_ms))
    prefetcher.adapt(1.0)
    for key in KEYS[: 2 * prefetch.GETS_TO_STOP]:
        table.get(key)
    prefetcher.adapt(2.0)
    assert wait_for(partial(prefetcher.load_keys, tuple(KEYS[2900:]))) == is_worthwhile
    for first in range(600, 600 + 50 * (prefetch.RANGES_TO_STOP + 8), 50):
        wait_for(partial(prefetcher.load_range, KEYS[first], KEYS[-1], 50))
    prefetcher.adapt(3.0)
    assert prefetcher.is_active == is_worthwhile


@pytest.mark.slow
def test_from_a_fast_disk_only_ranges_are_prefetched(table: LmdbTable) -> None:
    """Parking a get would cost more than its page, but a range's pages are read in parallel."""
    prefetcher = TablePrefetcher(table, SteadyDisk(0.9 * prefetch.FAST_READ_MS))
    prefetcher.adapt(1.0)
    for key in KEYS[: 2 * prefetch.GETS_TO_STOP]:
        table.get(key)
    prefetcher.adapt(2.0)
    assert not wait_for(partial(prefetcher.load_keys, tuple(KEYS[2900:])))
    for first in range(600, 600 + 50 * (prefetch.RANGES_TO_STOP + 8), 50):
        wait_for(partial(prefetcher.load_range, KEYS[first], KEYS[-1], 50))
    prefetcher.adapt(3.0)
    assert prefetcher.is_active


@pytest.mark.slow
def test_a_walk_ends_although_commits_reuse_its_pages(table: LmdbTable) -> None:
    prefetcher, random = TablePrefetcher(table), Random(3)
    load = partial(prefetcher.load_range, KEYS[0], KEYS[-1], 2000)
    load()
    for _ in range(4):
        table.write([(key, random.randbytes(3000)) for key in KEYS[::7]], {})
        table.refresh()
    wait_for(load)
    assert len(table.scan(b"", b"9", 9000)) == len(KEYS)
