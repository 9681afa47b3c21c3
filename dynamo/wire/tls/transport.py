"""Run an asyncio protocol over TLS.

    socket transport ──▶ TlsProtocol ──▶ inner protocol
                     ◀── TlsTransport ◀──

The inner protocol is connected at once, so its connection limits and handshake timeout also cover
the TLS handshake. What it writes meanwhile is held back.

Invariant: a dialer sends nothing of its own before the other side has proved to be a node.

Unlike asyncio's TLS transport, this one can share a port with plaintext, delivers the alert of a
failed handshake, can half-close, and encrypts one `writelines` call as one record.
"""

import asyncio
import ssl
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final, cast

from dynamo.errors import TlsFailed
from dynamo.wire.handshake import MAGIC, encode_refusal
from dynamo.wire.sigpipe import suppress_sigpipe
from dynamo.wire.tls.errors import TLS_REQUIRED, PeerWithoutTls, translate
from dynamo.wire.tls.identity import identity_from
from dynamo.wire.wrong_protocol import describe_mismatch, encode_http_refusal

RECORD_BYTES: Final = 1 << 14
"""The most plaintext in one TLS record."""
LINGER_S: Final = 1.0
"""How long a refused peer has to read the reason. Closing at once could reset the connection."""

_NO_TLS: Final = "the node does not use TLS; enable it, or connect without (see DYNAMO_TLS_CA)"
_ALERT, _HANDSHAKE = 0x15, 0x16
_SNIFF_BYTES: Final = 4
_UNDECIDED, _HANDSHAKING, _ENCRYPTED, _PLAINTEXT, _FAILED = range(5)

Buffer = bytes | bytearray | memoryview


