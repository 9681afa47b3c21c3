"""A document as a reader sees it: its entries added up.

Law: what is read depends on the set of entries alone, not on their order, so replicas that hold the
same record read the same; and records are joined like all others (dynamo.records.record).
"""

from collections.abc import Callable, Iterable
from typing import Any, Protocol

from dynamo.crdt.entries import Entry, Kind, Path, address, entry_of, lies_at


class Live(Protocol):
    """An entry that nobody has replaced, as the store keeps it."""

    @property
    def payload(self) -> bytes | None:
        """The entry's bytes."""

    @property
    def stamp(self) -> int:
        """When it was written; with the operation, the order of registers."""

    @property
    def operation(self) -> bytes:
        """Which operation wrote it."""


Decode = Callable[[bytes], Any]
"""From the bytes of an element, or of a register's value, to what the application put there."""
_Found = tuple[Live, Entry]


def below(live: Iterable[Live], path: Path, kind: Kind | None = None) -> list[Live]:
    """The entries at an address; without a kind, those below it too."""
    where = address(path, kind)
    return [each for each in live if each.payload is not None and lies_at(each.payload, where)]


def read(live: Iterable[Live], path: Path, kind: Kind, decode: Decode) -> Any:
    """What is at an address: a number, a set, a value or None, True or False; a number or None."""
    found = [(each, entry_of(each.payload)) for each in below(live, path, kind)]
    return _shown(found, kind, decode)


def parts(live: Iterable[Live], decode: Decode) -> list[tuple[Path, Kind, Any]]:
    """All addresses at which there is anything, in order, and what is there."""
    there: dict[tuple[Path, Kind], list[_Found]] = {}
    for each in live:
        entry = entry_of(each.payload)
        there.setdefault((entry.path, entry.kind), []).append((each, entry))
    return [(*where, _shown(there[where], where[1], decode)) for where in sorted(there)]


def plain(live: Iterable[Live], path: Path, decode: Decode, element: Decode | None = None) -> Any:
    """What is at a path, whatever it is, as plain values: a map is a dict of all that is in it.
    None if there is nothing. `element` decodes what is in sets.

    If two sides made different things of one name, the first kind is shown, a map last; each can be
    read by its kind.
    """
    found = [(each, entry_of(each.payload)) for each in below(live, path)]
    return _plain(found, len(path), decode, element or decode)


def _plain(found: list[_Found], depth: int, decode: Decode, element: Decode) -> Any:
    """The same of entries whose paths begin alike, for so many names."""
    kinds = [entry.kind for _, entry in found if len(entry.path) == depth]
    if kinds:
        kind = min(kinds)
        here = [one for one in found if len(one[1].path) == depth and one[1].kind is kind]
        return _shown(here, kind, element if kind is Kind.SET else decode)
    fields: dict[str, list[_Found]] = {}
    for one in found:
        fields.setdefault(one[1].path[depth], []).append(one)
    shown = {name: _plain(fields[name], depth + 1, decode, element) for name in sorted(fields)}
    return shown or None


def _shown(found: list[_Found], kind: Kind, decode: Decode) -> Any:
    """What entries of one address add up to."""
    contents: list[Any] = [entry.content for _, entry in found]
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
            latest = max(found, key=lambda one: (one[0].stamp, one[0].operation), default=None)
            return None if latest is None else decode(latest[1].content)  # type: ignore[arg-type]
