"""A record as bytes, and a context as bytes.

    record  = digest (8 bytes) + msgpack [format, mark, vector, gaps, floor, operations, values]
              or, of format 3,   [format, mark, vector, gaps, floor, operations, retried, values]
              of format 4 stands between the last two when values end, by operation
    context = format (1) + item's tag (4) + msgpack [vector, gaps, stamp, operations] + check (4)

The digest is the first half of mmh3 x64 128 over what follows. It is the record's checksum on
disks and wires, and what a conditional read compares: replicas store a coordinator's bytes
verbatim, so equal replicas have equal digests. Unequal bytes may still be the same record.

The mark (8 bytes, always at the same place) is equal if and only if neither of two records can
teach the other: the hash of history, live dots and when they end. It is made once, by whoever
encodes the record, so that hash trees need not decode what they hash (dynamo.records.fingerprint).
"""

from typing import Final

import mmh3
import msgpack
from msgspec.msgpack import Encoder

from dynamo.config import ConflictRule
from dynamo.errors import CorruptData, InvalidContext
from dynamo.model.causal_history import ENDLESS, NO_GAPS, History
from dynamo.model.types import ItemKey, OperationId
from dynamo.records.expiry import ending_together, judged_at, living
from dynamo.records.expiry_times import NO_EXPIRIES, Expiries, are_ends
from dynamo.records.record import (
    OPERATION_BYTES,
    OVERWRITTEN,
    UNSEEN,
    VOID,
    CausalContext,
    Record,
    Value,
    siblings,
)
from dynamo.util.tuples import has_types, made

RECORD_FORMAT: Final = 2
RETRIED_FORMAT: Final = 3
"""Of a record in which some operations were tried more than once."""
EXPIRING_FORMAT: Final = 4
"""Of a record in which some values end."""
CONTEXT_FORMAT: Final = b"\x01"
DIGEST_BYTES: Final = 8
MARK_BYTES: Final = 8
MARK_AT: Final = DIGEST_BYTES + 4
"""Behind one byte each for the list and the format, and two for a string of bytes."""
VIEWED_FROM_BYTES: Final = 16 << 10
"""Of a shorter record a copy is hashed, which takes half the time of a view at 1 KiB."""
STAMP_MAX: Final = 1 << 63
CONTEXT_BYTES_MAX: Final = 64 << 10
"""Larger than any honest context; a longer one is refused unread."""

_digest: Final = mmh3.mmh3_x64_128_digest
_tag: Final = mmh3.mmh3_32_digest
_pack: Final = Encoder().encode
_unpack: Final = msgpack.unpackb


def encode_record(record: Record) -> bytes:
    """The record's bytes, digest first."""
    (vector, gaps), floor, operations, values, retried, ends = record
    mark, known = mark_of(record), gaps or None
    if ends:
        last = operations, retried, ends, values
        return with_digest((EXPIRING_FORMAT, mark, vector, known, floor, *last))
    if retried:
        return with_digest(
            (RETRIED_FORMAT, mark, vector, known, floor, operations, retried, values)
        )
    return with_digest((RECORD_FORMAT, mark, vector, known, floor, operations, values))


def with_digest(fields: tuple[object, ...]) -> bytes:
    """The record that has these fields (see above)."""
    body = _pack(fields)
    data: bytes = _digest(body)[:DIGEST_BYTES] + body
    return data


def mark_of(record: Record) -> bytes:
    """What two replicas compare (see above).

    A record of which nothing was tried twice, or nothing ends, has the mark that it had before that
    was told.
    Not the digest: replicas prune what they remember of old operations each in its own time, and a
    mapping's order tells who wrote first, so the same record has several forms of bytes. Two that
    supersede each other have one history and the same live dots, and a dot names one value for
    ever.
    """
    (vector, gaps), _, _, values, retried, ends = record
    dots = [value[:2] for value in values]
    dots.sort()
    known = sorted(vector.items()), sorted(gaps.items()) if gaps else None, dots
    if ends:
        return marked((*known, retried, sorted(ends.items())))
    return marked((*known, retried) if retried else known)


def marked(told: tuple[object, ...]) -> bytes:
    """The mark of vector, gaps, live dots and what else there is, each in order."""
    mark: bytes = _digest(_pack(told))[:MARK_BYTES]
    return mark


def decode_record(data: bytes) -> Record:
    """The inverse. Raises CorruptData for anything that `encode_record` did not make."""
    try:
        parts = _unpack(memoryview(data)[DIGEST_BYTES:], use_list=False, strict_map_key=False)
        retried: tuple[OperationId, ...] = ()
        ends: Expiries = NO_EXPIRIES
        if parts[0] == RECORD_FORMAT:
            _, mark, vector, gaps, floor, operations, values = parts
        elif parts[0] == RETRIED_FORMAT:
            _, mark, vector, gaps, floor, operations, retried, values = parts
        elif parts[0] == EXPIRING_FORMAT:
            _, mark, vector, gaps, floor, operations, retried, ends, values = parts
        else:
            raise CorruptData(f"record of unknown format {parts[0]!r}")
        if data[MARK_AT : MARK_AT + MARK_BYTES] != mark:
            raise CorruptData("a record's mark is not where it belongs")
        history = made(History, (vector, gaps or NO_GAPS))
        held = tuple([made(Value, value) for value in values])
        record = made(Record, (history, floor, operations, held, retried, ends))
        if not _is_sound(record):
            raise CorruptData("the parts of a record do not fit together")
    except CorruptData:
        raise
    except Exception as error:
        raise CorruptData(f"record cannot be decoded: {error}") from error
    return record


