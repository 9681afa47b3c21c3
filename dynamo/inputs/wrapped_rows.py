"""Stream the rows that a JSON document wraps, such as the `features` of GeoJSON."""

from collections.abc import Callable, Iterator
from typing import Any

from dynamo.inputs.errors import InputError, warn
from dynamo.inputs.json_files import SCAN_START, Scanner, TooLarge, scan_objects
from dynamo.inputs.records import Record, list_fields
from dynamo.inputs.source import Source

_LEVELS = 8
"""How deep a wrapper is searched, unless the path is longer."""
_SEARCHED_VALUES = 20_000
"""The values before its rows at which a large document is no longer taken for a wrapper."""
_PATHS_SHOWN = 30

Rows = Iterator[tuple[int, Record]]


def read_wrapped(
    source: Source, path: str | None, is_row: Callable[[Record], bool], exact_numbers: bool = False
) -> Rows:
    """Yield (line, row) from the array at a dotted `path` of each document. Raises InputError.

    Without a path, a file is unwrapped only if it is one object that is no row itself.
    """
    scanner = Scanner(source, exact_numbers)
    if path is not None:
        yield from _read_path(scanner, path)
        return
    if scanner.peek() == "{":
        try:
            path = _find_path(scanner, is_row)
        except TooLarge as error:
            if not scanner.matches(SCAN_START):
                yield from _read_large(scanner, is_row, error)
                return
    yield from scan_objects(scanner) if path is None else _read_path(scanner, path)


def _find_path(scanner: Scanner, is_row: Callable[[Record], bool]) -> str | None:
    """Examine the first object without consuming it."""
    document, chars = scanner.look()
    arrays = dict(_list_arrays(document))
    if is_row(document):
        if "features" in arrays and document.get("type") == "FeatureCollection":
            warn(scanner.name, "the collection is one row; --rows features reads its features")
        return None
    paths = [path for path, first in arrays.items() if is_row(first)] or list(arrays)
    if not paths:
        return None
    if not scanner.ends_after(chars):
        warn(scanner.name, f"each object is one row; --rows {paths[0]} reads the rows inside them")
        return None
    if len(paths) > 1:
        raise _several_arrays(scanner, paths)
    _report_choice(scanner, paths[0])
    return paths[0]


def _list_arrays(value: Any, names: tuple[str, ...] = ()) -> Iterator[tuple[str, Record]]:
    """Yield the path and first object of each array that has one."""
    if isinstance(value, dict) and len(names) < _LEVELS:
        for name, child in value.items():
            yield from _list_arrays(child, (*names, name))
    elif isinstance(value, list):
        first = next((each for each in value if isinstance(each, dict)), None)
        if first is not None:
            yield ".".join(names), first


def _read_path(scanner: Scanner, wanted: str) -> Rows:
    while char := scanner.peek():
        for _ in _step_through(scanner, "]") if char == "[" else [None]:  # an array of pages
            line, is_found, others = scanner.line, False, list[str]()
            for path in _walk(scanner, max(_LEVELS, wanted.count(".") + 1)):
                if scanner.peek() == "[" and path == wanted:
                    is_found = True
                    for _ in _step_through(scanner, "]"):
                        yield scanner.line, scanner.take_row()
                    continue
                if scanner.peek() == "[" and len(others) < _PATHS_SHOWN:
                    others.append(path)
                for _ in _step_through(scanner, "]") if scanner.peek() == "[" else [None]:
                    scanner.take_object()
            if not is_found:
                remedy = f"its arrays are {list_fields(others)}" if others else "omit --rows"
                problem = f"the document has no array `{wanted}`; {remedy}"
                raise InputError(scanner.name, line, problem)


def _read_large(scanner: Scanner, is_row: Callable[[Record], bool], too_large: TooLarge) -> Rows:
    """Read the first array of rows in a document that cannot be examined as a whole."""
    chosen, left = None, _SEARCHED_VALUES
    hint = "if it wraps the rows, name them with --rows PATH and their key with --key FIELD"
    refusal = InputError(too_large.file, too_large.line, f"{too_large.problem}; {hint}")
    for path in _walk(scanner, _LEVELS):
        is_array, left = scanner.peek() == "[", left - 1
        if chosen is None and (left < 0 or is_row({path: None})):
            raise refusal
        for index, _ in enumerate(_step_through(scanner, "]") if is_array else [None]):
            if is_array and index == 0 and scanner.peek() == "{" and is_row(scanner.look()[0]):
                if chosen is not None:
                    raise _several_arrays(scanner, [chosen, path])
                _report_choice(scanner, chosen := path)
            if path == chosen:
                yield scanner.line, scanner.take_row()
            elif chosen is None and (left := left - 1) < 0:
                raise refusal
            else:
                scanner.take_object()
    if chosen is None:
        raise refusal
    yield from _read_path(scanner, chosen)


def _walk(scanner: Scanner, levels: int, names: tuple[str, ...] = ()) -> Iterator[str]:
    """Descend into objects, and yield the path of each other value, which the caller consumes."""
    if scanner.peek() != "{" or len(names) == levels:
        yield ".".join(names)
        return
    for _ in _step_through(scanner, "}"):
        name = scanner.take_object()
        if not isinstance(name, str) or scanner.peek() != ":":
            raise scanner.error(f"invalid JSON: expected a name and : at {scanner.excerpt()!r}")
        scanner.skip()
        yield from _walk(scanner, levels, (*names, name))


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


def _report_choice(scanner: Scanner, path: str) -> None:
    warn(scanner.name, f"reading the rows in `{path}`; --rows selects others")


def _several_arrays(scanner: Scanner, paths: list[str]) -> InputError:
    problem = f"it has several arrays of rows: {list_fields(paths)}; choose one with --rows PATH"
    return InputError(scanner.name, None, problem)
