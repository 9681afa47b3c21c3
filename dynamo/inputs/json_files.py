"""Read JSON documents and stream JSON records."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from dynamo.inputs.errors import InputError
from dynamo.inputs.source import Source, read_text

DEPTH_MAX = 512
"""Deeper values would exhaust Python's stack when they are encoded or printed."""

_TOO_DEEP = f"nested too deeply; at most {DEPTH_MAX} levels are allowed"
_FILLER = re.compile(r"(?:[\s\ufeff]+|(?:#|//)[^\r\n]*)*")
_DECODER = json.JSONDecoder()


def parse_json(text: str | bytes) -> Any:
    """Parse one JSON value. Raises ValueError, also for excessive nesting."""
    try:
        value = json.loads(text)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    _check_depth(value, len(text))
    return value


def read_json(file: Path) -> Any:
    """Return the one JSON value in a file. Raises ValueError or OSError."""
    return parse_json(read_text(file))


def read_objects(source: Source) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield (line, object) from JSON Lines, concatenated objects or arrays of objects.

    Blank lines, comments and commas between objects are skipped. Raises InputError.
    """
    scanner = _Scanner(source)
    in_array = False
    while char := scanner.peek():
        if char == "{":
            yield scanner.line, scanner.take_object()
            continue
        if char == ("]" if in_array else "["):
            in_array = not in_array
        elif char != ",":
            raise scanner.error(f"expected a JSON object, found {scanner.excerpt()!r}")
        scanner.skip()
    if in_array:
        raise scanner.error("the array has no closing ]; the file may be truncated")


class _Scanner:
    """A window over the text that grows until it holds the next object."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._pieces = source.pieces()
        self._text = ""
        self._position = 0
        self.line = 1

    def peek(self) -> str:
        """Return the next significant character, or "" at the end."""
        while True:
            if filler := _FILLER.match(self._text, self._position):
                self._advance(filler.end())
            if self._position < len(self._text):
                return self._text[self._position]
            if not self._extend():
                return ""

    def skip(self) -> None:
        self._position += 1

    def excerpt(self) -> str:
        return self._text[self._position : self._position + 40].strip()

    def error(self, problem: str) -> InputError:
        return InputError(self._source.name, self.line, problem)

    def take_object(self) -> Any:
        while True:
            try:
                value, end = _DECODER.raw_decode(self._text, self._position)
                _check_depth(value, end - self._position)
            except json.JSONDecodeError as error:
                # No token spans lines, so more text can only cure an error in the last line.
                if "\n" in self._text[error.pos :] or not self._extend():
                    raise self.error(f"invalid JSON in this record: {error.msg}") from None
            except RecursionError:
                raise self.error(_TOO_DEEP) from None
            except ValueError as error:
                raise self.error(str(error)) from None
            else:
                self._advance(end)
                return value

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position

    def _extend(self) -> bool:
        """Double the unread text, which keeps reparsing linear. Return False at the end."""
        parts = [self._text[self._position :]]
        missing = len(parts[0])
        self._source.check_length(missing, self.line)
        for piece in self._pieces:
            parts.append(piece)
            missing -= len(piece)
            if missing <= 0:
                break
        self._text = "".join(parts)
        self._position = 0
        return len(parts) > 1


def _check_depth(value: Any, chars: int) -> None:
    if chars <= 2 * DEPTH_MAX:  # each level takes two brackets
        return
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return
        level = []
        for container in containers:
            level.extend(container.values() if isinstance(container, dict) else container)
    raise ValueError(_TOO_DEEP)
