"""What a change does to the entries that its coordinator holds: which go, and what comes.

    change            goes                                    comes
    ----------------  --------------------------------------  -----------------------------
    add to a counter  nothing                                 the increment
    add to a set      the same element, if it is there        the element
    put a register    all values                              the value
    raise a flag      all entries                             an entry
    put an extreme    all numbers that the new one outdoes    the number, unless one is held
                                                              that outdoes it

    removal           what is there and its author saw        nothing

What goes was seen, by the coordinator or by who removes it, so nothing is replaced that was not
observed; what others write meanwhile stands beside it, and reading adds it up
(`dynamo.crdt.documents`).

An entry holds only what its operation said, so two dots of one operation are the same event.
`dynamo.coordination.writes.counters` later folds increments into sums.
"""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.crdt.entries import (
    Change,
    Entry,
    Kind,
    Removal,
    address,
    changes_of,
    entry_of,
    lies_at,
    packed,
)
from dynamo.errors import InvalidRequest


class Step(NamedTuple):
    """What a change does here."""

    replaced: tuple[int, ...]
    """Which of the entries held go, by their places."""
    payload: bytes | None
    """What comes; None: the change is outdone already."""


def counts(change: Change) -> bool:
    """Return whether the change increments a counter."""
    return isinstance(change, Entry) and change.kind is Kind.COUNTER


def increments_counter(payload: bytes) -> bool:
    """Return whether a request's payload is valid and increments any counter."""
    try:
        return any(map(counts, changes_of(payload)))
    except InvalidRequest:
        return False


def applied(change: Change, held: Sequence[bytes], seen: Sequence[bool]) -> Step:
    """What a change does where these entries are held.

    `seen`: for each, whether the author of a removal saw it. Raises InvalidRequest if something
    else is at that address.
    """
    if isinstance(change, Removal):
        where = change.where()
        there = [i for i, payload in enumerate(held) if lies_at(payload, where)]
        return Step(tuple(i for i in there if seen[i]), None)
    return _come(change, held)


def _come(entry: Entry, held: Sequence[bytes]) -> Step:
    """An entry comes."""
    path, kind, _ = entry
    where = address(path, kind)
    change = packed(entry)
    _refuse_another_kind(entry, where, held)
    there = [i for i, payload in enumerate(held) if payload.startswith(where, 1)]
    match kind:
        case Kind.COUNTER:
            return Step((), change)
        case Kind.SET:
            return Step(tuple(i for i in there if held[i] == change), change)
        case Kind.REGISTER | Kind.FLAG:
            return Step(tuple(there), change)
        case Kind.MAX | Kind.MIN:
            sign = 1 if kind is Kind.MAX else -1
            numbers = {i: sign * _number(entry_of(held[i])) for i in there}
            mark = sign * _number(entry)
            outdone = any(number > mark for number in numbers.values())
            below = tuple(i for i, number in numbers.items() if number <= mark)
            return Step(() if outdone else below, None if outdone else change)


def _number(entry: Entry) -> float:
    assert isinstance(entry.content, int | float), "an extreme is a number"
    return entry.content


def _refuse_another_kind(entry: Entry, where: bytes, held: Sequence[bytes]) -> None:
    """A name means one thing: what is a counter here is no set, and no map. Two sides that do not
    see each other may still make both; then each is read by its kind."""
    above = [address(entry.path[:depth]) for depth in range(len(entry.path))]
    here, field = address(entry.path), address(entry.path[:1])
    for payload in [each for each in held if each.startswith(field, 1) or each[1:2] < _NAMES]:
        if lies_at(payload, where):
            continue
        if lies_at(payload, here) or any(_is_just_at(payload, path) for path in above):
            other = entry_of(payload)
            there = f"in the field {'.'.join(other.path)}" if other.path else "in this item"
            raise InvalidRequest(f"there is a {other.kind.name.lower()} {there}")


def _is_just_at(payload: bytes, path: bytes) -> bool:
    """Whether an entry is of the path itself, not of a field below it."""
    behind = 1 + len(path)
    return lies_at(payload, path) and payload[behind : behind + 1] < _NAMES


_NAMES = b"\x80"
"""Where msgpack's text begins; a kind is a small number."""
