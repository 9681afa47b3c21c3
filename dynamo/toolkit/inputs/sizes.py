"""Recognize a record with too many elements before it is parsed.

A parsed element takes up to a hundred times the memory of its text, so a limit on characters is not
enough. Any JSON value of the default size limit, 1 MiB, passes.
"""

from collections.abc import Iterable
from typing import Final

from dynamo.toolkit.inputs.errors import InputError

RECORD_MEMORY_BYTES_MAX = 150 << 20
"""The estimated memory of one parsed record. Raising it admits more elements per record."""
COLUMNS_MAX = 1 << 16
"""Columns of a table; a spreadsheet has at most 16,384."""
SKIPPED_LINES_MAX, SKIPPED_CHARS_MAX = 1_100_000, 128 << 20
"""Blank lines and comments between two records. A spreadsheet may save a million empty rows."""
ELEMENT_BYTES: Final = 64
"""The estimate for a cell, or for an element of a Parquet list."""
DELIMITERS: Final = ",;\t|"
TOO_MANY_ELEMENTS: Final = "the record has too many elements to store; split it into smaller ones"
TOO_MANY_COLUMNS: Final = f"more than {COLUMNS_MAX:,} columns; check the file's format"

_JSON_BYTES: Final = {",": 32, "[": 72, "{": 72, ":": 112, "\n": 32}
_STRING_BYTES: Final = 56
_SLICE_CHARS: Final = 1 << 18


class JsonMeter:
    """Estimates the memory that parsing a JSON text takes, from consecutive parts of it."""

    def __init__(self, bytes_max: int | None = None) -> None:
        self._bytes_max = bytes_max
        self._element_bytes = self._chars = 0
        self._char_bytes = 1
        self._is_in_string = self._is_escaped = False

    @property
    def is_over(self) -> bool:
        text_bytes = 2 * self._chars * self._char_bytes  # as it is read, and in parsed strings
        return self._element_bytes + text_bytes > (self._bytes_max or RECORD_MEMORY_BYTES_MAX)

    def add(self, text: str) -> None:
        """Count the next part. It is read only until the limit is exceeded."""
        self._chars += len(text)
        if not text.isascii():
            self._char_bytes = 4
        for start in range(0, len(text), _SLICE_CHARS):
            if self.is_over:
                return
            plain = text[start + self._is_escaped : start + _SLICE_CHARS].replace("\\\\", "")
            self._is_escaped = plain.endswith("\\")
            parts = plain.replace('\\"', "").split('"')
            outside = "".join(parts[self._is_in_string :: 2])
            self._is_in_string ^= len(parts) % 2 == 0
            self._element_bytes += (len(parts) - 1) * _STRING_BYTES // 2
            self._element_bytes += sum(outside.count(c) * size for c, size in _JSON_BYTES.items())


class GapMeter:
    """Bounds what a reader skips between two records, which costs nothing once compressed."""

    def __init__(self, name: str) -> None:
        self._name, self._lines, self._chars = name, 0, 0

    def skip(self, chars: int, line: int | None, lines: int = 1) -> None:
        """Count lines without a record. Raises InputError."""
        self._lines += lines
        self._chars += chars
        if self._lines > SKIPPED_LINES_MAX or self._chars > SKIPPED_CHARS_MAX:
            problem = "too many blank lines, comments or empty elements in a row; remove them"
            raise InputError(self._name, line, problem)

    def reset(self) -> None:
        """Note a record."""
        self._lines = self._chars = 0


class TextMeter:
    """Measures text that is to be joined. One character beyond ASCII doubles all of it."""

    def __init__(self) -> None:
        self._chars, self._factor, self._delimiters = 0, 1, 0

    @property
    def chars(self) -> int:
        return self._chars * self._factor

    @property
    def is_dense(self) -> bool:
        """Whether it has too many elements for one row. Parsing takes 6 bytes per character."""
        memory_bytes = 6 * self.chars + ELEMENT_BYTES * self._delimiters
        return self._delimiters > COLUMNS_MAX and memory_bytes > RECORD_MEMORY_BYTES_MAX

    def add(self, text: str) -> None:
        self._chars += len(text)
        self._delimiters += count_delimiters(text) + 1
        if not text.isascii():
            self._factor = 2


def measure_text(text: str) -> int:
    """Return a length in which text beyond ASCII counts twice, as it needs more memory."""
    return len(text) if text.isascii() else 2 * len(text)


def count_delimiters(text: str) -> int:
    """Count the characters that may separate cells, or elements within a cell."""
    return sum(map(text.count, DELIMITERS))


def is_dense_json(texts: Iterable[str | bytes], bytes_max: int | None = None) -> bool:
    """Return whether the JSON texts of one record have too many elements."""
    meter = JsonMeter(bytes_max)
    for text in texts:
        meter.add(text if isinstance(text, str) else text.decode("latin-1"))
    return meter.is_over