class TlsProtocol(asyncio.Protocol):
    """The socket's protocol. A failure reaches `inner.connection_lost` as TlsFailed."""

    raw: asyncio.Transport

    def __init__(
        self,
        inner: asyncio.Protocol,
        context: ssl.SSLContext,
        *,
        is_server: bool,
        allows_plaintext: bool = False,
        among: set[TlsProtocol],
    ) -> None:
        """The protocol is in `among` while it is connected."""
        self.inner = inner
        self._is_server, self._allows_plaintext = is_server, allows_plaintext
        self._registry = among
        self._state = _UNDECIDED
        self._first = b""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._held = bytearray()
        self._is_shut_down = self._has_seen_eof = False
        self._failure: TlsFailed | None = None
        self._linger: asyncio.TimerHandle | None = None

    @property
    def session(self) -> ssl.SSLObject | None:
        """The TLS session, once it is established."""
        return self._session if self._state == _ENCRYPTED else None

    @property
    def is_plaintext(self) -> bool:
        """Whether the peer chose plaintext on a port that allows it."""
        return self._state == _PLAINTEXT

    @property
    def held_bytes(self) -> int:
        """The size of what waits for the end of the handshake."""
        return len(self._held)

    # asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.raw = suppress_sigpipe(transport, is_dialing=not self._is_server)
        self._registry.add(self)
        if not self._is_server:
            with suppress(ssl.SSLWantReadError):
                self._session.do_handshake()
            self._flush()
        self.inner.connection_made(TlsTransport(self))

    def data_received(self, data: bytes) -> None:
        if self._state == _ENCRYPTED:
            self._incoming.write(data)
            self._decrypt()
        elif self._state == _PLAINTEXT:
            self.inner.data_received(data)
        elif self._state == _HANDSHAKING:
            self._continue_handshake(data)
        elif self._state == _UNDECIDED:
            self._first += data
            if len(self._first) >= _SNIFF_BYTES:
                first, self._first = self._first, b""
                self._choose_protocol(first)

    def eof_received(self) -> bool | None:
        if self._state not in (_ENCRYPTED, _PLAINTEXT):
            return False
        if self._has_seen_eof:
            return True
        self._has_seen_eof = True
        return self.inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._state = _FAILED
        if self._linger is not None:
            self._linger.cancel()
        self._registry.discard(self)
        inner = self.inner
        self.inner = asyncio.Protocol()  # Its transport refers back here, which forms a cycle.
        inner.connection_lost(self._failure or exc)

    def pause_writing(self) -> None:
        self.inner.pause_writing()

    def resume_writing(self) -> None:
        self.inner.resume_writing()

    # Called by the transport

    def send(self, data: Buffer) -> None:
        """Write the inner protocol's data, or hold it until the handshake has ended."""
        if self._is_shut_down or not data:
            return
        if self._state == _ENCRYPTED:
            self._session.write(data)
            self.raw.write(self._outgoing.read())
        elif self._state == _PLAINTEXT:
            self.raw.write(data)
        elif self._state != _FAILED:
            self._held += data

    def shut_down(self) -> None:
        """Send no more, and tell a TLS peer so."""
        if self._state == _ENCRYPTED and not self._is_shut_down:
            with suppress(ssl.SSLError):  # It would then wait for the peer's close_notify.
                self._session.unwrap()
            self._flush()
        self._is_shut_down = True

    def end(self, failure: TlsFailed) -> None:
        """Drop the connection at once."""
        self._state, self._failure = _FAILED, self._failure or failure
        self.raw.abort()

    def fail(self, failure: TlsFailed, reply: bytes = b"") -> None:
        """End the connection after sending any pending alert, or `reply`."""
        self._state, self._failure = _FAILED, failure
        if self._is_server and not (self._is_shut_down or self.raw.is_closing()):
            self.raw.write(reply or self._outgoing.read())
            self._linger = asyncio.get_running_loop().call_later(LINGER_S, self.raw.abort)
            with suppress(OSError):
                self.raw.write_eof()
        else:
            self._flush()
            self.raw.abort()

    def _choose_protocol(self, first: bytes) -> None:
        if first[0] in (_HANDSHAKE, _ALERT):
            self._state = _HANDSHAKING
            self._continue_handshake(first)
        elif not self._is_server and first.startswith(MAGIC):
            self.fail(PeerWithoutTls(_NO_TLS))
        elif not self._is_server:
            port = (self.raw.get_extra_info("peername") or ("", 0))[1]
            self.fail(TlsFailed(describe_mismatch(first, port)))
        elif self._allows_plaintext:
            self._state = _PLAINTEXT
            self._release_held()
            self.inner.data_received(first)
        else:
            reason = f"{TLS_REQUIRED}; connect with the cluster's CA certificate"
            http = encode_http_refusal(first, f"{reason} (https://)")
            native = encode_refusal(f"{reason} (DYNAMO_TLS_CA, --tls-ca, or tls= in Python)")
            self.fail(TlsFailed("a plaintext connection was refused"), http or native)

    def _continue_handshake(self, data: bytes) -> None:
        self._incoming.write(data)
        try:
            self._session.do_handshake()
            identity = identity_from(self._session.getpeercert())
        except ssl.SSLWantReadError:
            self._flush()
            return
        except ssl.SSLError as error:
            self.fail(translate(error))
            return
        except ValueError:
            self.fail(TlsFailed("the other side's certificate has a malformed name; reissue it"))
            return
        if not self._is_server and (identity is None or identity.role != "node"):
            self.fail(TlsFailed(f"the other side has the certificate of {identity}, not of a node"))
            return
        self._state = _ENCRYPTED
        self._flush()
        self._release_held()
        if self._incoming.pending:
            self._decrypt()

    def _release_held(self) -> None:
        held, self._held = bytes(self._held), bytearray()
        if not self.raw.is_closing():
            self.send(held)

    def _decrypt(self) -> None:
        """Deliver every complete record in one call. OpenSSL keeps an incomplete one."""
        incoming, read = self._incoming, self._session.read
        chunks: list[bytes] = []
        has_ended = False
        try:
            while incoming.pending and not has_ended:
                chunks.append(chunk := read(RECORD_BYTES))
                has_ended = not chunk
        except ssl.SSLWantReadError:
            self._flush()  # A key update needs a reply.
        except ssl.SSLZeroReturnError:
            has_ended = True
        except ssl.SSLError as error:
            self.fail(translate(error))
            return
        if data := b"".join(chunks):
            self.inner.data_received(data)
        if has_ended:
            incoming.read()  # Nothing may follow close_notify.
            if not self.eof_received():
                self.shut_down()
                self.raw.close()

    def _flush(self) -> None:
        data = self._outgoing.read()
        if data and not (self._is_shut_down or self.raw.is_closing()):
            self.raw.write(data)


class TlsTransport(asyncio.Transport):
    """The inner protocol's transport."""

    def __init__(self, protocol: TlsProtocol) -> None:
        super().__init__()
        self._tls, self._raw = protocol, protocol.raw

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        session = self._tls.session
        if session is not None:
            if name == "peercert":
                return session.getpeercert()
            if name == "ssl_object":
                return session
            if name == "sslcontext":
                return session.context
        return self._raw.get_extra_info(name, default)

    def write(self, data: Buffer) -> None:
        self._tls.send(data)

    def writelines(self, list_of_data: Iterable[Buffer]) -> None:
        self._tls.send(b"".join(list_of_data))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._tls.shut_down()
        self._raw.write_eof()

    def close(self) -> None:
        self._tls.shut_down()
        self._raw.close()

    def abort(self) -> None:
        self._raw.abort()

    def is_closing(self) -> bool:
        return self._raw.is_closing()

    def get_write_buffer_size(self) -> int:
        return self._raw.get_write_buffer_size() + self._tls.held_bytes

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._raw.get_write_buffer_limits()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._raw.set_write_buffer_limits(high, low)

    def is_reading(self) -> bool:
        return self._raw.is_reading()

    def pause_reading(self) -> None:
        self._raw.pause_reading()

    def resume_reading(self) -> None:
        self._raw.resume_reading()

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._tls.inner

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._tls.inner = cast(asyncio.Protocol, protocol)
