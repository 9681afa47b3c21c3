"""Decode text as UTF-8, or in the encoding that the user names. A byte order mark is dropped.

An `encoding` of None means UTF-8 too, for a command that has no `--encoding` to suggest.
"""

import codecs
import io
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import IO, cast

from dynamo.toolkit.inputs.errors import InputError

TEXT_BYTES_MAX = 64 << 20
"""Of a file that is read as a whole."""

_EXAMPLES = "cp1252, cp1250, utf-16, or utf-16-le without a byte order mark"
_MARK = "\udcff"
"""Stands for undecodable bytes, because a decoder's own error does not say in which line it is."""
codecs.register_error(__name__, lambda error: (_MARK, cast(UnicodeDecodeError, error).end))


def read_text(file: Path, encoding: str | None = None) -> str:
    """Return the whole text of a small file. Raises InputError or OSError."""
    with file.open("rb") as stream:
        content = stream.read(TEXT_BYTES_MAX + 1)
    if len(content) > TEXT_BYTES_MAX:
        raise InputError(str(file), None, f"it has over {TEXT_BYTES_MAX >> 20} MiB; check the path")
    return decode_text(content, str(file), encoding)


def decode_text(content: bytes, name: str, encoding: str | None = None) -> str:
    """Raises InputError."""
    text = io.StringIO(newline="")
    text.writelines(decode_lines(io.BytesIO(content), name, encoding, len(content)))
    return text.getvalue()


def decode_lines(stream: IO[bytes], name: str, encoding: str | None, limit: int) -> Iterator[str]:
    """Yield lines with their endings, in parts of `limit` characters. Raises InputError."""
    try:
        text = io.TextIOWrapper(stream, encoding or "utf-8", errors=__name__, newline="")
    except LookupError:
        raise InputError(name, None, f"unknown encoding {encoding!r}; try utf-8") from None
    number = 1
    is_top = True
    try:
        for index, line in enumerate(iter(partial(text.readline, limit), "")):
            # UTF-16 without a byte order mark can be valid UTF-8. Only a later row may hold a NUL.
            if _MARK in line or (is_top and "\0" in line):
                raise UnicodeError
            is_top = is_top and line.isspace()
            yield line if index else line.removeprefix("\ufeff")
            number += line.endswith(("\n", "\r"))
    except UnicodeError:
        problem = f"it is not {text.encoding.upper()} text; save the file as UTF-8"
        option = f", or give its --encoding, such as {_EXAMPLES}" if encoding else ""
        raise InputError(name, number, problem + option) from None
    finally:
        if not stream.closed:
            text.detach()  # the caller owns the stream
