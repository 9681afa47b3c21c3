"""Read JSON documents and stream JSON records."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from copy import copy
from decimal import Decimal
from pathlib import Path
from typing import Any

from dynamo.toolkit.inputs.errors import BadRecord, InputError, TooLarge
from dynamo.toolkit.inputs.sizes import TOO_MANY_ELEMENTS, GapMeter, JsonMeter, is_dense_json
from dynamo.toolkit.inputs.source import PIECE_CHARS, Source
from dynamo.toolkit.inputs.text import read_text

DEPTH_MAX = 512
"""Deeper values would exhaust Python's stack when they are encoded or printed."""
DOCUMENT_MEMORY_BYTES_MAX = 300 << 20
"""The estimated memory of one parsed document, such as the manifest of a backup of 2 TB."""
BLOCK_CHARS = 4096
"""The least text to read for a record that spans lines. Measuring each line would be slow."""
_MANIFEST_VARIABLE = "DYNAMO_MANIFEST_MIB"
MANIFEST_REMEDY = f"for the manifest of a very large backup, raise {_MANIFEST_VARIABLE}"

_TOO_DEEP = f"nested too deeply; at most {DEPTH_MAX} levels are allowed"
_FILLER = re.compile(r"(?:[\s\ufeff]+|(?:#|//)[^\r\n]*)*")
SCAN_START = re.compile(r'\{\s*(?:"\w+"\s*:\s*\w+\s*,\s*){0,100}"Items"\s*:\s*(?=\[)')
_LINE_END = re.compile(r"[\r\n]")
_TOKEN_CHARS = 32


def parse_json(text: str | bytes, *, exact_numbers: bool = False) -> Any:
    """Parse one JSON value. Raises ValueError, also for excessive nesting or size.

    With `exact_numbers`, fractions are Decimals instead of floats.
    """
    check_json_size(text)
    try:
        value = json.loads(text, parse_float=_parse_decimal if exact_numbers else None)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    check_json_depth(value, text)
    return value


def check_json_depth(value: Any, text: str | bytes) -> None:
    """Raise ValueError if the value of a document is too deep for `parse_json`."""
    if isinstance(text, bytes) or text.count("[") + text.count("{") > DEPTH_MAX:
        _check_depth(value, len(text))


def check_json_size(text: str | bytes) -> None:
    """Raise ValueError if a document is too large for `parse_json`."""
    if len(text) <= PIECE_CHARS:
        return
    limit_bytes = raise_manifest_limit(DOCUMENT_MEMORY_BYTES_MAX)
    if is_dense_json([text], limit_bytes):
        raise ValueError(f"parsing it would take over {limit_bytes >> 20} MiB; {MANIFEST_REMEDY}")


def raise_manifest_limit(limit_bytes: int) -> int:
    """Return the limit, or DYNAMO_MANIFEST_MIB if that is higher. Raises InputError."""
    text = os.environ.get(_MANIFEST_VARIABLE) or "0"
    if not re.fullmatch("[0-9]{1,9}", text):
        raise InputError(_MANIFEST_VARIABLE, None, f"expected a number of MiB, not {text[:40]!r}")
    return max(limit_bytes, int(text) << 20)


def read_json(file: Path, encoding: str | None = None) -> Any:
    """Return the one JSON value in a file. Raises ValueError or OSError."""
    return parse_json(read_text(file, encoding))


def read_objects(
    source: Source, *, exact_numbers: bool = False
) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield (line, object) from JSON Lines, concatenated objects or arrays of objects.

    Blank lines, comments and commas between objects are skipped. The output of `aws dynamodb scan`
    holds a whole table, so a large one is yielded as pages of one item. Raises InputError.
    """
    yield from scan_objects(Scanner(source, exact_numbers))


def scan_objects(scanner: Scanner) -> Iterator[tuple[int, dict[str, Any]]]:
    """Like `read_objects`, from the scanner's position."""
    is_json_lines = False
    while char := scanner.peek():
        line = scanner.line
        if char == ",":
            scanner.skip()
        elif char == "[":
            for _ in scanner.step_through("]"):
                yield from _read_record(scanner, is_element=True)
        else:
            try:
                yield from _read_record(scanner, is_element=False)
                is_json_lines = scanner.line == line
            except _Malformed as error:
                if not (is_json_lines and scanner.marks_bad_records):
                    raise
                yield line, BadRecord(error)
                scanner.skip_line()


def _read_record(scanner: Scanner, *, is_element: bool) -> Iterator[tuple[int, dict[str, Any]]]:
    try:
        record = scanner.line, scanner.take_row(is_element)
    except TooLarge:
        if not (head := scanner.match(SCAN_START)):
            raise
    else:
        yield record
        return
    scanner.skip(len(head))
    for _ in scanner.step_through("]"):
        yield scanner.line, {"Items": [scanner.take_object()]}
    scanner.put_back(head.replace("\n", " ") + "[]")
    yield scanner.line, scanner.take_object()


class _Malformed(InputError):
    """The text is not the expected JSON."""


