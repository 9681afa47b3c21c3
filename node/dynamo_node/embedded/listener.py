"""The Unix socket of a shared store, which the directory's mode keeps from other users.

Invariant: only the holder of the directory's lock creates or removes the socket. It listens before
its node starts, so the other processes queue up and resend their requests at the same moment.
"""

import asyncio
import os
import socket
import struct
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from weakref import WeakSet

from dynamo_node.embedded.directory import SOCKET, hold_lock
from dynamo_node.local.cluster_directory import LOCK

ADDRESS_BYTES = 100
"""A socket's path has at most 107 bytes on Linux, and 103 on macOS."""
ACCEPT_PAUSE_S = 0.1
DESCRIPTORS = Path("/proc/self/fd")
_CREDENTIALS = struct.Struct("3i")


class Listener:
    """The directory's lock and its listening socket."""

    def __init__(self, directory: Path) -> None:
        """Raises DirectoryInUse, StorageFailed, OSError."""
        with ExitStack() as stack:
            self._socket = stack.enter_context(socket.socket(socket.AF_UNIX))
            stack.enter_context(hold_lock(directory / LOCK))
            # By descriptor, because the path may later lead to another holder's directory.
            self._directory = os.open(directory, os.O_RDONLY)
            stack.callback(os.close, self._directory)
            self._unlink()
            with _find_address(directory) as address:
                self._socket.bind(address)
            stack.callback(self._unlink)
            (directory / SOCKET).chmod(0o600)
            self._socket.setblocking(False)
            self._socket.listen(socket.SOMAXCONN)
            self._resources = stack.pop_all()
        self._sockets = WeakSet([self._socket])
        self._serve: Callable[[socket.socket], None] | None = None

    @contextmanager
    def accepting(self, serve: Callable[[socket.socket], None]) -> Iterator[None]:
        """Pass each new connection to `serve`, on the running loop."""
        self._loop, self._serve = asyncio.get_running_loop(), serve
        self._watch()
        try:
            yield
        finally:
            self._serve = None
            self._loop.remove_reader(self._socket)

    def close(self) -> None:
        """Unlock the directory, then disconnect the processes that are queued."""
        self._resources.close()

    def disown(self) -> None:
        """In a forked child, release the sockets, which would hide the end of the holder."""
        with socket.socket(socket.AF_UNIX) as unconnected:
            for each in self._sockets:
                if each.fileno() >= 0:
                    os.dup2(unconnected.fileno(), each.fileno(), inheritable=False)

    def _watch(self) -> None:
        if self._serve is not None:
            self._loop.add_reader(self._socket, self._accept, self._serve)

    def _accept(self, serve: Callable[[socket.socket], None]) -> None:
        for _ in range(socket.SOMAXCONN):
            try:
                connected, _address = self._socket.accept()
            except BlockingIOError:
                return
            except OSError:  # The process is out of descriptors, and the socket stays readable.
                self._loop.remove_reader(self._socket)
                self._loop.call_later(ACCEPT_PAUSE_S, self._watch)
                return
            self._sockets.add(connected)
            serve(connected)

    def _unlink(self) -> None:
        with suppress(FileNotFoundError):
            os.unlink(SOCKET, dir_fd=self._directory)


def connect_to_holder(directory: Path) -> socket.socket | None:
    """Return a connected socket, or None if no process listens. Never blocks. Raises OSError."""
    with ExitStack() as stack:
        connected = stack.enter_context(socket.socket(socket.AF_UNIX))
        connected.setblocking(False)
        try:
            if directory.stat().st_uid != os.geteuid():
                raise OSError(f"{directory} now belongs to another user")
            with _find_address(directory) as address:
                connected.connect(address)
        except (FileNotFoundError, ConnectionRefusedError):
            return None
        except BlockingIOError:
            raise OSError(
                f"the process that runs {directory} accepts no connection; continue or end it "
                f"(its pid is in {LOCK})"
            ) from None
        if pid := _find_stopped_peer(connected):
            raise OSError(f"process {pid} runs {directory} but is stopped; continue or end it")
        connected.setblocking(True)
        stack.pop_all()
    return connected


def _find_stopped_peer(connected: socket.socket) -> int | None:
    if sys.platform == "linux":
        with suppress(OSError):
            peer = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            pid: int = _CREDENTIALS.unpack(peer)[0]
            if Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].startswith(b"T"):
                return pid
    return None


@contextmanager
def _find_address(directory: Path) -> Iterator[str]:
    """Yield a path of the socket that is short enough for an address."""
    if len(os.fsencode(directory / SOCKET)) <= ADDRESS_BYTES:
        yield str(directory / SOCKET)
    elif DESCRIPTORS.is_dir():
        descriptor = os.open(directory, os.O_RDONLY)
        try:
            yield f"{DESCRIPTORS}/{descriptor}/{SOCKET}"
        finally:
            os.close(descriptor)
    else:
        with TemporaryDirectory() as temporary:
            os.symlink(directory, f"{temporary}/d")
            yield f"{temporary}/d/{SOCKET}"
