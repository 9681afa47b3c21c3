"""Decode text: UTF-8, UTF-16 and UTF-32, with Windows-1252 as the fallback."""

import io
import json
import re
from collections.abc import Iterator
from functools import partial
from typing import IO

from dynamo.inputs.errors import InputError, warn

_LEGACY = (
    "reading the file as Windows-1252. If it has another encoding, such as Shift JIS or "
    "Windows-1251, its text is garbled; save it as UTF-8"
)
_UNDECODED_BYTE = re.compile("[\udc80-\udcff]")


def detect_encoding(head: bytes) -> str | None:
    """Return the UTF-16 or UTF-32 variant that the first bytes show, or None for 8-bit text."""
    encoding = json.detect_encoding(head)  # uses only the BOM and zero bytes, so fits any text
    return None if encoding.startswith("utf-8") else encoding


def decode_lines(
    stream: IO[bytes], name: str, encoding: str | None, limit: int, lossy: bool
) -> Iterator[str]:
    """Yield lines with their endings, in parts of `limit` characters. Raises InputError.

    Without an `encoding`, the first non-ASCII line decides between UTF-8 and Windows-1252. A stray
    byte after valid UTF-8 is therefore an error, unless `lossy` allows replacing it.
    """
    errors = "replace" if lossy else "surrogateescape"
    is_decided = encoding is not None
    is_legacy = False
    number, is_first = 1, True
    text = io.TextIOWrapper(stream, encoding or "utf-8", errors, newline="")
    try:
        for line in iter(partial(text.readline, limit), ""):
            if is_first:
                line, is_first = line.removeprefix("\ufeff"), False
            if not line.isascii():
                is_invalid = _UNDECODED_BYTE.search(line) is not None
                if is_invalid and not is_decided:
                    warn(name, f"line {number} is not UTF-8; {_LEGACY}")
                    is_legacy = True
                is_decided = True
                if is_invalid != is_legacy:
                    raise UnicodeError("mixed encodings")
                if is_legacy:
                    line = line.encode("utf-8", errors).decode("cp1252")
            yield line
            number += line.endswith(("\n", "\r"))
    except UnicodeError as error:
        problem = f"it is not {(encoding or 'utf-8').upper()} text; save the file as UTF-8"
        raise InputError(name, number, problem) from error
    finally:
        if not stream.closed:
            text.detach()  # the caller owns the stream
