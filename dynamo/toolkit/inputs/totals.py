"""Find the rows of a report that may be no data: its totals, and a row of units below its header.

Nothing in a file proves which they are, because a real row can have the same label and sum. So the
user decides, with `--keep-totals` or `--skip-totals`.
"""

import re
from collections.abc import Callable, Iterator
from itertools import chain, pairwise
from typing import Any

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.tables import InputTable, NumberedRow

LISTED_MAX = 10
"""Rows that a message names; the others are counted."""

_CELL_CHARS = 80
_WORD = (
    r"(?:grand |sub-? ?)?tota(?:ls?|le|al|ux)|sum|(?:zwischen)?summe|gesamt\w*|somme|suma"
    r"|итого|合[計计]|总计"
)
_STEM = re.compile("tota|sum|somme|gesamt|all|итого|[計计]")
"""A part of every label. One search for it rules out most rows."""
_LABEL = re.compile(rf"\W*(?:{_WORD})(?: général| general)?\W*", re.IGNORECASE)
_LOOSE_LABEL = re.compile(rf"\W*(?:(?:{_WORD})[ :(].*|.+ totals?|all)\W*", re.IGNORECASE)
"""Also fits many names, such as `Total Recall`."""
_BARE_NUMBER = re.compile(r"\W*\d[\W\d]*(?:[Ee][-+]?\d+)?")
"""Below a unit, a number has none of its own, and `SKU1` or `12b` is an id."""
_NUMBER = re.compile(rf"(?:[A-Z]{{3}})?{_BARE_NUMBER.pattern} ?(?:[A-Za-z]{{1,3}}\.?)?")
"""With any currency or unit."""
_FILLER = re.compile(r"\W*|=.*|[A-Z]{3}")
"""A dash, a formula or a currency."""
_UNIT = re.compile(r"[^\d\s]{1,10}[23]?|in \D{1,10}")
_UNIT_NOTE = re.compile(r"\W*|[(\[].*[)\]]|\W*(?:units?|unités?|einheit(?:en)?)\W*", re.IGNORECASE)


def screen_totals(
    table: InputTable, on_skip: Callable[[str], None] | None
) -> Iterator[NumberedRow]:
    """Yield the rows that are certainly data.

    If there were others, then name them to `on_skip` at the end. Without it, raise InputError; the
    caller must have written nothing so far.
    """
    listed: list[str] = []
    count = 0
    for index, ((line, cells), below) in enumerate(pairwise(chain(table.rows, [(0, [])]))):
        label = find_total_label(cells) or ("" if index else _find_unit(cells, below[1]))
        if not label:
            yield line, cells
        elif (count := count + 1) <= LISTED_MAX:
            listed.append(f"line {line} ({label!r})")
    rows = ", ".join(listed) + (f" and {count - LISTED_MAX:,} more" if count > LISTED_MAX else "")
    if count and on_skip is None:
        remedy = "--keep-totals imports such rows, and --skip-totals leaves them out"
        raise InputError(table.name, None, f"{rows} may hold totals or units, not data; {remedy}")
    if count and on_skip is not None:
        on_skip(f"{rows}: skipped as totals or units")


def find_total_label(cells: list[Any]) -> str:
    """Return the label of a row that has no other text than a label such as `Total`, or ""."""
    if len(cells) < 2 or not _STEM.search("".join(map(str, cells)).lower()):
        return ""
    label = ""
    for cell in cells:
        if len(text := str(cell).strip()) > _CELL_CHARS:
            return ""
        if _LABEL.fullmatch(text):
            label = text
        elif _LOOSE_LABEL.fullmatch(text) and (cell is cells[0] or "" in cells):
            label = text  # elsewhere in a complete row, it is a name
        elif not (_NUMBER.fullmatch(text) or _FILLER.fullmatch(text)):
            return ""
    return label


def _find_unit(cells: list[Any], below: list[Any]) -> str:
    """Return a unit of a row that has only units, at least one of them above a number, or "".

    A word in the first column is not enough, because it may be the key of an otherwise empty row.
    """
    unit = ""
    for index, (cell, under) in enumerate(zip(cells, below, strict=False)):
        text, under = (str(each).strip()[:_CELL_CHARS] for each in (cell, under))
        is_unit = text.strip("-") and (_UNIT.fullmatch(text) or _UNIT_NOTE.fullmatch(text))
        if is_unit and _BARE_NUMBER.fullmatch(under):
            unit = text if index else ""
        elif not (_UNIT_NOTE.fullmatch(text) or (is_unit and not under)):
            return ""
    return unit
