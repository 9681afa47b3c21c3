"""Reads values that an earlier version of a type wrote: under other names, or as other types."""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from dynamo.codecs.extension_types import FORMATS
from dynamo.errors import reraise_interrupt

MAPPING_KEYS = 32
"""A map with more keys is taken for a mapping, whose values share one type. Raising it makes the
conversion of such a map slower."""

_TEXT_TYPES = tuple(form.python_type for form in FORMATS.values())
_Place = tuple[object, ...]


class Aliases(NamedTuple):
    """The other names under which the models of a Pydantic schema accept their fields."""

    names: frozenset[str]
    are_ambiguous: bool
    """Whether one is the name of another field, under which that field is stored."""


def find_aliases(schema: Any) -> Aliases:
    """Examine a core schema, including its nested models."""
    names, are_ambiguous = set[str](), False
    for fields in _list_records(schema):
        for name, field in fields.items():
            aliases = set(_list_first_keys(field.get("validation_alias", name))) - {name}
            are_ambiguous |= not aliases.isdisjoint(fields)
            names |= aliases
    return Aliases(frozenset(names), are_ambiguous)


def load_with_text(stored: Any, load: Callable[[Any], Any]) -> Any:
    """Load a value whose type now has `str` where a UUID, Decimal, time or number key is stored.

    In their own formats, msgspec and Pydantic write these as text, so such a change works there.
    Only the places that need it are converted: a field of type Any keeps what it has.
    """
    places: set[_Place] = set()
    value, kept = load(_convert(stored, (), set(), places)), set[_Place]()
    for place in sorted(places, key=repr):
        try:
            value = load(_convert(stored, (), kept | {place}, set()))
            kept.add(place)
        except (ValueError, msgspec.ValidationError) as failure:
            reraise_interrupt(failure)
    return value


def _convert(stored: Any, place: _Place, kept: set[_Place], converted: set[_Place]) -> Any:
    """Return a copy with text in all places but `kept`, and add those places to `converted`."""
    if isinstance(stored, list):
        return [_convert(each, (*place, list), kept, converted) for each in stored]
    if isinstance(stored, dict):
        is_mapping, copy = len(stored) > MAPPING_KEYS, {}
        for key, each in stored.items():
            member = _convert(each, (*place, None if is_mapping else key), kept, converted)
            copy[_convert(key, (*place, dict), kept, converted)] = member
        return copy
    is_number_key = type(stored) is int and place[-1:] == (dict,)
    place = (*place, type(stored))
    if place in kept or not (is_number_key or isinstance(stored, _TEXT_TYPES)):
        return stored
    converted.add(place)
    return str(msgspec.to_builtins(stored))


def _list_records(schema: Any) -> Iterator[dict[str, Any]]:
    """Yield the fields, by name, of each model, dataclass and TypedDict."""
    if isinstance(schema, dict):
        if schema.get("type") in ("model-fields", "typed-dict"):
            yield schema["fields"]
        elif schema.get("type") == "dataclass-args":
            yield {field["name"]: field for field in schema["fields"]}
        schema = list(schema.values())
    if isinstance(schema, list | tuple):
        for each in schema:
            yield from _list_records(each)


def _list_first_keys(alias: Any) -> list[str]:
    """An alias is a name, a path or a list of paths."""
    if isinstance(alias, str):
        return [alias]
    return [alias[0]] if isinstance(alias[0], str) else [path[0] for path in alias]
