"""Start a shared store's node as a fork of an application that has no interpreter to run.

This is for frozen applications only: a fork keeps the application's memory while the node runs.
"""

import gc
import os
import signal
import socket
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

# Imported before the fork, because the child could wait for another thread's import for ever.
import dynamo_node.embedded.shared.server  # noqa: F401
from dynamo_node.embedded.shared.__main__ import main


def fork_node(lock_file: Path, partitions: int, control: socket.socket) -> None:
    """Raises OSError."""
    # A new thread has no running loop or task for the child to inherit.
    with control.dup() as inherited, ThreadPoolExecutor(1) as thread:
        thread.submit(_fork, lock_file, partitions, inherited.fileno()).result()


def _fork(lock_file: Path, partitions: int, control_fd: int) -> None:
    if pid := os.fork():
        with suppress(ChildProcessError):  # The application reaps its children itself.
            os.waitpid(pid, 0)
        return
    try:
        _detach(control_fd)
        main(lock_file, partitions)
    except BaseException:
        os.write(2, traceback.format_exc().encode(errors="replace"))
    finally:
        os._exit(0)


def _detach(control_fd: int) -> None:
    """Give up the application's session, finalizers, signal handlers and files."""
    gc.freeze()
    os.setsid()
    for number in signal.valid_signals():
        if callable(signal.getsignal(number)):
            signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGPIPE, signal.SIG_IGN)  # as in a new interpreter
    for stream in range(3):
        os.dup2(control_fd, stream)
    # The numbers stay in use, or an inherited file object could write to a file of the store.
    nothing = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/dev/fd")):
        if descriptor > 2:
            os.dup2(nothing, descriptor)
