"""The encoding of document entries and removals, each one msgpack array.

    ["visits", COUNTER, 3]                   an increment or share of the counter `visits`
    ["address", "city", REGISTER, b"Oslo"]   a register in a nested map
    [SET, b"apples"]                         an element of an item that is itself a set
    ["tags", 0, SET, b"red"]                 remove one element
    ["address", 0, None, None]               remove everything at or below a path

Several atomic changes are sent as a list of such payloads. A map exists only through its fields.
msgpack is prefix-free, so all entries at or below an address share a byte prefix after the array
header and are found without decoding.
"""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from enum import IntEnum
from itertools import accumulate
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias

import msgpack
from msgspec import DecodeError, Meta
from msgspec.msgpack import Decoder

from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.util.builtin_types import to_builtin
from dynamo.util.tuples import new_tuple

DEPTH_MAX = 8
"""The maximum nesting of maps."""
NAME_BYTES_MAX = 255
INTEGER_MAX = (1 << 63) - 1
"""The largest magnitude of a counter share, minimum or maximum."""
CHANGES_MAX = 64
"""Changes per atomic request. Raising it: a request blocks the node for longer (1 ms per change at
1,000 entries) and uses more of the retry window; lowering it: callers must split updates."""

Path: TypeAlias = tuple[str, ...]
"""Names of fields, from the item down; empty for the item itself."""
Content: TypeAlias = int | float | bytes | bool
Row: TypeAlias = tuple[Any, ...]
"""An entry as it is encoded: the names of its path, its kind's number and its content."""


class Kind(IntEnum):
    """The CRDT type. The numbers are stored and must never change."""

    COUNTER = 1
    """The sum of its entries."""
    SET = 2
    """Observed-remove set: an add wins over a concurrent removal."""
    REGISTER = 3
    """The last write wins."""
    FLAG = 4
    """True while it has an entry: enabling wins over concurrent disabling."""
    MAX = 5
    MIN = 6


COUNTER: Final = Kind.COUNTER
"""For hot paths, where the lookup of an enum's member costs as much as a function call."""


class Entry(NamedTuple):
    """A stored entry, or a change that adds it."""

    path: Path
    kind: Kind
    content: Content


class Removal(NamedTuple):
    """A change that removes the observed entries at an address."""

    path: Path
    kind: Kind | None = None
    """None removes every kind, and all fields below the path."""
    element: bytes | None = None
    """The set element to remove; None removes all."""

    def where(self) -> bytes:
        """Return the byte prefix of the affected entries."""
        prefix = address(self.path, self.kind)
        return prefix if self.element is None else prefix + _pack(self.element)


Change: TypeAlias = Entry | Removal


def address(path: Path, kind: Kind | None = None) -> bytes:
    """Return the byte prefix of a kind at a path or, without a kind, of all at and below it."""
    try:
        names = b"".join(map(_pack, path))
    except (ValueError, TypeError, OverflowError) as error:
        reraise_interrupt(error)
        raise InvalidRequest(f"field names must be UTF-8 strings, not {path!r:.100}") from None
    return names if kind is None else names + _PACKED_KINDS[kind]


def has_address(payload: bytes, where: bytes) -> bool:
    """Return whether an entry has the prefix returned by `address`."""
    return payload.startswith(where, 1)


def find_related(payloads: Sequence[bytes | None], paths: Sequence[Path]) -> list[int]:
    """Return the positions of the entries that a change at any of `paths` may depend on.

    Those are at or below a path, or less deep than one. Values without a payload are included.
    """
    entries: Sequence[Any] = payloads if all(payloads) else [each or b"" for each in payloads]
    header = bytes((_ROOT_HEADER + max(map(len, paths)),))
    found: set[int] = set()
    if min(entries, default=header) < header:
        found.update([at for at, each in enumerate(entries) if each < header])
    # One search of all entries is several times cheaper than a test of each.
    joined, ends = b"".join(entries), list(accumulate(map(len, entries)))
    for prefix in map(address, paths):
        start = 0
        while 0 <= (start := joined.find(prefix, start)) < len(joined):
            at = bisect_right(ends, start)
            if entries[at].startswith(prefix, 1):
                found.add(at)
            start = ends[at]
    return sorted(found)


def encode_change(change: Change) -> bytes:
    """Validate and encode a change. Raises InvalidRequest."""
    try:
        if isinstance(change, Removal):
            _check_path(change.path)
            if change.element is not None and change.kind is not Kind.SET:
                raise ValueError("only a set has elements")
            kind = None if change.kind is None else int(change.kind)
            data: bytes = _pack((*change.path, _REMOVAL, kind, change.element))
        else:
            content = to_builtin(change.content)
            _check_entry(change.path, change.kind, content)
            data = _pack((*change.path, int(change.kind), content))
    except (ValueError, TypeError, OverflowError) as error:
        raise InvalidRequest(f"invalid document change: {error}") from None
    return data


