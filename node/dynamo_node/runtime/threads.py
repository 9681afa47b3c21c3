"""Check at startup that a node can have the threads it needs.

libuv and gRPC abort the process when they cannot start one. The limits (RLIMIT_NPROC, a cgroup's
pids.max) are shared with other processes, so the only reliable check is to try.
"""

import ctypes
import os
import resource
import threading
from contextlib import suppress

from dynamo_node.runtime.directory import CannotStart

FIXED_THREADS = 14
"""For storage, vitals, name lookups, the supervisor's socket, and three of gRPC's own."""
_MALLOPT_ARENA_LIMIT = -8
"""M_ARENA_MAX in glibc's malloc.h."""


def count_needed_threads(cores: int) -> int:
    """Return how many threads a node needs on a machine with this many cores."""
    grpc_workers = min(max(cores, 4), 16)  # how gRPC sizes its pool
    return FIXED_THREADS + grpc_workers


def require_threads() -> None:
    """Raise CannotStart unless this process can start the threads of a node."""
    _limit_malloc_arenas()
    needed = count_needed_threads(os.cpu_count() or 1)
    release = threading.Event()
    started: list[threading.Thread] = []
    try:
        for _ in range(needed):
            thread = threading.Thread(target=release.wait)
            thread.start()
            started.append(thread)
    except RuntimeError:
        raise CannotStart(
            f"a node needs {needed} threads but only {len(started)} can be started; raise the "
            "limit on processes (ulimit -u, TasksMax, --pids-limit) or address space (ulimit -v)"
        ) from None
    finally:
        release.set()
        for thread in started:
            thread.join()


def _limit_malloc_arenas() -> None:
    """Under RLIMIT_AS, keep glibc from reserving 64 MiB of address space for each thread."""
    if resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY:
        with suppress(OSError, AttributeError):
            ctypes.CDLL(None).mallopt(_MALLOPT_ARENA_LIMIT, 1)
