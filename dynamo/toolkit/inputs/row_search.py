"""Find the places in a JSON document that may hold its rows: arrays, and objects keyed by id.

Invariant: an array inside a row of an object that is keyed by id is never chosen. The search keeps
a bounded number of places, and none of the document's values.

An object is keyed by id if most of its members are objects, and one of these signs is present:

- The members' names look like ids, such as `c1` or an email address, but not `data` or `meta`.
- Two of the members have a field in common.
- The object is the value of a field with a plural name, such as `customers`.
"""

import re
from collections.abc import Callable, Iterator
from enum import Enum, auto
from itertools import chain, islice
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


class Kind(Enum):
    """What a place holds."""

    KEYED = auto()
    ROWS = auto()
    KEYLESS = auto()
    """An array of objects without the key field."""
    EMPTY = auto()


class Place(NamedTuple):
    """An array, or an object that is keyed by id, and the names that lead to it."""

    names: Names
    kind: Kind
    is_inside_row: bool


def find_places(document: Record, is_row: Callable[[Record], bool]) -> list[Place]:
    """Return the first places of each kind, the likelier ones first."""

    def visit(names: Names, value: Any, is_row_value: bool, is_inside_row: bool) -> Iterator[Place]:
        if isinstance(value, list):
            objects = [*islice(filter(lambda each: isinstance(each, dict), value), _SAMPLED)]
            if any(map(is_row, objects)):
                yield Place(names, Kind.ROWS, is_inside_row)
            elif not is_inside_row and (objects or not (value or _is_metadata(names))):
                yield Place(names, Kind.KEYLESS if objects else Kind.EMPTY, is_inside_row)
        elif isinstance(value, dict) and len(names) < LEVELS:
            if is_keyed := not is_inside_row and _is_keyed_by_id(names, value):
                yield Place(names, Kind.KEYED, is_row_value)
            for name, child in value.items():
                inner = (*names, name[: NAME_CHARS + 1])
                yield from visit(inner, child, is_keyed, is_inside_row or is_row_value)

    kept: dict[Kind, list[Place]] = {kind: [] for kind in Kind}
    for place in visit((), document, is_row_value=False, is_inside_row=False):
        if len(kept[place.kind]) <= _PLACES_KEPT:
            kept[place.kind].append(place)
    return sorted(chain(*kept.values()), key=lambda place: place.is_inside_row)


def list_choices(places: list[Place]) -> list[Place]:
    """Return the places that may be meant. A single one is safe to read."""
    arrays = [place for place in places if place.kind is Kind.ROWS]
    if not any(place.kind is Kind.KEYED for place in places):
        return arrays or [place for place in places if place.kind is Kind.KEYLESS]
    if len(arrays) == 1 and not arrays[0].is_inside_row:
        return arrays  # the keyed objects are its lookup tables
    return [] if len(places) == 1 and _is_metadata(places[0].names) else places


def _is_metadata(names: Names) -> bool:
    return bool(names and _METADATA.fullmatch(names[-1]))


def _is_keyed_by_id(names: Names, value: Record) -> bool:
    """Tell `{"c1": {...}, "c2": {...}}` from a wrapper such as `{"data": {...}, "meta": {...}}`."""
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
    if place.kind is not Kind.KEYED:
        return format_path(place.names)
    whole = "" if place.names else "the whole document, "
    return f"{format_path(place.names)} ({whole}keyed by id)"
