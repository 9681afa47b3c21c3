"""HTTP requests and responses, and their JSON bodies."""

import os
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus
from itertools import count
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import DynamoDBError, SerializationException, ValidationException

JSON_ELEMENTS_MAX = 1_250_000
"""Objects, arrays and separators in one body; each takes about 100 bytes once decoded. The
densest valid item, a list of sets that each hold an empty string, has 1,228,800."""

_CHUNK_BYTES = 256 << 10
_ROUGH_COUNT = 4096
"""Up to this count, punctuation inside strings is not worth telling apart."""
_UNMARKED = bytes([byte for byte in range(256) if byte not in b'"{[,'])
_JSON = b"application/x-amz-json-1.0"
_HEAD = (
    b"HTTP/1.1 %b\r\nDate: %b\r\nContent-Type: %b\r\nContent-Length: %d\r\n"
    b"x-amz-crc32: %d\r\nx-amzn-RequestId: %b%016X\r\n%b%b\r\n"
)
_STATUS_LINES = {status.value: f"{status.value} {status.phrase}".encode() for status in HTTPStatus}
_ID_PREFIX = os.urandom(18).hex().upper().encode()
_ids = count()
_decode = msgspec.json.Decoder().decode
encode_json = msgspec.json.Encoder().encode


class Request(NamedTuple):
    """Header names are in lower case; the values of a repeated header are joined by commas."""

    method: bytes
    url: bytes
    headers: dict[bytes, bytes]
    body: bytes
    address: str
    """The peer of the connection, as HOST:PORT."""


class Response(NamedTuple):
    status: int
    body: bytes
    content_type: bytes = _JSON
    headers: bytes = b""
    """Further header lines."""


Handler = Callable[[Request], Awaitable[Response]]


def build_error_response(error: DynamoDBError, status: int | None = None) -> Response:
    """Return the error as DynamoDB would send it."""
    return Response(status or error.status, encode_json(error.to_body()))


def encode_head(response: Response, extra_headers: bytes) -> bytes:
    """Return the status line and the headers, with a checksum and a new request id.

    SDKs correct their clock from the `Date` header when a signature is refused as too old or new.
    """
    status, body, kind, headers = response
    line, date, id = _STATUS_LINES[status], _format_date(now_ms() // 1000), next(_ids)
    size, checksum = len(body), crc32(body)
    return _HEAD % (line, date, kind, size, checksum, _ID_PREFIX, id, headers, extra_headers)


@lru_cache(maxsize=1)
def _format_date(time_s: int) -> bytes:
    return formatdate(time_s, usegmt=True).encode()


def decode_body(body: bytes, decode: Callable[[bytes], Any] = _decode) -> dict[str, Any]:
    """Parse a JSON object. Raises SerializationException or ValidationException."""
    try:
        decoded = decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise SerializationException(f"The request body is not valid JSON: {error}") from None
    except RecursionError:
        raise ValidationException("Nesting Levels have exceeded supported limits") from None
    if type(decoded) is not dict:
        raise SerializationException("The request body must be a JSON object")
    return decoded


def count_elements(body: bytes) -> int:
    """Return the objects, arrays and separators of a JSON body; a small count may be too high.

    Raises ValidationException above JSON_ELEMENTS_MAX, before decoding could allocate them.
    """
    if len(body) <= _CHUNK_BYTES and (total := _count_marks(body)) <= _ROUGH_COUNT:
        return total
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"") if b"\\" in body else body
    total = first_outside = 0
    for start in range(0, len(unescaped), _CHUNK_BYTES):
        marks = unescaped[start : start + _CHUNK_BYTES].translate(None, _UNMARKED)
        parts = marks.replace(b'""', b"").split(b'"')
        total += len(b"".join(parts[first_outside::2]))
        first_outside = (first_outside + len(parts) - 1) % 2
        if total > JSON_ELEMENTS_MAX:
            raise ValidationException(
                f"The request has more than {JSON_ELEMENTS_MAX} JSON elements; split it"
            )
    return total


def estimate_request_bytes(body: bytes, elements: int) -> int:
    """Return the memory that a request may take: its values are copied on their way to a node."""
    return 4 * len(body) + 125 * elements


def _count_marks(text: bytes) -> int:
    return text.count(b"{") + text.count(b"[") + text.count(b",")
