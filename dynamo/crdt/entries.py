"""What a document is made of: entries, each at an address. The store keeps each under its own dot.

    payload = [name, …, kind, content]       one msgpack array

    ["visits", COUNTER, 3]                   of the counter `visits` in a map: one writer's share
    ["address", "city", REGISTER, b"Oslo"]   of a register in a map in a map
    [SET, b"apples"]                         the item itself is a set, and this is in it
    ["tags", 0, SET, b"red"]                 a removal: of this element, of all that `kind` has
    ["address", 0, None, None]               there, or of all that is there or below

Several changes that are one are sent as a list of such payloads.

A map is nothing of its own: it is there as long as anything is in it. No msgpack object begins with
another one, so all that lies at an address, or below it, begins with the same bytes (behind the
array's head), and finding it decodes nothing.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple, TypeAlias

import msgpack

from dynamo.errors import InvalidRequest

DEPTH_MAX = 8
"""Names in a path: maps in maps."""
NAME_BYTES_MAX = 255
INTEGER_MAX = (1 << 63) - 1
"""Of a counter's share and of an extreme, on either side of zero."""
CHANGES_MAX = 64
"""That are applied as one. Raising it: a node is busy with them for longer (1 ms for each in a
document of 1,000 entries), and once they are replaced a record forgets more operations of others;
lowering it: who has more to change does it in several steps."""

Path: TypeAlias = tuple[str, ...]
"""Names of fields, from the item down; empty for the item itself."""
Content: TypeAlias = int | float | bytes | bool


class Kind(IntEnum):
    """How entries at one address add up; a number keeps its meaning for ever."""

    COUNTER = 1
    """Shares, by writer: their sum."""
    SET = 2
    """Elements. One that is added while it is removed stays."""
    REGISTER = 3
    """Values: the latest."""
    FLAG = 4
    """Up while there is any entry. One that is raised while it is lowered stays up."""
    MAX = 5
    MIN = 6


class Entry(NamedTuple):
    """One entry; as a change: what is to come."""

    path: Path
    kind: Kind
    content: Content


class Removal(NamedTuple):
    """A change that takes out what its author has seen at an address."""

    path: Path
    kind: Kind | None = None
    """Of whatever kind, and all below, without one."""
    element: bytes | None = None
    """Of a set; all of them without one."""

    def where(self) -> bytes:
        """How the entries begin that it is about (`lies_at`)."""
        begins = address(self.path, self.kind)
        return begins if self.element is None else begins + _pack(self.element)


Change: TypeAlias = Entry | Removal


def address(path: Path, kind: Kind | None = None) -> bytes:
    """How everything of this kind at the path begins, behind the head; without a kind, everything
    at and below it."""
    packed = b"".join([_pack(name) for name in path])
    return packed if kind is None else packed + _pack(int(kind))


def lies_at(payload: bytes, where: bytes) -> bool:
    """Whether an entry is at this address."""
    return payload.startswith(where, 1)


def packed(change: Change) -> bytes:
    """The bytes of an entry, or of a removal. Raises InvalidRequest for what cannot be."""
    try:
        if isinstance(change, Removal):
            _check_path(change.path)
            if change.element is not None and change.kind is not Kind.SET:
                raise ValueError("only a set has elements")
            kind = None if change.kind is None else int(change.kind)
            data: bytes = _pack((*change.path, _REMOVAL, kind, change.element))
        else:
            _check(*change)
            data = _pack((*change.path, int(change.kind), change.content))
    except (ValueError, TypeError, OverflowError) as error:
        raise InvalidRequest(f"no change of a document: {error}") from None
    return data


def unpacked(payload: bytes) -> Change:
    """The inverse. Raises InvalidRequest for bytes that `packed` did not make."""
    change: Change
    try:
        parts = msgpack.unpackb(payload, use_list=False)
        if len(parts) > 2 and parts[-3] == _REMOVAL and type(parts[-3]) is int:
            *path, _, number, element = parts
            change = Removal(tuple(path), None if number is None else Kind(number), element)
        else:
            *path, number, content = parts
            change = Entry(tuple(path), Kind(number), content)
    except Exception as error:
        raise InvalidRequest(f"these bytes are no change of a document: {error}") from None
    if packed(change) != payload:
        raise InvalidRequest("these bytes are a change of a document in another form")
    return change


def packed_as_one(changes: Sequence[Change]) -> bytes:
    """The bytes of changes that are applied together or not at all. Raises InvalidRequest."""
    if not 0 < len(changes) <= CHANGES_MAX:
        raise InvalidRequest(f"{len(changes)} changes are no change; 1 to {CHANGES_MAX} are one")
    each = [packed(change) for change in changes]
    data: bytes = each[0] if len(each) == 1 else _pack(each)
    return data


def changes_of(payload: bytes) -> tuple[Change, ...]:
    """The inverse. Raises InvalidRequest for bytes that `packed_as_one` did not make."""
    try:
        several = msgpack.unpackb(payload, use_list=False)
        is_one = type(several[0]) is not bytes
    except Exception:
        is_one = True  # or none, which is said below
    if is_one:
        return (unpacked(payload),)
    changes = tuple(map(unpacked, several))
    if packed_as_one(changes) != payload:
        raise InvalidRequest("these bytes are changes of a document in another form")
    return changes


def entry_of(payload: bytes | None) -> Entry:
    """An entry that the store holds. Raises InvalidRequest if it is none."""
    entry = unpacked(payload or b"")
    if isinstance(entry, Removal):
        raise InvalidRequest("a removal leaves no entry")
    return entry


def is_counter(payload: bytes | None) -> bool:
    """Return whether a stored entry belongs to a counter."""
    return entry_of(payload).kind is Kind.COUNTER


def _check(path: Path, kind: Kind, content: Content) -> None:
    """Raise ValueError for an entry that cannot be."""
    _check_path(path)
    if type(content) not in _CONTENTS[kind]:
        raise ValueError(f"a {kind.name.lower()} holds no {type(content).__name__}")
    if type(content) is int and abs(content) > INTEGER_MAX:
        raise ValueError(f"{content} is beyond 64 bits")
    if content != content:  # NaN is the one number that is in no order
        raise ValueError("NaN is neither above nor below any number")
    if kind is Kind.FLAG and content is not True:
        raise ValueError("a flag is raised; lowering it takes its entries away")


def _check_path(path: Path) -> None:
    if len(path) > DEPTH_MAX:
        raise ValueError(f"a path has {len(path)} names, at most {DEPTH_MAX}")
    for name in path:
        if type(name) is not str or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
            raise ValueError(f"a field's name is text of 1 to {NAME_BYTES_MAX} bytes")


_REMOVAL = 0
"""Where an entry has its kind."""
_CONTENTS: dict[Kind, tuple[type, ...]] = {
    Kind.COUNTER: (int,),
    Kind.SET: (bytes,),
    Kind.REGISTER: (bytes,),
    Kind.FLAG: (bool,),
    Kind.MAX: (int, float),
    Kind.MIN: (int, float),
}
_pack = msgpack.Packer(autoreset=True).pack
