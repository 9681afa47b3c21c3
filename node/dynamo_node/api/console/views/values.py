"""Show stored keys and values as text. Unless the table records its codec, this guesses."""

import json
import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgpack

from dynamo.codecs.json_view import to_json_types
from dynamo.config import TableConfig
from dynamo.crdt.documents import list_crdts
from dynamo.records.codec import decode_document_value
from dynamo.records.record import Value

VALUE_CHARS_SHOWN = 4000
PREVIEW_CHARS_SHOWN = 120
DECODED_BYTES = 64 << 10
"""Larger values are shown undecoded, because decoding holds the GIL."""

_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4})")
_BLANKS = {code: f"\\x{code:02x}" for code in b"\t\n\r"}


class ValueText(NamedTuple):
    """A value, possibly shortened."""

    text: str
    encoding: str
    is_shortened: bool


def format_key(key: bytes) -> str:
    """Return UTF-8 as it is and other bytes as escapes, which `parse_key` reads back."""
    return quote_key(key).decode(errors="backslashreplace").translate(_BLANKS)


def quote_key(key: bytes) -> bytes:
    """Escape each backslash that `parse_key` would take for the start of an escape."""
    return _ESCAPE.sub(rb"\\x5c\1", key)


def parse_key(typed: bytes) -> bytes:
    r"""Resolve the escapes that pages show: `\xff` is a byte, and `\u202e` a character."""

    def resolve(match: re.Match[bytes]) -> bytes:
        code = int(match[1][1:], 16)
        return bytes([code]) if match[1][:1] == b"x" else chr(code).encode(errors="surrogatepass")

    return _ESCAPE.sub(resolve, typed)


def decode_value(
    payload: bytes, length: int = VALUE_CHARS_SHOWN, codec: str | None = None
) -> ValueText:
    """Try msgpack, unless the table records another `codec`, then UTF-8, then fall back to hex."""
    text, encoding = "", "msgpack"
    if codec in (None, "msgpack"):
        with suppress(ValueError, TypeError, RecursionError):
            text = _format_msgpack(payload)
    if not text:
        try:
            text, encoding = payload.decode(), "json" if codec == "json" else "text"
        except UnicodeDecodeError:
            text, encoding = payload[:length].hex(" "), "bytes"
    return ValueText(text[:length], encoding, len(text) > length)


def describe_document(entries: Iterable[Value]) -> list[tuple[str, str, str]]:
    """Return the path, type and value of each CRDT in a document."""
    rows = []
    for path, kind, value in list_crdts(entries, lambda payload: decode_value(payload).text):
        text = "{" + ", ".join(sorted(value)) + "}" if isinstance(value, set) else str(value)
        rows.append((".".join(path), kind.name.lower(), shorten(text, VALUE_CHARS_SHOWN)))
    return rows


def preview_item(table: TableConfig, payloads: Sequence[bytes]) -> str:
    """Return one line for a list of items."""
    if table.conflict_rule == "crdt":
        rows = describe_document(map(decode_document_value, payloads))
        text = ", ".join(f"{path or kind}: {value}" for path, kind, value in rows)
    else:
        text = decode_value(payloads[0], codec=table.codec).text
    return shorten(text, PREVIEW_CHARS_SHOWN)


def _format_msgpack(payload: bytes) -> str:
    if len(payload) > DECODED_BYTES:
        raise ValueError("too large to decode")
    value = msgpack.unpackb(payload, strict_map_key=False, use_list=False, ext_hook=_format_ext)
    return json.dumps(to_json_types(value), ensure_ascii=False)


def _format_ext(code: int, data: bytes) -> str:
    """The client's own extensions are text, such as `decimal:19.90`."""
    return data.decode(errors="backslashreplace")


def shorten(text: str, length: int) -> str:
    """Cut the text to this length, and mark the cut."""
    return text if len(text) <= length else text[:length] + "…"
