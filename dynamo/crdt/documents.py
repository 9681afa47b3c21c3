"""Compute a document's value from its entries.

Invariant: the result depends only on the set of entries, so replicas with equal records agree.
"""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from dynamo.crdt.entries import Kind, Path, Row, address, decode_counter_fields, decode_rows
from dynamo.errors import InvalidRequest


class LiveEntry(Protocol):
    """A stored entry that has not been replaced."""

    @property
    def payload(self) -> bytes | None:
        """The entry's bytes."""

    @property
    def stamp(self) -> int:
        """The write's stamp. Registers are ordered by (stamp, operation)."""

    @property
    def operation(self) -> bytes:
        """The write's operation id."""


Decode = Callable[[bytes], Any]
"""Decodes a set element or register value."""
_DecodedEntry = tuple[LiveEntry, Row]
_COUNTER, _SET, _REGISTER, _FLAG, _MAXIMUM, _MINIMUM = map(int, Kind)


def select_entries(
    live: Iterable[LiveEntry], path: Path, kind: Kind | None = None
) -> list[LiveEntry]:
    """Return the entries of a kind at a path or, without a kind, all at and below it."""
    where = address(path, kind)
    return [each for each in live if (payload := each.payload) and payload.startswith(where, 1)]


def read(live: Iterable[LiveEntry], path: Path, kind: Kind, decode: Decode) -> Any:
    """Return the value of one CRDT. An empty register, minimum or maximum is None."""
    entries = list(_decode_all(select_entries(live, path, kind)))
    return _combine(entries, kind, decode)


def list_crdts(live: Iterable[LiveEntry], decode: Decode) -> list[tuple[Path, Kind, Any]]:
    """Return (path, kind, value) for every CRDT in the document, sorted."""
    by_address: dict[tuple[Path, Kind], list[_DecodedEntry]] = {}
    for each, row in _decode_all(list(live)):
        by_address.setdefault((row[:-2], Kind(row[-2])), []).append((each, row))
    return [(*where, _combine(by_address[where], where[1], decode)) for where in sorted(by_address)]


def read_as_python(
    live: Iterable[LiveEntry], path: Path, decode: Decode, element: Decode | None = None
) -> Any:
    """Return the content of a path as Python values, with maps as dicts, or None if it is empty.

    `element` decodes set elements. If concurrent writers gave one name several types, the lowest
    kind is returned, and a map last.
    """
    live = list(live)
    if not path and (counters := decode_counter_fields([each.payload or b"" for each in live])):
        return _sum_by_name(counters)
    entries = _decode_all(select_entries(live, path))
    return _to_python(entries, len(path), decode, element or decode)


def _sum_by_name(counters: list[tuple[str, int, int]]) -> dict[str, int]:
    """Convert a map of counters, such as a cart, in half the time of `_to_python`."""
    sums: dict[str, int] = {}
    for name, _, amount in counters:
        sums[name] = sums[name] + amount if name in sums else amount
    return {name: sums[name] for name in sorted(sums)}


def _decode_all(entries: list[LiveEntry]) -> Iterable[_DecodedEntry]:
    return zip(entries, decode_rows([each.payload or b"" for each in entries]), strict=True)


def _to_python(
    entries: Iterable[_DecodedEntry], depth: int, decode: Decode, element: Decode
) -> Any:
    """Convert entries whose paths share the first `depth` names."""
    here: dict[int, list[_DecodedEntry]] = {}
    fields: dict[str, list[_DecodedEntry]] = {}
    values: dict[str, Any] = {}
    field_length = depth + 3
    for each, row in entries:
        name = row[depth]
        if len(row) < field_length:
            here.setdefault(name, []).append((each, row))
        elif row[depth + 1] == _COUNTER:  # the lowest kind, so the field's other entries are hidden
            values[name] = values.get(name, 0) + row[depth + 2]
        else:
            fields.setdefault(name, []).append((each, row))
    if here:
        kind = min(here)
        return _combine(here[kind], kind, element if kind == _SET else decode)
    for name, below in fields.items():
        if name not in values:
            values[name] = _to_python(below, depth + 1, decode, element)
    return {name: values[name] for name in sorted(values)} or None


def _combine(entries: list[_DecodedEntry], kind: int, decode: Decode) -> Any:
    """Combine the entries of one CRDT into its value."""
    if kind == _REGISTER:
        if len(entries) > 1:
            entries = [max(entries, key=lambda pair: (pair[0].stamp, pair[0].operation))]
        return decode(entries[0][1][-1]) if entries else None
    contents = [row[-1] for _, row in entries]
    if kind == _COUNTER:
        return sum(contents)
    if kind == _SET:
        return set(map(decode, contents))
    if kind == _FLAG:
        return bool(contents)
    if kind == _MAXIMUM:
        return max(contents, default=None)
    if kind == _MINIMUM:
        return min(contents, default=None)
    raise InvalidRequest(f"a document entry has the unknown kind {kind!r}; upgrade this program")
