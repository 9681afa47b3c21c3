"""Compute a document's value from its entries.

Invariant: the result depends only on the set of entries, so replicas with equal records agree.
"""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from dynamo.crdt.entries import Entry, Kind, Path, address, decode_entry, has_address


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
_DecodedEntry = tuple[LiveEntry, Entry]


def select_entries(
    live: Iterable[LiveEntry], path: Path, kind: Kind | None = None
) -> list[LiveEntry]:
    """Return the entries of a kind at a path or, without a kind, all at and below it."""
    where = address(path, kind)
    return [each for each in live if each.payload is not None and has_address(each.payload, where)]


def read(live: Iterable[LiveEntry], path: Path, kind: Kind, decode: Decode) -> Any:
    """Return the value of one CRDT. An empty register, minimum or maximum is None."""
    entries = [(each, decode_entry(each.payload)) for each in select_entries(live, path, kind)]
    return _combine(entries, kind, decode)


def list_crdts(live: Iterable[LiveEntry], decode: Decode) -> list[tuple[Path, Kind, Any]]:
    """Return (path, kind, value) for every CRDT in the document, sorted."""
    by_address: dict[tuple[Path, Kind], list[_DecodedEntry]] = {}
    for each in live:
        entry = decode_entry(each.payload)
        by_address.setdefault((entry.path, entry.kind), []).append((each, entry))
    return [(*where, _combine(by_address[where], where[1], decode)) for where in sorted(by_address)]


def read_as_python(
    live: Iterable[LiveEntry], path: Path, decode: Decode, element: Decode | None = None
) -> Any:
    """Return the content of a path as Python values, with maps as dicts, or None if it is empty.

    `element` decodes set elements. If concurrent writers gave one name several types, the lowest
    kind is returned, and a map last.
    """
    entries = [(each, decode_entry(each.payload)) for each in select_entries(live, path)]
    return _to_python(entries, len(path), decode, element or decode)


def _to_python(entries: list[_DecodedEntry], depth: int, decode: Decode, element: Decode) -> Any:
    """Convert entries whose paths share the first `depth` names."""
    kinds = [entry.kind for _, entry in entries if len(entry.path) == depth]
    if kinds:
        kind = min(kinds)
        here = [pair for pair in entries if len(pair[1].path) == depth and pair[1].kind is kind]
        return _combine(here, kind, element if kind is Kind.SET else decode)
    fields: dict[str, list[_DecodedEntry]] = {}
    for pair in entries:
        fields.setdefault(pair[1].path[depth], []).append(pair)
    values = {name: _to_python(fields[name], depth + 1, decode, element) for name in sorted(fields)}
    return values or None


def _combine(entries: list[_DecodedEntry], kind: Kind, decode: Decode) -> Any:
    """Combine the entries of one CRDT into its value."""
    contents: list[Any] = [entry.content for _, entry in entries]
    match kind:
        case Kind.COUNTER:
            return sum(contents)
        case Kind.SET:
            return {decode(content) for content in contents}
        case Kind.FLAG:
            return bool(contents)
        case Kind.MAX:
            return max(contents, default=None)
        case Kind.MIN:
            return min(contents, default=None)
        case Kind.REGISTER:
            latest = max(entries, key=lambda pair: (pair[0].stamp, pair[0].operation), default=None)
            return None if latest is None else decode(latest[1].content)  # type: ignore[arg-type]
