"""A client's end of the control connection, which keeps the node running."""

import asyncio
import os
import socket
import weakref
from contextlib import suppress

from dynamo.wire.sigpipe import NO_SIGNAL
from dynamo_node.embedded.logs import send_to_application
from dynamo_node.embedded.shared.control import LOG, READ_BYTES, Notice, parse_notice
from dynamo_node.embedded.shared.launch import IDENTITY


class ControlConnection:
    """It closes when collected, because a client whose event loop has ended cannot close it."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket, self._unread = connected, b""
        self.close = connected.close
        weakref.finalize(self, connected.close).atexit = False
        drop_at_fork(connected)
        connected.setblocking(False)
        with suppress(OSError):  # `receive` reports a node that has ended.
            connected.send(IDENTITY, NO_SIGNAL)

    async def receive(self) -> Notice | None:
        """Log the node's events until another notice arrives. Return None at the end."""
        while True:
            while b"\n" not in self._unread:
                try:
                    data = await asyncio.get_running_loop().sock_recv(self._socket, READ_BYTES)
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
