"""Keep a write to a closed connection from raising SIGPIPE.

Python ignores that signal, but a script that restores its default action would be killed, and so
would a program that embeds Python. The signal's action belongs to the application, so each send
passes MSG_NOSIGNAL instead.
"""

import asyncio
import signal
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, cast

NO_SIGNAL: Final[int] = getattr(socket, "MSG_NOSIGNAL", 0)
"""The flag for `socket.send`; 0 on a platform without it."""
RETRY_S: Final = 0.001
LONGEST_RETRY_S: Final = 0.05
"""The pause before sending to a full socket doubles while the peer reads nothing."""


def suppress_sigpipe(transport: asyncio.BaseTransport, *, is_dialing: bool) -> asyncio.Transport:
    """Return the transport to write to, all of whose sends pass the flag, buffered ones too.

    Neither asyncio nor uvloop has an option for this. Bypassing uvloop's writes is slower, so that
    is done only for a dialed connection, and only if the signal is not ignored now.
    """
    inner: Any = transport
    connected = getattr(inner, "_sock", None)
    if NO_SIGNAL and connected is not None and not isinstance(connected, _QuietSocket):
        inner._sock = _QuietSocket(connected)
    elif NO_SIGNAL and is_dialing and _would_signal(transport):
        return _QuietTransport(inner)
    return cast(asyncio.Transport, transport)


def _would_signal(transport: asyncio.BaseTransport) -> bool:
    is_uvloop = type(transport).__module__.startswith("uvloop")
    return is_uvloop and signal.getsignal(signal.SIGPIPE) != signal.SIG_IGN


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


class _BorrowedSocket(socket.socket):
    """Its descriptor belongs to a transport."""

    def __del__(self) -> None:
        self.detach()


class _QuietTransport(asyncio.Transport):
    """Sends in place of a uvloop transport. It has only the methods that a link and TLS use.

    The link bounds the backlog. A timer sends it, because uvloop lets nobody else watch the
    descriptor, and a duplicate would keep the connection open in a forked child.
    """

    def __init__(self, inner: asyncio.Transport) -> None:
        super().__init__()
        self._inner, self._loop = inner, asyncio.get_running_loop()
        self._owner = owner = inner.get_extra_info("socket")
        self._socket = _BorrowedSocket(owner.family, owner.type, owner.proto, owner.fileno())
        self._socket.setblocking(False)
        self._unsent = bytearray()
        self._is_closing = False
        self._when_sent: Callable[[], None] | None = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.writelines((data,))

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        has_timer = bool(self._unsent)
        self._unsent += b"".join(list_of_data)
        if not has_timer:
            self._send(RETRY_S)

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._inner.get_extra_info(name, default)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        if not self._unsent:
            self._inner.write_eof()
        elif not self._is_closing:
            self._when_sent = self._inner.write_eof

    def is_closing(self) -> bool:
        return self._is_closing or self._inner.is_closing()

    def close(self) -> None:
        self._is_closing, self._when_sent = True, self._inner.close
        if self._unsent:
            self._inner.pause_reading()
        else:
            self._inner.close()

    def abort(self) -> None:
        self._inner.abort()

    def _send(self, pause_s: float) -> None:
        # After a cancelled dial, uvloop closes the descriptor without `is_closing`.
        if self._inner.is_closing() or self._owner.fileno() < 0:
            self._unsent.clear()
            return
        try:
            with suppress(BlockingIOError):
                del self._unsent[: self._socket.send(self._unsent, NO_SIGNAL)]
                pause_s = RETRY_S
        except OSError:
            self._unsent.clear()
            self._inner.abort()
            return
        if self._unsent:
            self._loop.call_later(pause_s, self._send, min(2 * pause_s, LONGEST_RETRY_S))
        elif self._when_sent is not None:
            self._when_sent()
