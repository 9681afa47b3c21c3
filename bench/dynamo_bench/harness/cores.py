"""Keeps two groups of processes from competing for CPU time."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

import psutil


@contextmanager
def split_cores(first: Sequence[int], second: Sequence[int]) -> Iterator[None]:
    """Give each list of process ids half of the cores. With one core, they share it."""
    cores = sorted(os.sched_getaffinity(0))
    middle = len(cores) // 2
    try:
        _set_affinity(first, cores[middle:])
        _set_affinity(second, cores[:middle] or cores)
        yield
    finally:
        _set_affinity([*first, *second], cores)


def _set_affinity(pids: Iterable[int], cores: Sequence[int]) -> None:
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            for thread in psutil.Process(pid).threads():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(thread.id, cores)