def _is_sound(record: Record) -> bool:
    """Whether its parts have the types and the bounds that all arithmetic relies on.

    `join` and `sum` look at all parts of one kind in one call; what is of another type raises.
    """
    (vector, gaps), floor, operations, values, retried, ends = record
    if type(vector) is not dict or type(operations) is not dict:
        return False
    if vector and (min(vector.values()) < 1 or type(sum(vector.values())) is not int):
        return False
    "".join(vector)
    if gaps and not (gaps.keys() <= vector.keys() and _are_in_order(History(vector, gaps))):
        return False
    if type(floor) is not int or len(b"".join(operations)) != OPERATION_BYTES * len(operations):
        return False
    if operations and not _STATES.issuperset(operations.values()):
        return False
    if retried != () and not _are_ids(retried):
        return False
    if ends is not NO_EXPIRIES and not are_ends(ends, {value.operation for value in values}):
        return False
    for value in values:
        actor, counter, _, operation, _ = value
        if not has_types(value, _VALUE, _TOMBSTONE) or len(operation) != OPERATION_BYTES:
            return False
        if not 0 < counter <= vector.get(actor, 0):
            return False
    return True


_STATES: Final = frozenset({OVERWRITTEN, VOID})
_VALUE: Final = (str, int, int, bytes, bytes)
_TOMBSTONE: Final = (str, int, int, bytes, type(None))


def payloads_of(record: Record, rule: ConflictRule, now_ms: int = 0) -> tuple[bytes, ...]:
    """What lives at that wall-clock time, as readers get it. The entries of a document come whole:
    their stamps say which value of a register is the latest."""
    if rule == "crdt":
        if not record.expiries:
            return tuple([_pack(value) for value in siblings(record)])
        record = ending_together(record)
        return tuple([_pack(value) for value in living(record, judged_at(record, now_ms))])
    if len(record.values) == 1 and not record.expiries:
        payload = record.values[0].payload
        return () if payload is None else (payload,)
    return tuple([value.payload for value in living(record, now_ms) if value.payload is not None])


def decode_shown(payload: bytes) -> Value:
    """An entry of a document. Raises CorruptData."""
    try:
        value = Value._make(_unpack(payload, use_list=False))
    except Exception as error:
        raise CorruptData(f"no entry of a document: {error}") from None
    if not has_types(value, _VALUE, _TOMBSTONE):
        raise CorruptData("no entry of a document: its parts have other types")
    return value


def verified(data: bytes) -> bool:
    """Whether the digest fits the bytes."""
    body = data[DIGEST_BYTES:] if len(data) < VIEWED_FROM_BYTES else memoryview(data)[DIGEST_BYTES:]
    return _digest(body)[:DIGEST_BYTES] == data[:DIGEST_BYTES]


def encode_context(item: ItemKey, seen: CausalContext) -> bytes:
    """The opaque token that a read or a put of `item` returns."""
    (vector, gaps), stamp, operations = seen
    return context_of(item, (vector, gaps or None, stamp, operations))


def context_of(item: ItemKey, fields: tuple[object, ...]) -> bytes:
    """The context that has these fields (see above)."""
    body: bytes = CONTEXT_FORMAT + _tag(item) + _pack(fields)
    return body + _tag(body)


def decode_context(item: ItemKey, context: bytes | None) -> CausalContext:
    """What the writer has seen of `item`; nothing without a context.

    Raises InvalidContext for a token that was cut, altered, or made for another item: of that one
    it would overwrite what its holder never saw.
    """
    if not context:
        return UNSEEN
    seen = opened_context(context)
    if context[1:5] != _tag(item):
        raise InvalidContext("the context was made for another item")
    return seen


def opened_context(context: bytes) -> CausalContext:
    """What a context says, whichever item it was made for. Raises InvalidContext."""
    if len(context) > CONTEXT_BYTES_MAX:
        raise InvalidContext(f"the context has {len(context)} bytes, no context is that long")
    body = context[:-4]
    if body[:1] != CONTEXT_FORMAT or _tag(body) != context[-4:]:
        raise InvalidContext("the context was not made by this store, or was altered")
    try:
        vector, gaps, stamp, operations = _unpack(body[5:], use_list=False, strict_map_key=False)
    except Exception as error:
        raise InvalidContext("the context was not made by this store") from error
    history = History(vector, gaps or NO_GAPS)
    _validate(history)
    if not isinstance(stamp, int) or not 0 <= stamp < STAMP_MAX or not _are_ids(operations):
        raise InvalidContext("the context was not made by this store")
    return CausalContext(history, stamp, operations)


def _validate(history: History) -> None:
    """Refuse a forged history whose shape would break the arithmetic of gaps."""
    vector, gaps = history
    well = isinstance(vector, dict) and isinstance(gaps, dict) and gaps.keys() <= vector.keys()
    if (
        not well
        or not all(
            isinstance(actor, str) and isinstance(counter, int) and 0 < counter < ENDLESS
            for actor, counter in vector.items()
        )
        or not _are_in_order(history)
    ):
        raise InvalidContext("the context was not made by this store")


def _are_ids(operations: object) -> bool:
    """Whether these are operation ids."""
    return isinstance(operations, tuple) and all(
        isinstance(operation, bytes) and len(operation) == OPERATION_BYTES
        for operation in operations
    )


def _are_in_order(history: History) -> bool:
    """Whether each actor's gaps are ordered, disjoint, not touching, and below its highest dot."""
    return all(
        _in_order(intervals, history.vector[actor]) for actor, intervals in history.gaps.items()
    )


def _in_order(intervals: object, below: int) -> bool:
    previous = -1
    if type(intervals) is not tuple:
        return False
    for interval in intervals:
        if type(interval) is not tuple or tuple(map(type, interval)) != (int, int):
            return False
        first, last = interval
        if not previous + 1 < first <= last < below:
            return False
        previous = last
    return bool(intervals)
