"""Find the places in a JSON document that may hold its rows: arrays, and objects keyed by id.

Invariant: an array inside a row of an object that is keyed by id is never chosen. The search keeps
a bounded number of places, and none of the document's values.

An object is keyed by id if most of its members are objects, and one of these signs is present:

- The members' names look like ids, such as `c1` or an email address, but not `data` or `meta`.
- Two of the members have a field in common.
- The object is the value of a field with a plural name, such as `customers`.
"""

import re
from collections.abc import Callable
from itertools import islice
from typing import Any, NamedTuple

from dynamo.toolkit.inputs.records import Record

LEVELS = 8
"""How deep a document is searched."""
ROOT = "."
"""The path of the document itself."""
NAME_CHARS = 200
"""The part of a name that is examined, and of a path that is shown. One more character is kept."""

_PLACES_KEPT = 30
_SAMPLED = 100
"""The members of an object or array by which it is judged."""

_METADATA = re.compile(
    r"[@$_]?(?:meta|metadata|info|headers?|links|pag(?:e|ing|ination)|request|params|extensions"
    r"|errors|warnings|attributes)",
    re.IGNORECASE,
)
_WRAPPER = re.compile(
    r"[\w:-]*(?:data|info|header|body|responses?|results?|list)|_?embedded|payload|hits",
    re.IGNORECASE,
)
_ID = re.compile(r"(?!(?:v|sheet)[\d.]+\Z)(?:-|.*\d|.+@)", re.IGNORECASE)
_PLURAL = re.compile(r".+[^su]s", re.IGNORECASE)

Names = tuple[str, ...]


class Place(NamedTuple):
    """An array, or an object that is keyed by id, and the names that lead to it."""

    names: Names
    is_array: bool = True
    is_inside_row: bool = False
    has_rows: bool = True


class RowSearch:
    """The first places of each kind in one document."""

    def __init__(self, document: Record, is_row: Callable[[Record], bool]) -> None:
        self._is_row = is_row
        self.keyed: list[Place] = []
        """Objects that are keyed by id."""
        self._row_arrays: list[Place] = []
        self._keyless_arrays: list[Place] = []
        """Their first object has no key field."""
        self._empty_arrays: list[Place] = []
        self._visit((), document, is_row_value=False, is_inside_row=False)

    def list_choices(self) -> list[Place]:
        """Return the places that may be meant. A single one is safe to read."""
        arrays = self._row_arrays or self._keyless_arrays
        if not self.keyed:
            return arrays
        if len(arrays) == 1 and not arrays[0].is_inside_row and arrays[0].has_rows:
            return arrays  # the keyed objects are its lookup tables
        places = self.list_places()
        return [] if len(places) == 1 and _is_metadata(places[0]) else places

    def list_places(self) -> list[Place]:
        """Return all places that a user may name, the likelier ones first."""
        places = [*self.keyed, *self._row_arrays, *self._keyless_arrays, *self._empty_arrays]
        return sorted(places, key=lambda place: place.is_inside_row)

    def _visit(self, names: Names, value: Any, is_row_value: bool, is_inside_row: bool) -> None:
        if isinstance(value, list):
            self._add_array(Place(names, is_inside_row=is_inside_row), value)
        elif isinstance(value, dict) and len(names) < LEVELS:
            is_keyed = not is_inside_row and is_keyed_by_id(names, value)
            if is_keyed:
                _keep(self.keyed, Place(names, is_array=False, is_inside_row=is_row_value))
            for name, child in value.items():
                inner = (*names, name[: NAME_CHARS + 1])
                self._visit(inner, child, is_keyed, is_inside_row or is_row_value)

    def _add_array(self, place: Place, array: list[Any]) -> None:
        objects = list(islice(filter(lambda each: isinstance(each, dict), array), _SAMPLED))
        if objects and self._is_row(objects[0]):
            _keep(self._row_arrays, place)
        elif any(map(self._is_row, objects[1:])):
            _keep(self._keyless_arrays, place)
        elif place.is_inside_row:
            return
        elif objects:
            _keep(self._keyless_arrays, place._replace(has_rows=False))
        elif not array and not _is_metadata(place):
            _keep(self._empty_arrays, place)


def _is_metadata(place: Place) -> bool:
    return bool(place.names and _METADATA.fullmatch(place.names[-1]))


def _keep(places: list[Place], place: Place) -> None:
    if len(places) <= _PLACES_KEPT:
        places.append(place)


def is_keyed_by_id(names: Names, value: Record) -> bool:
    """Tell `{"c1": {...}, "c2": {...}}` from a wrapper such as `{"data": {...}, "meta": {...}}`.

    Most members must be objects. Then names that look like ids, a field that two members share, or
    a plural name of the whole is enough.
    """
    members = [each for each in islice(value.items(), _SAMPLED) if each[1] is not None]
    objects = [(name, row) for name, row in members if isinstance(row, dict)]
    rows = [(name, row) for name, row in objects if not is_wrapper_name(name)]
    if len(rows) <= len(members) - len(objects):
        return False
    if 2 * sum(_is_id(name) for name, _ in rows) > len(rows):
        return True
    own_name = names[-1] if names else ""
    fields = [
        field
        for _, row in rows
        for field in islice(row, _SAMPLED)
        if not (isinstance(row[field], dict) and _is_id(field))  # `users` and `carts` share ids
    ]
    is_plural = bool(_PLURAL.fullmatch(own_name)) and not is_wrapper_name(own_name)
    return is_plural or len(set(fields)) < len(fields)


def _is_id(name: str) -> bool:
    return _ID.match(name[:NAME_CHARS]) is not None


def is_wrapper_name(name: str) -> bool:
    """Return whether APIs use this name for a part of a response, so that it is hardly an id."""
    return any(pattern.fullmatch(name[:NAME_CHARS]) for pattern in (_WRAPPER, _METADATA))


def format_path(names: Names) -> str:
    """Return the value of `--rows` for a place, shortened for a message."""
    path = ".".join(name[: NAME_CHARS + 1] for name in names) if names else ROOT
    return path if len(path) <= NAME_CHARS else f"{path[:NAME_CHARS]}…"


def format_places(places: list[Place]) -> str:
    """Return the first places, for a message."""
    shown = ", ".join(map(_format_place, places[:_PLACES_KEPT]))
    return shown if len(places) <= _PLACES_KEPT else f"{shown} and more"


def _format_place(place: Place) -> str:
    if place.is_array:
        return format_path(place.names)
    whole = "" if place.names else "the whole document, "
    return f"{format_path(place.names)} ({whole}keyed by id)"
