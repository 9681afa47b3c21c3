"""Find the rows of a report that add up the rows above them.

A row with a label such as `Total` but no matching sum may be real data, so it only causes a
warning.
"""

import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

from dynamo.toolkit.inputs.errors import warn
from dynamo.toolkit.inputs.numbers import parse_decimal
from dynamo.toolkit.inputs.source import Source

WARNINGS_MAX = 10
"""Rows that are reported one by one; the others are counted."""

_WORD = r"(?:(?:grand |sub-?)?tota(?:ls?|le|al)|sum|summe|gesamt\w*|somme|suma|итого|合[計计]|总计)"
_LABEL = re.compile(rf"\W*(?:{_WORD}(?:[ :(].*)?|.+ totals?:?|all)\W*", re.IGNORECASE)
_CELL_CHARS = 80
_ROUNDING = Decimal("0.0051")

Records = Iterator[tuple[int, dict[str, Any]]]
_Sums = dict[str, Decimal]


def skip_totals(source: Source, records: Records, remedy: str) -> Records:
    """Drop each row that has a label such as `Total` and a column's sum, with a warning.

    The sum may start at the top, or at the previous such row. A labelled row without a matching sum
    may be data: it is kept, also with a warning. `remedy` says how to keep all rows.
    """
    sums: _Sums = {}
    previous: _Sums = {}
    unit, found = "row" if source.format == "xlsx" else "line", 0
    for number, record in records:
        numbers = {name: _parse_number(cell) for name, cell in record.items()}
        texts = [str(record[name]).strip() for name, each in numbers.items() if each is None]
        label = _find_label([text for text in texts if text])
        is_total = bool(label) and _has_sum(numbers, sums, previous)
        found += bool(label)
        if label and found <= WARNINGS_MAX:
            if is_total:
                warn(source.name, f"skipping the totals in {unit} {number} ({label!r}); {remedy}")
            else:
                warn(source.name, f"{unit} {number} ({label!r}) may be totals, but is read as data")
        if is_total:
            previous = dict(sums)
            continue
        for name, each in numbers.items():
            if each is not None:
                sums[name] = sums.get(name, 0) + each
        yield number, record
    if found > WARNINGS_MAX:
        warn(source.name, f"{found - WARNINGS_MAX:,} more rows have labels like that")


def _find_label(texts: list[str]) -> str:
    """Return a row's only text, if that names a total. Fillers such as `-` do not count."""
    words = [text for text in texts if len(text) > _CELL_CHARS or any(map(str.isalnum, text))]
    is_label = len(words) == 1 and len(words[0]) <= _CELL_CHARS and _LABEL.fullmatch(words[0])
    return words[0] if is_label else ""


def _has_sum(numbers: dict[str, Decimal | None], sums: _Sums, previous: _Sums) -> bool:
    return any(
        abs(sums[name] - start - each) <= _ROUNDING
        for name, each in numbers.items()
        if each and name in sums
        for start in (0, previous.get(name, 0))
    )


def _parse_number(cell: Any) -> Decimal | None:
    text = str(cell)
    if not 0 < len(text) <= _CELL_CHARS or text[0].isalpha():
        return None
    try:
        return parse_decimal(text)
    except ValueError:
        try:  # `1,234` is far more often a sum with a thousands separator than three decimals
            return parse_decimal(text.replace(",", "")) if text.count(",") == 1 else None
        except ValueError:
            return None
