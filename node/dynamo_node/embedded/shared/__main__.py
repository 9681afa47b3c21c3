"""The process of a shared store's node. Its arguments are the lock file and a new store's Q.

Its standard streams are the control connection of the client that started it. A running client may
start a newer release's code, so the arguments must stay compatible.

The node's code is imported only after locking and listening. Of several processes that start
together, all but one therefore end cheaply, and the clients queue up and resend their requests at
the same moment, before new writes can push out their operation ids.
"""

import os
import signal
import socket
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Event

from dynamo.errors import StorageFailed
from dynamo.toolkit.process.files import lock_directory
from dynamo.toolkit.process.gc_tuning import reduce_gc_work
from dynamo_node.embedded.shared.control import REDUNDANT, send_failure, send_notice
from dynamo_node.embedded.shared.sockets import CONTROL_SOCKET, SOCKET, connect_to, listen_at

LOCK_ATTEMPTS, LOCK_PAUSE_S = 200, 0.01
"""The wait for a holder without a socket, which may be exiting or about to listen."""


def main(lock_file: Path, partitions: int) -> None:
    if os.fork():  # The application must have no child to reap, or to wait for.
        os._exit(0)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    reduce_gc_work()
    directory = lock_file.parent
    # Sockets close after the lock is released, so whoever waits on one finds the directory free.
    with ExitStack() as sockets, ExitStack() as locked:
        starter = sockets.enter_context(socket.socket(fileno=os.dup(0)))
        control, native = (sockets.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(2))
        try:
            if not _lock(lock_file, locked):
                send_notice(starter, REDUNDANT)
                return
            locked.enter_context(listen_at(control, directory / CONTROL_SOCKET))
            locked.enter_context(listen_at(native, directory / SOCKET))
        except (OSError, StorageFailed) as error:
            send_failure(starter, error)
            return
        from dynamo_node.embedded.shared.server import SharedNode

        node = SharedNode(directory, partitions, starter=starter, control=control, native=native)
        sockets.callback(node.disconnect_clients)
        with open(os.devnull, "r+b") as nothing:
            for stream in range(3):
                os.dup2(nothing.fileno(), stream)
        node.run()


def _lock(file: Path, until: ExitStack) -> bool:
    """Return False if another node serves the directory. Raises StorageFailed, OSError."""
    for _ in range(LOCK_ATTEMPTS):
        file.parent.stat()  # Locking would create a deleted directory again.
        with suppress(StorageFailed):
            until.enter_context(lock_directory(file, "process", StorageFailed))
            return True
        if (connected := connect_to(file.with_name(SOCKET))) is not None:
            connected.close()
            return False
        Event().wait(LOCK_PAUSE_S)
    # These are slow to import, and only explain the failure.
    from dynamo.storage.files import DirectoryInUse
    from dynamo_node.embedded.directory import hold_lock

    try:
        until.enter_context(hold_lock(file))
    except DirectoryInUse as error:
        raise DirectoryInUse(
            f"{error}. If it is shared already, its socket {SOCKET} is missing; try again"
        ) from None
    return True


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
