"""A disk's read latency follows the kernel's counters, and is unknown without them."""

from math import inf
from pathlib import Path

import pytest

from dynamo.storage.table.disk_speed import SAMPLE_MS, DiskSpeed


def measure(file: Path, samples: list[tuple[int, int] | str | None]) -> list[float]:
    speed, latencies = DiskSpeed(file), []
    for number, sample in enumerate(samples):
        if sample is None:
            file.unlink(missing_ok=True)
        elif isinstance(sample, str):
            file.write_text(sample)
        else:
            file.write_text(f"{sample[0]:8} 7 99999 {sample[1]:8} 55 0 440 9000 0 12 9100\n")
        latencies.append(speed.measure_read_ms(number * SAMPLE_MS))
    return latencies


def test_each_sample_covers_only_the_reads_since_the_last(tmp_path: Path) -> None:
    samples = [(5000, 90_000), (5100, 90_010), (5200, 90_410), (5300, 90_430)]
    assert measure(tmp_path / "stat", samples) == [inf, 0.1, 4.0, 0.2]


def test_a_few_reads_wait_for_more(tmp_path: Path) -> None:
    samples = [(0, 0), (100, 400), (110, 400), (150, 410)]
    assert measure(tmp_path / "stat", samples) == [inf, 4.0, 4.0, 0.2]


def test_a_counter_that_wraps_starts_a_new_sample(tmp_path: Path) -> None:
    samples = [(0, 2**32 - 500), (100, 2**32 - 100), (200, 300), (300, 600)]
    assert measure(tmp_path / "stat", samples) == [inf, 4.0, 4.0, 3.0]


@pytest.mark.parametrize("broken", [None, "", "1 2", "a b c d"])
def test_unreadable_counters_make_the_disk_slow(tmp_path: Path, broken: str | None) -> None:
    assert measure(tmp_path / "stat", [(0, 0), (100, 10), broken]) == [inf, 0.1, inf]


def test_the_counters_are_read_once_per_interval(tmp_path: Path) -> None:
    speed = DiskSpeed(file := tmp_path / "stat")
    file.write_text("0 0 0 0")
    speed.measure_read_ms(0.0)
    file.write_text("100 0 0 10")
    assert [speed.measure_read_ms(ms) for ms in (SAMPLE_MS - 1, SAMPLE_MS)] == [inf, 0.1]