class Scanner:
    """A window over the text that grows until it holds the next object."""

    def __init__(self, source: Source, exact_numbers: bool) -> None:
        self._decoder = json.JSONDecoder(parse_float=_parse_decimal if exact_numbers else None)
        self._source = source
        self._pieces = source.pieces()
        self._text = ""
        self._position = 0
        self._gap = GapMeter(source.name)
        self.name, self.line, self.marks_bad_records = source.name, 1, source.marks_bad_records

    def copy_window(self) -> Scanner:
        """Return a scanner of the text that is in memory; reading it leaves this one unchanged."""
        window = copy(self)
        window._pieces, window._gap = iter(()), GapMeter(self.name)
        return window

    def peek(self) -> str:
        """Return the next significant character, or "" at the end."""
        while True:
            chars = len(self.match(_FILLER))
            self.skip(chars)
            self._gap.skip(chars, self.line)
            if self._position < len(self._text):
                return self._text[self._position]
            if (piece := next(self._pieces, None)) is None:
                return ""
            self._text, self._position = piece, 0
            if piece.startswith("{"):  # a shortcut for JSON Lines
                return "{"

    def skip(self, chars: int = 1) -> None:
        self.line += self._text.count("\n", self._position, self._position + chars)
        self._position += chars

    def step_through(self, closing: str) -> Iterator[None]:
        """Stop before each element of an array or object, which the caller consumes."""
        self.skip()
        while (char := self.peek()) != closing:
            if not char:
                raise self.error(f"there is no closing {closing}; the file may be truncated")
            if char == ",":
                self.skip()
            else:
                yield
        self.skip()

    def skip_line(self) -> None:
        while (end := _LINE_END.search(self._text, self._position)) is None:
            self._text, self._position = next(self._pieces, "\n"), 0
        self.skip(end.end() - self._position)
        self._gap.reset()

    def ends_after(self, chars: int) -> bool:
        """Return whether nothing significant follows the next characters."""
        line, text = self.line, self._text[self._position : self._position + chars]
        self.skip(chars)
        end_line, is_end = self.line, not self.peek()
        self.put_back(text + "\n" * (self.line - end_line))
        self.line = line
        return is_end

    def match(self, pattern: re.Pattern[str]) -> str:
        """Return the text that matches here, if any."""
        found = pattern.match(self._text, self._position)
        return found[0] if found else ""

    def put_back(self, text: str) -> None:
        self._text, self._position = text + self._text[self._position :], 0

    def excerpt(self) -> str:
        return self._text[self._position : self._position + 40].strip()

    def error(self, problem: str) -> InputError:
        return _Malformed(self.name, self.line, problem)

    def take_name(self) -> str:
        """Consume a member's name and colon."""
        name = self.take_object()
        if not isinstance(name, str) or self.peek() != ":":
            raise self.error(f"invalid JSON: expected a name and : at {self.excerpt()!r}")
        self.skip()
        return name

    def take_row(self, is_element: bool = True) -> Any:
        """Consume the object that `peek` found. Another element may become a `BadRecord`."""
        if self._text.startswith("{", self._position):
            return self.take_object()
        error = self.error(f"expected a JSON object, found {self.excerpt()!r}")
        if is_element and self.marks_bad_records:
            with suppress(_Malformed):
                self.take_object()
                return BadRecord(error)
        raise error

    def take_object(self) -> Any:
        """Consume the next value, of any type."""
        value, chars = self.look()
        self.skip(chars)
        self._gap.reset()
        return value

    def look(self) -> tuple[Any, int]:
        """Return the next value and its length, without consuming it."""
        while True:
            try:
                value, end = self._decoder.raw_decode(self._text, self._position)
                _check_depth(value, end - self._position)
            except json.JSONDecodeError as error:
                # No token spans lines, so more text can only cure an error at the very end.
                problem, rest = error.msg, len(self._text) - error.pos
                is_cut = rest < _TOKEN_CHARS or problem.startswith("Unterminated string")
                is_final = not is_cut or self._text.find("\n", error.pos) >= 0
            except RecursionError:
                raise self.error(_TOO_DEEP) from None
            except ValueError as error:
                raise self.error(str(error)) from None
            else:
                chars, is_last = end - self._position, len(self._text) - end <= len("e-")
                if is_last and self._text[end - 1].isdigit() and self._extend():
                    continue  # a number may go on in the next piece
                return value, chars
            if is_final or not self._extend():
                raise self.error(f"invalid JSON in this record: {problem}")

    def _extend(self) -> bool:
        """Double the unread text, which keeps reparsing linear. Return False at the end.

        The text grows only to about as much as can be parsed, and then the record is refused.
        """
        parts = [self._text[self._position :]]
        missing = len(parts[0])
        self._source.check_length(missing, self.line)
        meter = JsonMeter()
        meter.add(parts[0])
        if meter.is_over:
            raise TooLarge(self.name, self.line, TOO_MANY_ELEMENTS)
        while missing > 0 and not meter.is_over and (block := self._read_block()):
            parts.append(block)
            meter.add(block)
            missing -= len(block)
        self._text = "".join(parts)
        self._position = 0
        return len(parts) > 1

    def _read_block(self) -> str:
        block = ""
        while len(block) < BLOCK_CHARS and (piece := next(self._pieces, "")):
            block += piece
        return block


def _parse_decimal(text: str) -> Decimal:
    try:
        return Decimal(text)
    except ArithmeticError:
        raise ValueError(f"the number {text:.40} is out of range") from None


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
