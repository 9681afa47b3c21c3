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

from dynamo.toolkit.inputs.errors import BadRecord, InputError
from dynamo.toolkit.inputs.sizes import TOO_MANY_ELEMENTS, GapMeter, JsonMeter, is_dense_json
from dynamo.toolkit.inputs.source import PIECE_CHARS, Source
from dynamo.toolkit.inputs.text import read_text

DEPTH_MAX = 512
"""Deeper values would exhaust Python's stack when they are encoded or printed."""
DOCUMENT_MEMORY_BYTES_MAX = 300 << 20
"""The estimated memory of one parsed document, such as the manifest of a backup of 2 TB."""
_MANIFEST_VARIABLE = "DYNAMO_MANIFEST_MIB"
MANIFEST_REMEDY = f"for the manifest of a very large backup, raise {_MANIFEST_VARIABLE}"

_TOO_DEEP = f"nested too deeply; at most {DEPTH_MAX} levels are allowed"
_FILLER = re.compile(r"(?:[\s\ufeff]+|(?:#|//)[^\r\n]*)*")
SCAN_START = re.compile(r'\{\s*(?:"\w+"\s*:\s*\w+\s*,\s*){0,100}"Items"\s*:\s*\[')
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
    in_array = is_json_lines = False
    while char := scanner.peek():
        line = scanner.line
        if char in (",", "]" if in_array else "["):
            in_array ^= char != ","
            scanner.skip()
            continue
        try:
            if char == "{":
                yield from _read_record(scanner)
                is_json_lines = scanner.line == line
            else:
                yield line, scanner.take_row(is_element=in_array)
        except _Malformed as error:
            if in_array or not (is_json_lines and scanner.marks_bad_records):
                raise
            yield line, BadRecord(error)
            scanner.skip_line()
    if in_array:
        raise scanner.error("the array has no closing ]; the file may be truncated")


def _read_record(scanner: Scanner) -> Iterator[tuple[int, dict[str, Any]]]:
    try:
        record = scanner.line, scanner.take_object()
    except TooLarge:
        if not (head := scanner.take_match(SCAN_START)):
            raise
    else:
        yield record
        return
    while (char := scanner.peek()) != "]":
        if char == "{":
            yield scanner.line, {"Items": [scanner.take_object()]}
        elif char == ",":
            scanner.skip()
        else:
            raise scanner.error(f"expected an item or ], found {scanner.excerpt()!r}")
    scanner.put_back(head.replace("\n", " "))
    yield scanner.line, scanner.take_object()


class _Malformed(InputError):
    """The text is not the expected JSON."""


class TooLarge(InputError):
    """A record would not fit in memory."""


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
            start = self._position
            if filler := _FILLER.match(self._text, start):
                self._advance(filler.end())
            self._gap.skip(self._position - start, self.line)
            if self._position < len(self._text):
                return self._text[self._position]
            if (piece := next(self._pieces, None)) is None:
                return ""
            self._text, self._position = piece, 0

    def skip(self) -> None:
        self._position += 1

    def skip_line(self) -> None:
        while (end := _LINE_END.search(self._text, self._position)) is None:
            self._text, self._position = next(self._pieces, "\n"), 0
        self._advance(end.end())
        self._gap.reset()

    def ends_after(self, chars: int) -> bool:
        """Return whether nothing significant follows the next characters."""
        line, text = self.line, self._text[self._position : self._position + chars]
        self._advance(self._position + chars)
        end_line, is_end = self.line, not self.peek()
        self.put_back(text + "\n" * (self.line - end_line))
        self.line = line
        return is_end

    def matches(self, pattern: re.Pattern[str]) -> bool:
        return pattern.match(self._text, self._position) is not None

    def take_match(self, pattern: re.Pattern[str]) -> str:
        """Consume and return the text that matches here, if any."""
        match = pattern.match(self._text, self._position)
        if match is None:
            return ""
        self._advance(match.end())
        return match[0]

    def put_back(self, text: str) -> None:
        self._text, self._position = text + self._text[self._position :], 0

    def excerpt(self) -> str:
        return self._text[self._position : self._position + 40].strip()

    def error(self, problem: str) -> InputError:
        return _Malformed(self.name, self.line, problem)

    def take_row(self, is_element: bool = True) -> Any:
        """Consume an object. Another element of an array may be returned as a `BadRecord`."""
        if self.peek() == "{":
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
        self._advance(self._position + chars)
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

    def _advance(self, position: int) -> None:
        self.line += self._text.count("\n", self._position, position)
        self._position = position

    def _extend(self) -> bool:
        """Double the unread text, which keeps reparsing linear. Return False at the end.

        The text grows only to about as much as can be parsed, and then the record is refused.
        """
        parts = [self._text[self._position :]]
        missing, meter, measured = len(parts[0]), None, 1
        try:
            self._source.check_length(missing, self.line)
        except InputError as error:
            raise TooLarge(*error.args) from None
        if missing >= PIECE_CHARS:
            meter = JsonMeter()
            meter.add(parts[0])
            if meter.is_over:
                raise TooLarge(self._source.name, self.line, TOO_MANY_ELEMENTS)
        measure_at = missing - PIECE_CHARS
        for piece in self._pieces:
            parts.append(piece)
            missing -= len(piece)
            if missing <= 0:
                break
            if meter is not None and missing <= measure_at:
                parts[measured:] = ["".join(parts[measured:])]
                meter.add(parts[-1])
                measured, measure_at = len(parts), missing - PIECE_CHARS
                if meter.is_over:
                    break
        self._text = "".join(parts)
        self._position = 0
        return len(parts) > 1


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
