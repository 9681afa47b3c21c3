"""Who knocks at the wrong door, told by the first bytes, and answered in a tongue that he shows.

    curl, a browser, gRPC ─▶ HTTP/1.1 400, the sentence in its body
    one of us, others     ─▶ a refusal (`dynamo.wire.handshake`)

gRPC reports that as "trying to connect an http1.x server" and tries again after a pause. A GOAWAY
of HTTP/2 could carry the sentence, but then it dials again at once, hundreds of times a second.

A node's gRPC is 100 and its metrics are 200 above the port for frames, unless cluster.yml says
otherwise; so a sentence names the port that is probably meant.
"""

from typing import Final

HTTP_METHODS: Final = (b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"CONN", b"PATC")
"""The first four bytes of a request."""

_HTTP_ANSWER: Final = b"HTTP"
_GRPC: Final = b"PRI "
_GRPC_ANSWER: Final = (b"\x00\x00", b"\x04")
"""How an HTTP/2 server begins: a SETTINGS frame, of less than 256 bytes."""
_TLS: Final = b"\x16\x03"


def told(first: bytes, port: int) -> str:
    """What is wrong with a connection that began so; `port`: whose it is, 0 if unknown."""
    if first.startswith(_GRPC):
        return f"this port speaks dynamo frames, not HTTP/2; gRPC is on {_beside(port, 100)}"
    if first.startswith(HTTP_METHODS):
        metrics, grpc = _beside(port, 200), _beside(port, 100)
        return f"this port speaks dynamo frames, not HTTP; metrics are on {metrics}, gRPC on {grpc}"
    if first.startswith(_HTTP_ANSWER):
        frames = _beside(port, -200)
        return f"that port speaks HTTP, not dynamo frames; for metrics, frames are on {frames}"
    if (first[:2], first[3:4]) == _GRPC_ANSWER:
        frames = _beside(port, -100)
        return f"that port speaks HTTP/2, not dynamo frames; for gRPC, frames are on {frames}"
    if first.startswith(_TLS):
        return "this port speaks dynamo frames in the clear, not TLS"
    return f"the connection began with {first[:8]!r}, not with a hello"


def answered(first: bytes, reason: str) -> bytes | None:
    """The refusal for who began so; None if he understands ours as well as any other."""
    if not first.startswith((*HTTP_METHODS, _GRPC)):
        return None
    body = f"{reason}\n".encode()
    head = f"HTTP/1.1 400 Bad Request\r\nContent-Length: {len(body)}\r\n"
    kind = "Content-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n"
    return (head + kind).encode() + body


def _beside(port: int, distance: int) -> str:
    """The port that is so far away, in figures if there is one."""
    meant = port + distance
    return f"port {meant}" if port and 0 < meant < 1 << 16 else f"port{distance:+}"
