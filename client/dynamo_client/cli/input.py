"""Read values from arguments, files and standard input.

Input is read before connecting, so that slow typing causes no timeout and Ctrl-C exits at once.
"""

import sys
from pathlib import Path
from typing import Any, BinaryIO

from dynamo.errors import InvalidRequest
from dynamo.toolkit.inputs.json_files import parse_json

STDIN = "-"


def read_value(text: str | None, raw_file: str | None) -> str | bytes:
    """Return the text or the file that `put` was given. Raises InvalidRequest."""
    if (text is None) == (raw_file is None):
        raise InvalidRequest("give either a VALUE (-: standard input) or --raw-file")
    if raw_file is not None:
        return _read_bytes(raw_file)
    return _read_stdin_text() if text == STDIN else text or ""


def parse_value(text: str | bytes) -> Any:
    """Parse the value of `--json-value`. Raises InvalidRequest."""
    try:
        return parse_json(_remove_bom(text))
    except ValueError as error:
        raise InvalidRequest(
            f"VALUE is not JSON: {error}; correct it, or omit --json-value"
        ) from None


def parse_item(text: str | bytes) -> Any:
    """Parse a DynamoDB item, whose numbers are exact. Raises InvalidRequest."""
    try:
        return parse_json(_remove_bom(text), exact_numbers=True)
    except ValueError as error:
        raise InvalidRequest(
            f'a DynamoDB item must be JSON such as {{"status": "paid"}}: {error}'
        ) from None


def open_stdin(description: str) -> BinaryIO:
    """Return binary stdin, with a prompt on a terminal. Raises InvalidRequest if it is closed."""
    if sys.stdin is None:
        raise InvalidRequest("standard input is closed; pipe or redirect the input to the command")
    if sys.stdin.isatty():
        key = "Ctrl-Z" if sys.platform == "win32" else "Ctrl-D"
        prompt = f"reading {description} from the terminal; {key} on a new line ends it"
        print(prompt, file=sys.stderr, flush=True)
    return sys.stdin.buffer


def _remove_bom(text: str | bytes) -> str | bytes:
    return text.removeprefix("\ufeff") if isinstance(text, str) else text


def _read_stdin_text() -> str:
    try:
        return open_stdin("the value").read().decode()
    except UnicodeDecodeError:
        raise InvalidRequest(
            "standard input is not UTF-8 text; --raw-file - stores its bytes"
        ) from None


def _read_bytes(name: str) -> bytes:
    if name == STDIN:
        return open_stdin("the value").read()
    try:
        return Path(name).read_bytes()
    except OSError as error:
        raise InvalidRequest(
            f"{name} cannot be read: {error.strerror}; check the path and permissions"
        ) from None
