"""Which entries a CRDT change removes and adds at its coordinator.

    change            removes                               adds
    ----------------  ------------------------------------  ---------------------------------
    increment         nothing                               the increment
    add to a set      the same element                      the element
    put a register    all values                            the value
    enable a flag     all entries                           one entry
    put a min or max  the numbers that it equals or beats   the number, unless one beats it
    removal           the entries that its context covers   nothing

Invariant: only observed entries are removed. Concurrent ones remain and are combined on read
(`dynamo.crdt.documents`). An entry depends only on its request, so duplicates are identical.
`dynamo.coordination.writes.counters` later folds increments into sums.
"""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.crdt.entries import (
    COUNTER,
    Change,
    Entry,
    Kind,
    Removal,
    address,
    decode_changes,
    decode_entry,
    encode_change,
    has_address,
)
from dynamo.errors import InvalidRequest


class ChangeEffect(NamedTuple):
    """The effect of one change on a list of entries."""

    replaced: tuple[int, ...]
    """The indexes of the entries to remove."""
    payload: bytes | None
    """The entry to add, if any."""


def is_counter_change(change: Change) -> bool:
    """Return whether the change increments a counter."""
    return isinstance(change, Entry) and change.kind is COUNTER


def adds_entry(payload: bytes) -> bool:
    """Return whether a request's payload is valid and has more than removals."""
    try:
        return any(isinstance(change, Entry) for change in decode_changes(payload))
    except InvalidRequest:
        return False


def increments_counter(payload: bytes) -> bool:
    """Return whether a request's payload is valid and increments any counter."""
    try:
        return any(map(is_counter_change, decode_changes(payload)))
    except InvalidRequest:
        return False


def plan_effect(change: Change, stored: Sequence[bytes], seen: Sequence[bool]) -> ChangeEffect:
    """Return the effect of a change on the `stored` entries.

    `seen` flags the entries that a removal's context covers. Raises InvalidRequest if the path
    holds another type.
    """
    if isinstance(change, Removal):
        where = change.where()
        matching = [i for i, payload in enumerate(stored) if has_address(payload, where)]
        return ChangeEffect(tuple(i for i in matching if seen[i]), None)
    return _plan_addition(change, stored)


def _plan_addition(entry: Entry, stored: Sequence[bytes]) -> ChangeEffect:
    path, kind, _ = entry
    where = address(path, kind)
    change = encode_change(entry)
    _check_kind(entry, where, stored)
    if kind is COUNTER:
        return ChangeEffect((), change)
    matching = [i for i, payload in enumerate(stored) if payload.startswith(where, 1)]
    match kind:
        case Kind.SET:
            return ChangeEffect(tuple(i for i in matching if stored[i] == change), change)
        case Kind.REGISTER | Kind.FLAG:
            return ChangeEffect(tuple(matching), change)
        case Kind.MAX | Kind.MIN:
            sign = 1 if kind is Kind.MAX else -1
            numbers = {i: sign * _number(decode_entry(stored[i])) for i in matching}
            candidate = sign * _number(entry)
            is_beaten = any(number > candidate for number in numbers.values())
            below = tuple(i for i, number in numbers.items() if number <= candidate)
            return ChangeEffect(() if is_beaten else below, None if is_beaten else change)


def _number(entry: Entry) -> float:
    assert isinstance(entry.content, int | float), "an extreme is a number"
    return entry.content


def _check_kind(entry: Entry, where: bytes, stored: Sequence[bytes]) -> None:
    """Raise InvalidRequest if the path, a parent or a child holds another type.

    Concurrent writers can still create both types; each is then readable by its kind.
    """
    field = address(entry.path[:1])
    near = [
        each
        for each in stored
        if not each.startswith(where, 1)
        and each
        and (each.startswith(field, 1) or each[1:2] < _NAMES)
    ]
    if not near:
        return
    here = address(entry.path)
    parents = [address(entry.path[:depth]) for depth in range(len(entry.path))]
    for payload in near:
        if has_address(payload, here) or any(_is_exactly_at(payload, path) for path in parents):
            other = decode_entry(payload)
            place = f"in the field {'.'.join(other.path)}" if other.path else "in this item"
            kind = other.kind.name.lower()
            raise InvalidRequest(f"there is a {kind} {place}; remove it to change the type")


def _is_exactly_at(payload: bytes, path: bytes) -> bool:
    """Return whether the entry is at the path itself rather than below it."""
    end = 1 + len(path)
    return has_address(payload, path) and payload[end : end + 1] < _NAMES


_NAMES = b"\x80"
"""Packed names start at or above this byte; packed kinds are below it."""
