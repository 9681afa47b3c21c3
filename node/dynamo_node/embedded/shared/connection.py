"""A client's end of the control connection, which keeps the node running."""

import asyncio
import os
import socket
import weakref
from array import array
from contextlib import suppress
from functools import partial

from dynamo.wire.sigpipe import NO_SIGNAL
from dynamo_node.embedded.logs import send_to_application
from dynamo_node.embedded.shared.control import LOG, READ_BYTES, Notice, parse_notice
from dynamo_node.embedded.shared.launch import IDENTITY

_CLOSE_ON_EXEC: int = getattr(socket, "MSG_CMSG_CLOEXEC", 0)


class ControlConnection:
    """It closes when collected, because a client whose event loop has ended cannot close it."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._unread = connected, b""
        self.descriptors: list[int] = []
        """Those that the node has sent, until `close_descriptors`."""
        self.close = partial(_close, connected, self.descriptors)
        weakref.finalize(self, self.close).atexit = False
        drop_at_fork(connected)
        connected.setblocking(False)
        with suppress(OSError):  # `receive` reports a node that has ended.
            connected.send(IDENTITY, NO_SIGNAL)

    async def receive(self) -> Notice | None:
        """Log the node's events until another notice arrives. Return None at the end."""
        while True:
            while b"\n" not in self._unread:
                try:
                    data = await self._read()
                except OSError:
                    return None
                if not data:
                    return None
                self._unread += data
            line, _, self._unread = self._unread.partition(b"\n")
            if not line:
                continue
            if (notice := parse_notice(line))["kind"] != LOG:
                return notice
            send_to_application(notice["method"], notice["event"])

    def leave(self) -> None:
        """Tell the node, even if a forked child has the socket too. Any thread may call it."""
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    async def _read(self) -> bytes:
        """Like the loop's `sock_recv`, which would discard descriptors. Raises OSError."""
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        while True:
            with suppress(BlockingIOError):
                space = socket.CMSG_SPACE(2 * array("i").itemsize)
                data, extras, _, _ = self._socket.recvmsg(READ_BYTES, space, _CLOSE_ON_EXEC)
                for level, kind, content in extras:
                    if (level, kind) == (socket.SOL_SOCKET, socket.SCM_RIGHTS):
                        self.descriptors += array("i", content)
                return data
            loop.add_reader(number := self._socket.fileno(), readable.set)
            try:
                await readable.wait()
            finally:
                loop.remove_reader(number)
            readable.clear()


def close_descriptors(descriptors: list[int]) -> None:
    """Close and remove each one."""
    while descriptors:
        with suppress(OSError):
            os.close(descriptors.pop())


def _close(connected: socket.socket, descriptors: list[int]) -> None:
    connected.close()
    close_descriptors(descriptors)


def drop_at_fork(connected: socket.socket) -> None:
    """Keep the socket from forked children, whose copy would hide the end of a process."""
    _SOCKETS.add(connected)


def _drop_inherited() -> None:
    for each in _SOCKETS:
        if each.fileno() >= 0:
            with socket.socket(socket.AF_UNIX) as unconnected:
                os.dup2(unconnected.fileno(), each.fileno(), inheritable=False)
    _SOCKETS.clear()


_SOCKETS: weakref.WeakSet[socket.socket] = weakref.WeakSet()
os.register_at_fork(after_in_child=_drop_inherited)
