"""Samples the memory, descriptors, threads and disk of processes, and judges if they level off.

The first third of a run is its warm-up. A resource levels off if its median in the last third
exceeds its median in the middle third by at most an allowance. Medians ignore the peaks of faults
and checkpoints.
"""

from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from dynamo.limits import MIB
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.logs import append_line
from dynamo_bench.harness.machine import count_disk_bytes
from dynamo_bench.harness.memory import read_anonymous_bytes

MEMORY = "memory (MiB)"
DESCRIPTORS = "descriptors"
THREADS = "threads"
DISK = "disk without the log (MiB)"
ALLOWANCES: dict[str, float] = {MEMORY: 3, DESCRIPTORS: 2, THREADS: 1, DISK: 3}
LOG_BYTES_MAX = 400 * MIB
"""The write-ahead log grows by whole segments at any time, so it has a bound instead of a trend."""
SAMPLES_MIN = 5
"""In each of the two thirds that are compared."""


class Sample(NamedTuple):
    elapsed_s: float
    value: float


class Trend(NamedTuple):
    """A resource's medians in the middle and the last third of a run."""

    name: str
    middle: float
    last: float
    allowance: float

    @property
    def is_level(self) -> bool:
        return self.last - self.middle <= self.allowance

    def __str__(self) -> str:
        return (
            f"{self.name}: {self.middle:.1f}, then {self.last:.1f} (+{self.allowance:.1f} allowed)"
        )


def compute_trend(name: str, samples: Sequence[Sample], run_s: float, allowance: float) -> Trend:
    """Raises Violation if a third of the run has too few samples to judge."""
    middle = [each.value for each in samples if run_s / 3 <= each.elapsed_s < run_s * 2 / 3]
    last = [each.value for each in samples if each.elapsed_s >= run_s * 2 / 3]
    if min(len(middle), len(last)) < SAMPLES_MIN:
        raise Violation(
            f"{name} has {len(middle)} and {len(last)} samples in the last two thirds of the run, "
            f"and needs {SAMPLES_MIN} in each; run for longer"
        )
    return Trend(name, median(middle), median(last), allowance)


class ResourceMeter:
    def __init__(self, file: Path) -> None:
        """Each sample is also appended to `file`."""
        self._file = file
        self._samples: dict[tuple[str, str], list[Sample]] = defaultdict(list)

    def sample_process(self, name: str, pid: int, elapsed_s: float) -> None:
        """Raises Violation if the process has exited."""
        try:
            process = psutil.Process(pid)
            values = {
                MEMORY: read_anonymous_bytes(pid) / MIB,
                DESCRIPTORS: process.num_fds(),
                THREADS: process.num_threads(),
            }
        except (psutil.Error, CannotMeasure) as error:
            raise Violation(f"{name} cannot be sampled: {error}") from None
        for resource, value in values.items():
            self._record(name, resource, Sample(elapsed_s, value))

    def sample_disk(self, name: str, directory: Path, elapsed_s: float) -> None:
        """Raises Violation if the node's write-ahead log exceeds its bound."""
        total_bytes = count_disk_bytes(directory)
        log_bytes = count_disk_bytes(directory, "log-*")
        if log_bytes > LOG_BYTES_MAX:
            raise Violation(
                f"the log of {name} takes {log_bytes // MIB} MiB, over {LOG_BYTES_MAX // MIB} MiB"
            )
        self._record(name, DISK, Sample(elapsed_s, (total_bytes - log_bytes) / MIB))

    def compute_trends(self, run_s: float, retained_bytes: int) -> list[Trend]:
        """`retained_bytes` is what a node may have added to its disk by design, at an even rate."""
        allowances = ALLOWANCES | {DISK: ALLOWANCES[DISK] + retained_bytes / 3 / MIB}
        return [
            compute_trend(f"{name} {resource}", samples, run_s, allowances[resource])
            for (name, resource), samples in sorted(self._samples.items())
        ]

    def _record(self, name: str, resource: str, sample: Sample) -> None:
        self._samples[name, resource].append(sample)
        append_line(self._file, f"{sample.elapsed_s:.0f}\t{name}\t{resource}\t{sample.value:.1f}")
