"""The Unix sockets of a shared store, which the directory's mode keeps from other users.

Invariant: only the holder of the directory's lock creates or removes a socket.

If a cleanup job deletes the socket files, the node creates them again within a second, and a
process that is opening the store waits for them. If the node's lock file, `up.lock`, is deleted
too, the node restarts.
"""

import os
import socket
import struct
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

SOCKET = "node.sock"
"""Carries the native protocol."""
CONTROL_SOCKET = ".control.sock"
"""Carries a client's identity and the node's notices (`control`)."""
ADDRESS_BYTES = 100
"""A socket's path has at most 107 bytes on Linux, and 103 on macOS."""
DESCRIPTORS = Path("/proc/self/fd")
_CREDENTIALS = struct.Struct("3i")


class NodeSuspended(OSError):
    """A signal has stopped the node's process."""


@contextmanager
def listen_at(listener: socket.socket, path: Path) -> Iterator[None]:
    """Give the socket this path within the context. Raises OSError."""

    def unlink() -> None:
        with suppress(FileNotFoundError):
            os.unlink(path.name, dir_fd=directory)

    with ExitStack() as stack:
        # By descriptor, because the path may later lead to another store's directory.
        directory = os.open(path.parent, os.O_RDONLY)
        stack.callback(os.close, directory)
        unlink()
        stack.callback(unlink)
        _listen(listener, path)
        yield


def listen_again(listener: socket.socket, path: Path) -> None:
    """Restore the deleted path of a socket within `listen_at`. Raises OSError."""
    with socket.socket(socket.AF_UNIX) as replacement:  # A socket can be bound only once.
        _listen(replacement, path)
        os.dup2(replacement.fileno(), listener.fileno(), inheritable=False)


def _listen(listener: socket.socket, path: Path) -> None:
    with _find_address(path) as address:
        listener.bind(address)
    path.chmod(0o600)
    listener.setblocking(False)
    listener.listen(socket.SOMAXCONN)


def connect_to(path: Path) -> socket.socket | None:
    """Return a connected socket, or None if no process listens. Never blocks. Raises OSError."""
    directory = path.parent
    with ExitStack() as stack:
        connected = stack.enter_context(socket.socket(socket.AF_UNIX))
        connected.setblocking(False)
        try:
            if directory.stat().st_uid != os.geteuid():
                raise OSError(f"{directory} now belongs to another user")
            with _find_address(path) as address:
                connected.connect(address)
        except FileNotFoundError, ConnectionRefusedError:
            return None
        except BlockingIOError:
            raise OSError(
                f"the process that runs {directory} accepts no connection; continue or end it "
                "(its pid is in up.lock)"
            ) from None
        if pid := _find_stopped_peer(connected):
            raise NodeSuspended(
                f"process {pid} runs {directory} but is stopped; continue or end it"
            )
        connected.setblocking(True)
        stack.pop_all()
    return connected


def is_suspended(directory: Path) -> bool:
    """Return whether the directory's node is known to be stopped by a signal."""
    try:
        if (connected := connect_to(directory / SOCKET)) is not None:
            connected.close()
    except OSError as error:
        return isinstance(error, NodeSuspended)
    return False


def _find_stopped_peer(connected: socket.socket) -> int | None:
    if sys.platform == "linux":
        with suppress(OSError):
            peer = connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            pid: int = _CREDENTIALS.unpack(peer)[0]
            if Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2].startswith(b"T"):
                return pid
    return None


@contextmanager
def _find_address(path: Path) -> Iterator[str]:
    """Yield a path of the socket that is short enough for an address."""
    if len(os.fsencode(path)) <= ADDRESS_BYTES:
        yield str(path)
    elif DESCRIPTORS.is_dir():
        descriptor = os.open(path.parent, os.O_RDONLY)
        try:
            yield f"{DESCRIPTORS}/{descriptor}/{path.name}"
        finally:
            os.close(descriptor)
    else:
        from tempfile import TemporaryDirectory  # slow to import

        with TemporaryDirectory() as temporary:
            os.symlink(path.parent, f"{temporary}/d")
            yield f"{temporary}/d/{path.name}"
