"""The cores and the memory that this process may use, which decide what `auto` workers means."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

WORKER_BYTES = 512 << 20
"""The memory that a worker needs with the default limits."""


def count_workers(worker_bytes: int = WORKER_BYTES, root: Path = Path("/")) -> int:
    """Return one worker per core, but no more than fit into the memory, and at least one."""
    fitting = [limit // worker_bytes for limit in _list_memory_limits(root)]
    return max(min([count_cores(root), *fitting]), 1)


def count_cores(root: Path = Path("/")) -> int:
    """Return the cores of the affinity mask, or the whole cores of a lower cgroup quota."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return max(min([cores or 1, *_list_quotas(root)]), 1)


def _list_quotas(root: Path) -> Iterator[int]:
    for group in list_cgroups(root, "cpu"):
        for names in (["cpu.max"], ["cpu.cfs_quota_us", "cpu.cfs_period_us"]):
            match _read_limits(*(group / name for name in names)):
                case [quota, period]:
                    yield quota // period


def _list_memory_limits(root: Path) -> Iterator[int]:
    for group in list_cgroups(root, "memory"):
        for name in ("memory.max", "memory.high", "memory.limit_in_bytes"):
            yield from _read_limits(group / name)
    with suppress(OSError):
        for kib in re.findall(r"(?m)^MemTotal: *(\d+) kB", (root / "proc/meminfo").read_text()):
            yield int(kib) << 10


def list_cgroups(root: Path, controller: str) -> Iterator[Path]:
    """Yield the directories of this process's cgroup and its ancestors, in versions 1 and 2.

    A container may have its own group mounted as the root, so the deeper ones need not exist.
    """
    mount = root / "sys/fs/cgroup"
    yield from (mount, mount / controller)
    with suppress(OSError):
        text = (root / "proc/self/cgroup").read_text(errors="replace")
        for controllers, path in re.findall(r"(?m)^\d+:([^:]*):/(.*)$", text):
            if not controllers or controller in controllers.split(","):
                for base in {controllers, controller} if controllers else {""}:
                    yield from (mount / base / each for each in (Path(path), *Path(path).parents))


def _read_limits(*files: Path) -> list[int]:
    """Return the numbers in the files, or none if there is no limit, which reads `max` or -1."""
    try:
        numbers = [int(word) for file in files for word in file.read_text().split()]
    except OSError, ValueError:
        return []
    return numbers if all(number > 0 for number in numbers) else []
