"""Stream the rows that a JSON document wraps, in an array or in an object that is keyed by id.

Nested rows are searched for only in a single object that lacks the key field. Otherwise a mistyped
key field could import the orders' line items instead of the orders.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from dynamo.toolkit.inputs.errors import BadRecord, InputError, TooLarge, warn
from dynamo.toolkit.inputs.json_files import SCAN_START, Scanner, scan_objects
from dynamo.toolkit.inputs.records import Record
from dynamo.toolkit.inputs.row_search import (
    LEVELS,
    NAME_CHARS,
    ROOT,
    Kind,
    Names,
    Place,
    find_places,
    format_path,
    format_places,
    is_wrapper_name,
    list_choices,
)
from dynamo.toolkit.inputs.source import Source

_OUTLINED_VALUES = 20_000
"""How many values of a streamed document are searched for its rows."""
_ROW = {"is_row": True}
"""Stands for a row in an outline, where any other object in an array is empty."""

Rows = Iterator[tuple[int, Record]]
IsRow = Callable[[Record], bool]


class KeyedRow(dict[str, Any]):
    """A row of an object that is keyed by id. The id is not one of its fields."""

    def __init__(self, id: str, fields: Record) -> None:
        super().__init__(fields)
        self.id = id


def read_wrapped(
    source: Source, path: str | None, is_row: IsRow, exact_numbers: bool = False
) -> Rows:
    """Yield (line, row) from the array or object at a dotted `path` of each document.

    Without a path, a file is unwrapped only if it is one object that is no row itself.
    Raises InputError.
    """
    scanner = Scanner(source, exact_numbers)
    if path is not None:
        return _read_path(scanner, path, max(NAME_CHARS, len(path)))
    try:
        path = _find_path(scanner, is_row) if scanner.peek() == "{" else None
    except TooLarge as error:
        if not scanner.match(SCAN_START):
            return _read_large(scanner, is_row, error.problem)
    return scan_objects(scanner) if path is None else _read_path(scanner, path, NAME_CHARS)


def _find_path(scanner: Scanner, is_row: IsRow) -> str | None:
    """Examine the first object without consuming it."""
    document, chars = scanner.look()
    if is_row(document):
        if document.get("type") == "FeatureCollection" and document.get("features"):
            warn(scanner.name, "the collection is one row; --rows features reads its features")
        return None
    places = find_places(document, is_row)
    if not (choices := list_choices(places)):
        if any(isinstance(each, dict) for each in document.values()):
            remedy = f"if they are keyed by id, name their object with --rows PATH or --rows {ROOT}"
            warn(scanner.name, f"found no rows inside the first object; {remedy}")
        return None
    del document  # `ends_after` copies its text
    if not scanner.ends_after(chars):
        remedy = f"--rows {format_path(choices[0].names)} reads the rows inside them"
        warn(scanner.name, f"each object is one row; {remedy}")
        return None
    return _choose_path(scanner, places)


def _read_large(scanner: Scanner, is_row: IsRow, too_large: str) -> Rows:
    """Read the first array of rows in a document that cannot be examined as a whole.

    An object that is keyed by id is only suggested, because the unread part may hold the rows.
    """
    line = scanner.line
    preview = _Walk(scanner.copy_window(), None, NAME_CHARS, is_row)
    with suppress(InputError):  # The text in memory shows what follows an array. It ends anywhere.
        deque(islice(preview.visit(), _OUTLINED_VALUES), maxlen=0)
    walk = _Walk(scanner, None, NAME_CHARS, is_row)
    walk.outline = preview.outline
    steps = walk.visit()
    if is_row(walk.outline) or not any(walk.row_arrays for _ in islice(steps, _OUTLINED_VALUES)):
        places = walk.find_places()
        hint = "if it wraps the rows, name them with --rows PATH and their key with --key FIELD"
        if any(place.kind is Kind.KEYED for place in places):
            hint = f"to stream its rows, name them with --rows PATH: {format_places(places)}"
        raise InputError(scanner.name, line, f"{too_large}; {hint}")
    walk.path = _choose_path(scanner, walk.find_places())
    yield from filter(None, steps)
    _check_only_choice(scanner, walk.find_places())
    yield from _read_path(scanner, walk.path, NAME_CHARS)


def _choose_path(scanner: Scanner, places: list[Place]) -> str:
    """Report the only choice, and the other readings, because nothing in a file rules them out."""
    _check_only_choice(scanner, places)
    (chosen,) = list_choices(places)
    names = chosen.names
    shown = format_places([chosen]) if chosen.kind is Kind.KEYED else f"`{format_path(names)}`"
    message = f"reading the rows in {shown}; --rows selects others"
    if keyed := [place for place in places if place.kind is Kind.KEYED]:
        message += "" if chosen in keyed else f", such as {format_places(keyed)}"
    elif len(names) > 1 and not is_wrapper_name(names[-2]):
        message += f", such as `{format_path(names[:-2])}` if `{names[-2]}` is an id"
    warn(scanner.name, message)
    return ".".join(names) if names else ROOT


def _check_only_choice(scanner: Scanner, places: list[Place]) -> None:
    if len(choices := list_choices(places)) > 1:
        problem = f"it has several arrays or objects of rows: {format_places(choices)}"
        raise InputError(scanner.name, None, f"{problem}; choose one with --rows PATH")


def _read_path(scanner: Scanner, path: str, name_chars: int) -> Rows:
    while char := scanner.peek():
        for _ in scanner.step_through("]") if char == "[" else [None]:  # an array of pages
            line = scanner.line
            walk = _Walk(scanner, path, name_chars, is_row=lambda _: False)
            yield from filter(None, walk.visit())
            if not walk.is_found:
                places = walk.find_places()
                remedy = f"the choices are {format_places(places)}" if places else "omit --rows"
                problem = f"the document has no array `{path:.{NAME_CHARS}}`, nor such an object"
                raise InputError(scanner.name, line, f"{problem}; {remedy}")


class _Walk:
    """One pass over a document, which reads the rows at `path` and keeps an outline of it.

    A name is cut one character after `name_chars`, because those of all levels stay in memory.
    """

    def __init__(self, scanner: Scanner, path: str | None, name_chars: int, is_row: IsRow) -> None:
        self._scanner = scanner
        self._name_chars = name_chars
        self._is_row = is_row
        self._levels = max(LEVELS, (path or "").count(".") + 1)
        self._values = 0
        self.path = path
        """It may still be set when `row_arrays` has just grown."""
        self.outline: Record = {}
        """The first names, with one marker in place of each array's elements."""
        self.row_arrays = 0
        self.is_found = False

    def find_places(self) -> list[Place]:
        return find_places(self.outline, is_row=bool)

    def visit(self, names: Names = ()) -> Iterator[tuple[int, Record] | None]:
        """Consume the next value. Yield its rows, and None for each other value in it."""
        scanner = self._scanner
        char = scanner.peek()
        path = ".".join(names) if names else ROOT
        self.is_found |= char in ("[", "{") and path == self.path
        self._values += 1
        yield None
        if char == "[":
            self._note(names, [{}])
            for index, _ in enumerate(scanner.step_through("]")):
                if index == 0 and scanner.peek() == "{" and self._is_row(scanner.look()[0]):
                    self.row_arrays += 1
                    self._note(names, [_ROW])
                yield None
                if path == self.path:
                    yield scanner.line, scanner.take_row()
                else:
                    scanner.take_object()
        elif char == "{" and path == self.path:
            yield from _read_keyed_rows(scanner, names)
        elif char == "{" and len(names) < self._levels:
            for _ in scanner.step_through("}"):
                yield from self.visit((*names, scanner.take_name()[: self._name_chars + 1]))
        else:
            self._note(names, True)
            scanner.take_object()

    def _note(self, names: Names, marker: object) -> None:
        """A second array of rows is noted however late it is, because it is another choice."""
        is_wanted = self._values <= _OUTLINED_VALUES or (marker == [_ROW] and self.row_arrays <= 2)
        if names and is_wanted:
            parent = self.outline
            for name in names[:-1]:
                if not isinstance(parent.get(name), dict):
                    parent[name] = {}
                parent = parent[name]
            parent[names[-1]] = marker


def _read_keyed_rows(scanner: Scanner, names: Names) -> Rows:
    for _ in scanner.step_through("}"):
        line, id = scanner.line, scanner.take_name()
        is_array, row = scanner.peek() == "[", scanner.take_row()
        if isinstance(row, BadRecord):
            problem = f"`{id:.{NAME_CHARS}}` is not a row: {row.error.problem}"
            if is_array:
                problem += f"; --rows {format_path((*names, id))} reads its rows"
            yield line, BadRecord(InputError(scanner.name, line, problem))
        else:
            yield line, KeyedRow(id, row)
