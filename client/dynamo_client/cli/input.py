"""What commands read besides their arguments: files, and standard input as `-`.

It is read before a connection is made: somebody who types takes longer than a node waits, and a
Ctrl-C ends the command at once.
"""

import sys
from pathlib import Path
from typing import Any, BinaryIO

from dynamo.errors import InvalidRequest
from dynamo.inputs.json_files import parse_json

STANDARD = "-"


def value_of(text: str | None, raw_file: str | None, json_value: bool) -> Any:
    """What is to be written. Raises InvalidRequest."""
    if (text is None) == (raw_file is None):
        raise InvalidRequest("give either a VALUE (-: standard input) or --raw-file")
    if raw_file is not None:
        return _bytes_of(raw_file)
    if text == STANDARD:
        text = _typed_text()
    if not json_value:
        return text
    try:
        return parse_json((text or "").removeprefix("\ufeff"))
    except ValueError as error:
        raise InvalidRequest(f"VALUE is not JSON: {error}") from None


def standard_input(awaited: str) -> BinaryIO:
    """Its bytes; who sits before it is told what is awaited. Raises InvalidRequest."""
    if sys.stdin is None:
        raise InvalidRequest("standard input is closed")
    if sys.stdin.isatty():
        told = f"reading {awaited} from the terminal; Ctrl-D on a new line ends it"
        print(told, file=sys.stderr, flush=True)
    return sys.stdin.buffer


def _typed_text() -> str:
    try:
        return standard_input("the value").read().decode()
    except UnicodeDecodeError:
        raise InvalidRequest(
            "standard input is not UTF-8 text; --raw-file - stores its bytes"
        ) from None


def _bytes_of(name: str) -> bytes:
    if name == STANDARD:
        return standard_input("the value").read()
    try:
        return Path(name).read_bytes()
    except OSError as error:
        raise InvalidRequest(f"{name} cannot be read: {error.strerror}") from None
