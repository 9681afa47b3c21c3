"""Stream the rows that a JSON document wraps, in an array or in an object that is keyed by id.

Nested rows are searched for only in a single object that lacks the key field. Otherwise a mistyped
key field could import the orders' line items instead of the orders.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from dynamo.toolkit.inputs.errors import BadRecord, InputError, warn
from dynamo.toolkit.inputs.json_files import SCAN_START, Scanner, TooLarge, scan_objects
from dynamo.toolkit.inputs.records import Record
from dynamo.toolkit.inputs.row_search import (
    LEVELS,
    NAME_CHARS,
    ROOT,
    Names,
    Place,
    RowSearch,
    format_path,
    format_places,
    is_wrapper_name,
)
from dynamo.toolkit.inputs.source import Source

_SEARCHED_VALUES = 20_000
"""The values before its rows at which a large document is no longer taken for a wrapper."""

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
    scanner, too_large = Scanner(source, exact_numbers), None
    if path is not None:
        yield from _read_path(scanner, path, max(NAME_CHARS, len(path)))
        return
    if scanner.peek() == "{":
        try:
            path = _find_path(scanner, is_row)
        except TooLarge as error:
            if not scanner.matches(SCAN_START):
                too_large = InputError(*error.args)  # the traceback holds copies of the text
    if too_large is not None:
        yield from _read_large(scanner, is_row, too_large)
    else:
        yield from scan_objects(scanner) if path is None else _read_path(scanner, path)


def _find_path(scanner: Scanner, is_row: IsRow) -> str | None:
    """Examine the first object without consuming it."""
    document, chars = scanner.look()
    if is_row(document):
        if document.get("type") == "FeatureCollection" and document.get("features"):
            warn(scanner.name, "the collection is one row; --rows features reads its features")
        return None
    search = RowSearch(document, is_row)
    if not (choices := search.list_choices()):
        if any(isinstance(each, dict) for each in document.values()):
            remedy = f"if they are keyed by id, name their object with --rows PATH or --rows {ROOT}"
            warn(scanner.name, f"found no rows inside the first object; {remedy}")
        return None
    del document  # `ends_after` copies its text
    names = choices[0].names
    if not scanner.ends_after(chars):
        remedy = f"--rows {format_path(names)} reads the rows inside them"
        warn(scanner.name, f"each object is one row; {remedy}")
        return None
    if len(choices) > 1:
        raise _refuse_choices(scanner, choices)
    if choices[0].is_array:
        _report_array(scanner, names, search.keyed)
    else:
        warn(scanner.name, f"reading the rows in {format_places(choices)}; --rows selects others")
    return ".".join(names) if names else ROOT


def _read_path(scanner: Scanner, wanted: str, name_chars: int = NAME_CHARS) -> Rows:
    def is_wanted(names: Names) -> bool:
        if not names:
            return wanted == ROOT or (not wanted and scanner.peek() == "[")
        return ".".join(names) == wanted

    levels = max(LEVELS, wanted.count(".") + 1)
    while char := scanner.peek():
        for _ in _step_through(scanner, "]") if char == "[" else [None]:  # an array of pages
            line, is_found, outline = scanner.line, False, _Outline(lambda _: False)
            for names in _walk(scanner, levels, name_chars, is_wanted):
                if scanner.peek() in ("[", "{") and is_wanted(names):
                    is_found = True
                    yield from _read_rows(scanner, names)
                    continue
                for _ in outline.visit(scanner, [names]):
                    scanner.take_object()
            if not is_found:
                places = outline.search().list_places()
                remedy = f"the choices are {format_places(places)}" if places else "omit --rows"
                problem = f"the document has no array `{wanted:.{NAME_CHARS}}`, nor such an object"
                raise InputError(scanner.name, line, f"{problem}; {remedy}")


def _read_rows(scanner: Scanner, names: Names) -> Rows:
    if _is_array(scanner):
        for _ in _step_through(scanner, "]"):
            yield scanner.line, scanner.take_row()
        return
    for _ in _step_through(scanner, "}"):
        line, id = scanner.line, _take_name(scanner)
        is_array, row = _is_array(scanner), scanner.take_row()
        if isinstance(row, BadRecord):
            problem = f"`{id:.{NAME_CHARS}}` is not a row: {row.error.problem}"
            if is_array:
                problem += f"; --rows {format_path((*names, id))} reads its rows"
            yield line, BadRecord(InputError(scanner.name, line, problem))
        else:
            yield line, KeyedRow(id, row)


def _read_large(scanner: Scanner, is_row: IsRow, too_large: InputError) -> Rows:
    """Read the first array of rows in a document that cannot be examined as a whole.

    An object that is keyed by id is only suggested, because the unread part may hold the rows.
    """
    outline, window, chosen = _Outline(is_row), scanner.copy_window(), None
    with suppress(InputError):  # The text in memory shows what follows an array. It ends anywhere.
        for _ in islice(outline.visit(window, _walk(window)), _SEARCHED_VALUES):
            window.take_object()
    for count, (names, starts_rows) in enumerate(outline.visit(scanner, _walk(scanner))):
        if chosen is None and (count > _SEARCHED_VALUES or is_row({".".join(names): None})):
            break
        if starts_rows and chosen is not None:
            raise _refuse_choices(scanner, [*outline.search().keyed, Place(chosen), Place(names)])
        if starts_rows:
            outline.check_only_choice(scanner)
            _report_array(scanner, chosen := names, outline.search().keyed)
        if names == chosen:
            yield scanner.line, scanner.take_row()
        else:
            scanner.take_object()
    if chosen is None:
        raise _refuse_large(too_large, outline.search().list_places())
    outline.check_only_choice(scanner)  # with the siblings that came after the window
    yield from _read_path(scanner, ".".join(chosen))


class _Outline:
    """The first names of a document that is streamed, without its values."""

    def __init__(self, is_row: IsRow) -> None:
        self._is_row = is_row
        self._document: Record = {}
        self._names_left = 2 * _SEARCHED_VALUES

    def visit(self, scanner: Scanner, places: Iterable[Names]) -> Iterator[tuple[Names, bool]]:
        """Stop before the value at each place, or before each element of an array there.

        The caller consumes it, and is told whether it is the first of an array of rows.
        """
        for names in places:
            is_array = _is_array(scanner)
            self._add(names, [{}] if is_array else True)
            for index, _ in enumerate(_step_through(scanner, "]") if is_array else [None]):
                is_first = is_array and index == 0 and scanner.peek() == "{"
                if starts_rows := is_first and self._is_row(scanner.look()[0]):
                    self._add(names, [{"is_row": True}])
                yield names, starts_rows

    def search(self) -> RowSearch:
        return RowSearch(self._document, is_row=bool)

    def check_only_choice(self, scanner: Scanner) -> None:
        if len(choices := self.search().list_choices()) > 1:
            raise _refuse_choices(scanner, choices)

    def _add(self, names: Names, value: object) -> None:
        parent = self._document
        for depth, whole_name in enumerate(names, 1):
            name = whole_name[: NAME_CHARS + 1]
            self._names_left -= name not in parent
            if self._names_left < 0:
                return
            if depth == len(names):
                parent[name] = value
            elif not isinstance(parent.get(name), dict):
                parent[name] = {}
            parent = parent[name]


def _walk(
    scanner: Scanner,
    levels: int = LEVELS,
    name_chars: int = NAME_CHARS,
    is_end: Callable[[Names], bool] = lambda _: False,
    names: Names = (),
) -> Iterator[Names]:
    """Descend into objects, and yield the names of each other value, which the caller consumes.

    A name is cut one character after `name_chars`, because those of all levels stay in memory.
    """
    if scanner.peek() != "{" or len(names) == levels or is_end(names):
        yield names
        return
    for _ in _step_through(scanner, "}"):
        name = _take_name(scanner)[: name_chars + 1]
        yield from _walk(scanner, levels, name_chars, is_end, (*names, name))


def _take_name(scanner: Scanner) -> str:
    name = scanner.take_object()
    if not isinstance(name, str) or scanner.peek() != ":":
        raise scanner.error(f"invalid JSON: expected a name and : at {scanner.excerpt()!r}")
    scanner.skip()
    return name


def _is_array(scanner: Scanner) -> bool:
    return scanner.peek() == "["


def _step_through(scanner: Scanner, closing: str) -> Iterator[None]:
    """Stop before each element of an array or object, which the caller consumes."""
    scanner.skip()
    while (char := scanner.peek()) != closing:
        if not char:
            raise scanner.error(f"there is no closing {closing}; the file may be truncated")
        if char == ",":
            scanner.skip()
        else:
            yield
    scanner.skip()


def _report_array(scanner: Scanner, names: Names, keyed: list[Place]) -> None:
    """Name the other readings too, because nothing in a file rules them out."""
    message = f"reading the rows in `{format_path(names)}`; --rows selects others"
    if keyed:
        message += f", such as {format_places(keyed)}"
    elif len(names) > 1 and not is_wrapper_name(names[-2]):
        message += (
            f", such as `{format_path(names[:-2])}` if `{format_path(names[-2:-1])}` is an id"
        )
    warn(scanner.name, message)


def _refuse_choices(scanner: Scanner, places: list[Place]) -> InputError:
    problem = f"it has several arrays or objects of rows: {format_places(places)}"
    return InputError(scanner.name, None, f"{problem}; choose one with --rows PATH")


def _refuse_large(too_large: InputError, places: list[Place]) -> InputError:
    hint = "if it wraps the rows, name them with --rows PATH and their key with --key FIELD"
    if not all(place.is_array for place in places):
        hint = f"to stream its rows, name them with --rows PATH: {format_places(places)}"
    return InputError(too_large.file, too_large.line, f"{too_large.problem}; {hint}")
