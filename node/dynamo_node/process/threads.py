"""Check at startup that a node can have the threads it needs.

libuv and gRPC abort the process when they cannot start one. The limits (RLIMIT_NPROC, a cgroup's
pids.max) are shared with other processes, so the only reliable check is to try.
"""

import os
import threading

from dynamo_node.directory import CannotStart

FIXED_THREADS = 12
"""For storage, name lookups, the supervisor's socket, and gRPC's timer, poller and monitor."""


def require_threads() -> None:
    """Raise CannotStart unless this process can start the threads of a node."""
    grpc_workers = min(max(os.cpu_count() or 1, 4), 16)  # how gRPC sizes its pool
    needed = FIXED_THREADS + grpc_workers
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
