"""Detect HTTP, gRPC or TLS on a native connection and produce a readable error.

HTTP and gRPC clients get an HTTP/1.1 400 response. gRPC reports it as "trying to connect an http1.x
server" and backs off; after an HTTP/2 GOAWAY it would reconnect hundreds of times a second.

Errors suggest a port from the default offsets: +100 for gRPC and +200 for metrics.
"""

from typing import Final

HTTP_METHODS: Final = (b"GET ", b"POST", b"PUT ", b"HEAD", b"DELE", b"OPTI", b"CONN", b"PATC")
"""The first four bytes of a request."""

_HTTP_ANSWER: Final = b"HTTP"
_GRPC: Final = b"PRI "
_GRPC_ANSWER: Final = (b"\x00\x00", b"\x04")
"""An HTTP/2 server starts with a SETTINGS frame of less than 256 bytes."""
_TLS: Final = b"\x16\x03"


def describe_mismatch(first: bytes, port: int) -> str:
    """Describe the mistake, given the first bytes and the acceptor's port (0 if unknown)."""
    if first.startswith(_GRPC):
        return f"this port speaks dynamo frames, not HTTP/2; gRPC is on {_port_at(port, 100)}"
    if first.startswith(HTTP_METHODS):
        metrics, grpc = _port_at(port, 200), _port_at(port, 100)
        return f"this port speaks dynamo frames, not HTTP; metrics are on {metrics}, gRPC on {grpc}"
    if first.startswith(_HTTP_ANSWER):
        frames = _port_at(port, -200)
        return f"that port speaks HTTP, not dynamo frames; if it is the metrics port, try {frames}"
    if (first[:2], first[3:4]) == _GRPC_ANSWER:
        frames = _port_at(port, -100)
        return f"that port speaks HTTP/2, not dynamo frames; if it is the gRPC port, try {frames}"
    if first.startswith(_TLS):
        return "this port speaks dynamo frames in the clear, not TLS"
    return f"the connection began with {first[:8]!r}, not with a hello"


def encode_http_refusal(first: bytes, reason: str) -> bytes | None:
    """Return an HTTP 400 response for an HTTP or gRPC client, otherwise None."""
    if not first.startswith((*HTTP_METHODS, _GRPC)):
        return None
    from email.utils import formatdate  # imported late: it would slow every client's start

    body = f"{reason}\n".encode()
    head = f"HTTP/1.1 400 Bad Request\r\nContent-Length: {len(body)}\r\n"
    head += f"Date: {formatdate(usegmt=True)}\r\n"
    kind = "Content-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n"
    return (head + kind).encode() + body


def _port_at(port: int, distance: int) -> str:
    """Format the port at an offset, or the offset itself if the port is unknown."""
    suggested = port + distance
    return f"port {suggested}" if port and 0 < suggested < 1 << 16 else f"port{distance:+}"