def decode_change(payload: bytes) -> Change:
    """Decode one change. Raises InvalidRequest unless it is in canonical form."""
    change: Change
    try:
        parts = msgpack.unpackb(payload, use_list=False)
        if len(parts) > 2 and parts[-3] == _REMOVAL and type(parts[-3]) is int:
            *path, _, number, element = parts
            change = Removal(tuple(path), None if number is None else Kind(number), element)
        else:
            *path, number, content = parts
            change = new_tuple(Entry, (tuple(path), _KINDS.get(number) or Kind(number), content))
    except Exception as error:
        reraise_interrupt(error)
        raise InvalidRequest(f"the value is not a document change: {error}") from None
    if encode_change(change) != payload:
        raise InvalidRequest("the document change must use the shortest msgpack encoding")
    return change


def check_change_count(count: int) -> None:
    """Raise InvalidRequest if a request has no changes, or too many."""
    if not 0 < count <= CHANGES_MAX:
        raise InvalidRequest(f"a request must have 1 to {CHANGES_MAX} changes, got {count}")


def encode_changes(changes: Sequence[Change]) -> bytes:
    """Encode changes that are applied atomically. Raises InvalidRequest."""
    check_change_count(len(changes))
    if len(changes) == 1:
        return encode_change(changes[0])
    data: bytes = _pack([encode_change(change) for change in changes])
    return data


def decode_changes(payload: bytes) -> tuple[Change, ...]:
    """Decode a request's changes. Raises InvalidRequest unless they are in canonical form."""
    if (
        payload[1:2] < b"\xc0" and payload < b"\xa0"
    ):  # a short array that starts with a name or a kind
        return (decode_change(payload),)
    try:
        several = msgpack.unpackb(payload, use_list=False)
        is_single = type(several[0]) is not bytes
    except Exception as error:
        reraise_interrupt(error)
        is_single = True  # decoding it below reports the error
    if is_single:
        return (decode_change(payload),)
    changes = tuple(map(decode_change, several))
    if encode_changes(changes) != payload:
        raise InvalidRequest("the list of document changes must use the shortest encoding")
    return changes


def decode_entry(payload: bytes | None) -> Entry:
    """Decode a stored entry. Raises InvalidRequest."""
    entry = decode_change(payload or b"")
    if isinstance(entry, Removal):
        raise InvalidRequest("expected a document entry, got a removal")
    return entry


def is_counter(payload: bytes | None) -> bool:
    """Return whether a stored entry belongs to a counter."""
    return payload is not None and decode_rows((payload,))[0][-2] == COUNTER


def decode_rows(payloads: Sequence[bytes]) -> list[Row]:
    """Decode stored entries in one call. Raises InvalidRequest.

    Their coordinators have validated them, so this does not repeat the checks of `decode_entry`.
    """
    try:
        return _unpack_rows(_join_as_array(payloads))
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidRequest(f"a stored value is not a document entry: {error}") from None


def decode_counter_fields(payloads: Sequence[bytes]) -> list[tuple[str, int, int]] | None:
    """Like `decode_rows`, but return None unless all belong to counters in the top-level map."""
    try:
        return _unpack_counter_fields(_join_as_array(payloads))
    except DecodeError, UnicodeDecodeError:
        return None


def _join_as_array(payloads: Sequence[bytes]) -> bytes:
    return b"\xdd" + len(payloads).to_bytes(4, "big") + b"".join(payloads)


def _check_entry(path: Path, kind: Kind, content: Content) -> None:
    """Raise ValueError for an invalid entry."""
    _check_path(path)
    if type(content) not in _CONTENTS[kind]:
        raise ValueError(f"a {kind.name.lower()} cannot hold {type(content).__name__}")
    if type(content) is int and abs(content) > INTEGER_MAX:
        raise ValueError(f"{content} does not fit in 64 bits")
    if content != content:
        raise ValueError("NaN cannot be ordered")
    if content is False:
        raise ValueError("a flag entry must be True; disable the flag with a removal")


def _check_path(path: Path) -> None:
    if len(path) > DEPTH_MAX:
        raise ValueError(f"a path has {len(path)} names, at most {DEPTH_MAX}")
    for name in path:
        if not isinstance(name, str) or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
            raise ValueError(f"a field name must be a string of 1 to {NAME_BYTES_MAX} bytes")


_REMOVAL = 0
"""Marks a removal, in the position where an entry has its kind."""
_CONTENTS: dict[Kind, tuple[type, ...]] = {
    Kind.COUNTER: (int,),
    Kind.SET: (bytes,),
    Kind.REGISTER: (bytes,),
    Kind.FLAG: (bool,),
    Kind.MAX: (int, float),
    Kind.MIN: (int, float),
}
_pack = msgpack.Packer(autoreset=True).pack
_unpack_rows: Callable[[bytes], list[Row]] = Decoder(
    list[Annotated[Row, Meta(min_length=2)]]
).decode
_unpack_counter_fields: Callable[[bytes], list[Row]] = Decoder(
    list[tuple[str, Literal[1], int]]
).decode
_KINDS = {int(kind): kind for kind in Kind}
_PACKED_KINDS = {kind: bytes((kind,)) for kind in Kind}
_ROOT_HEADER = 0x92
"""The first byte of an entry with an empty path. Each name adds one."""
