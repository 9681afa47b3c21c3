"""Wait at exit for the nodes that this process was the last to use.

Closing is optional, yet the next command of a script may copy or delete the directory. A process
that ends without running Python code only closes its sockets, and the node then stops by itself.
"""

import atexit
import os
import sys
import threading
from pathlib import Path
from typing import Protocol
from weakref import WeakSet

from dynamo_node.embedded.shared.control import wait_for_unused_node

AFTER_OTHER_FINALIZERS = -1000
"""The `exitpriority` in a multiprocessing worker; the standard library's lowest is -100."""


class StoreUser(Protocol):
    directory: Path
    is_lease: bool

    def leave(self) -> None:
        """Let the node stop, unless it is a parent process that uses it."""


def leave_at_exit(user: StoreUser) -> None:
    """The exit also waits for a user that was collected, because its node may still be stopping."""
    if os.getpid() not in _DIRECTORIES and _is_forked_worker():
        from multiprocessing.util import Finalize

        Finalize(None, _leave_in_worker, exitpriority=AFTER_OTHER_FINALIZERS)
    _DIRECTORIES.setdefault(os.getpid(), set()).add(user.directory)
    _USERS.add(user)


def release_leases(directory: Path) -> None:
    """Let the node stop if this process only keeps it running between event loops."""
    for user in list(_USERS):
        if user.is_lease and user.directory == directory:
            user.leave()


def _leave() -> None:
    for user in list(_USERS):
        user.leave()
    for directory in list(_DIRECTORIES.get(os.getpid(), ())):
        wait_for_unused_node(directory)


def _is_forked_worker() -> bool:
    """Such a process ends with `os._exit`, so it does not run the inherited exit handlers."""
    if "multiprocessing" not in sys.modules:
        return False
    import multiprocessing

    is_worker = multiprocessing.parent_process() is not None
    return is_worker and multiprocessing.get_start_method(allow_none=True) != "spawn"


def _leave_in_worker() -> None:
    """A worker joins its threads only after its finalizers, and they may still use the store."""
    if all(each.daemon or each is threading.current_thread() for each in threading.enumerate()):
        _leave()


class _LeaveWhenReleased:
    """Any exit handler may still use the store. `atexit` frees its arguments after the last one."""

    def __del__(self) -> None:
        _leave()


_USERS: WeakSet[StoreUser] = WeakSet()
_DIRECTORIES: dict[int, set[Path]] = {}
"""By process id, because a forked child inherits it."""
atexit.register(id, _LeaveWhenReleased())
