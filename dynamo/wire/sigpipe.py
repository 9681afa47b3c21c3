"""Keep a write to a closed connection from raising SIGPIPE.

Python ignores that signal, but a script that restores its default action would be killed, and so
would a program that embeds Python. The signal's action belongs to the application, so each send
passes MSG_NOSIGNAL instead.
"""

import asyncio
import socket
from collections.abc import Iterable
from typing import Any, Final

NO_SIGNAL: Final[int] = getattr(socket, "MSG_NOSIGNAL", 0)
"""The flag for `socket.send`; 0 on a platform without it."""


def suppress_sigpipe(transport: asyncio.BaseTransport) -> None:
    """Make all further sends of an asyncio socket transport pass the flag, buffered ones too.

    asyncio has no option for this. Other transports, such as uvloop's, are left as they are.
    """
    inner: Any = transport
    connected = getattr(inner, "_sock", None)
    if NO_SIGNAL and connected is not None and not isinstance(connected, _QuietSocket):
        inner._sock = _QuietSocket(connected)


class _QuietSocket:
    """Forwards to a socket, which gevent or eventlet may have replaced by a class of their own."""

    def __init__(self, inner: socket.socket) -> None:
        self._inner = inner
        self.recv = inner.recv  # saves a call of `__getattr__` for each read

    def send(self, data: bytes) -> int:
        return self._inner.send(data, NO_SIGNAL)

    def sendmsg(self, buffers: Iterable[bytes]) -> int:
        return self._inner.sendmsg(buffers, (), NO_SIGNAL)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)
