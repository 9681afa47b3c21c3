"""The binary formats of records and contexts.

    record   = digest (8 bytes) + msgpack [format, mark, vector, gaps, floor, operations, ...]
      format 2: ..., values
      format 3: ..., retried, values
      format 4: ..., retried, expiries, values
    context  = format (1) + item tag (4) + msgpack [vector, gaps, stamp, operations] + check (4)

The digest is the first half of the mmh3 x64 128 of the rest. It is the checksum on disk and on the
wire, and digest reads compare it, since replicas store the coordinator's bytes verbatim. Equivalent
records can still have different digests.

The mark is an 8-byte hash of the record's logical version, equal exactly for equivalent records. It
has a fixed offset, so Merkle trees need not decode records (dynamo.records.fingerprint).
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

import mmh3
import msgpack
from msgspec.msgpack import Encoder

from dynamo.errors import CorruptData, InvalidContext, reraise_interrupt
from dynamo.model.causal_history import COUNTER_INFINITY, NO_GAPS, History
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import Actor, ItemKey, OperationId
from dynamo.records.expiry import align_expiries, evaluation_time_ms, live_values
from dynamo.records.expiry_times import NEVER, NO_EXPIRIES, Expiries
from dynamo.records.hidden_values import exclude_hidden
from dynamo.records.record import (
    EMPTY_CONTEXT,
    OPERATION_BYTES,
    CausalContext,
    Record,
    Value,
)
from dynamo.records.shapes import decode_expiring, decode_plain, decode_retried, decode_value
from dynamo.util.tuples import new_tuple

RECORD_FORMAT: Final = 2
RETRIED_FORMAT: Final = 3
EXPIRING_FORMAT: Final = 4
CONTEXT_FORMAT: Final = b"\x01"
DIGEST_BYTES: Final = 8
MARK_BYTES: Final = 8
MARK_AT: Final = DIGEST_BYTES + 4
"""After the array header (1 byte), the format (1) and the bin header (2)."""
VIEWED_FROM_BYTES: Final = 16 << 10
"""Shorter records are copied for hashing: at 1 KiB a copy is twice as fast as a memoryview."""
STAMP_MAX: Final = 1 << 63
CONTEXT_BYTES_MAX: Final = 64 << 10
"""Larger than any valid context; longer input is rejected before decoding."""
CACHED_RECORDS: Final = 8
"""Recently decoded records that are kept. A counter has hundreds of values while an owner is away,
and a node would decode each of its versions several times."""
CACHED_FROM_VALUES: Final = 64
CACHED_BELOW_BYTES: Final = 128 << 10
_CACHED_FROM_BYTES: Final = CACHED_FROM_VALUES * OPERATION_BYTES

_MALFORMED_CONTEXT: Final = "the context is malformed or was altered; read the item for a new one"

_digest: Final = mmh3.mmh3_x64_128_digest
_tag: Final = mmh3.mmh3_32_digest
_pack: Final = Encoder().encode
_unpack: Final = msgpack.unpackb
_decoded: Final[deque[tuple[bytes, Record]]] = deque(maxlen=CACHED_RECORDS)


def encode_record(record: Record) -> bytes:
    """Encode a record in the lowest format that can hold it."""
    (vector, gaps), floor, operations, values, retried, expiries = record
    mark, known = compute_mark(record), gaps or None
    if expiries:
        return pack_record(
            (EXPIRING_FORMAT, mark, vector, known, floor, operations, retried, expiries, values)
        )
    if retried:
        return pack_record(
            (RETRIED_FORMAT, mark, vector, known, floor, operations, retried, values)
        )
    return pack_record((RECORD_FORMAT, mark, vector, known, floor, operations, values))


def pack_lasting(
    history: History,
    dots: Sequence[tuple[Actor, int]],
    floor: int,
    operations: object,
    retried: tuple[OperationId, ...],
    values: object,
) -> bytes:
    """Like `encode_record` without expiries, given the sorted dots. Parts may be packed already."""
    vector, gaps = history
    known = sorted(vector.items()), sorted(gaps.items()) if gaps else None, dots
    head = vector, gaps or None, floor, operations
    if retried:
        mark = hash_version((*known, retried))
        return pack_record((RETRIED_FORMAT, mark, *head, retried, values))
    return pack_record((RECORD_FORMAT, hash_version(known), *head, values))


def pack_record(fields: tuple[object, ...]) -> bytes:
    """Pack a record's fields and prepend the digest."""
    body = _pack(fields)
    return _digest(body)[:DIGEST_BYTES] + body


def compute_mark(record: Record) -> bytes:
    """Hash the history, the live dots and, if present, retry marks and expiries.

    The digest cannot serve: replicas prune ids at different times and map order varies, so
    equivalent records differ in bytes. Payloads are left out because a dot identifies its value.
    Anti-entropy thus does not copy an expired item to an owner that has stripped it.
    """
    (vector, gaps), _, _, values, retried, expiries = record
    dots = [(value[0], value[1]) for value in values]
    dots.sort()
    known = sorted(vector.items()), sorted(gaps.items()) if gaps else None, dots
    if expiries:
        return hash_version((*known, retried, sorted(expiries.items())))
    return hash_version((*known, retried) if retried else known)


def hash_version(fields: tuple[object, ...]) -> bytes:
    """Hash the sorted version fields of a record."""
    return _digest(_pack(fields))[:MARK_BYTES]


def decode_record(data: bytes) -> Record:
    """Decode and validate a record. Raises CorruptData."""
    if _decoded and len(data) > _CACHED_FROM_BYTES:
        for known, record in _decoded.copy():  # other threads may add to it
            if known == data:
                return record
    body = data[DIGEST_BYTES:] if len(data) < VIEWED_FROM_BYTES else memoryview(data)[DIGEST_BYTES:]
    retried: tuple[OperationId, ...] = ()
    expiries: Expiries = NO_EXPIRIES
    try:
        form = data[DIGEST_BYTES + 1]
        if form == RECORD_FORMAT:
            _, mark, vector, gaps, floor, operations, values = decode_plain(body)
        elif form == RETRIED_FORMAT:
            _, mark, vector, gaps, floor, operations, retried, values = decode_retried(body)
        elif form == EXPIRING_FORMAT:
            fields = decode_expiring(body)
            _, mark, vector, gaps, floor, operations, retried, expiries, values = fields
        else:
            raise CorruptData(f"record of unknown format {form}")
    except CorruptData:
        raise
    except Exception as error:
        reraise_interrupt(error)
        raise CorruptData(f"record cannot be decoded: {error}") from error
    if data[MARK_AT : MARK_AT + MARK_BYTES] != mark:
        raise CorruptData("the record's version mark is at the wrong offset")
    history, live = new_tuple(History, (vector, gaps or NO_GAPS)), []
    is_valid = not gaps or has_valid_gaps(history)
    for value in values:
        is_valid = is_valid and value[1] <= vector.get(value[0], 0)
        live.append(new_tuple(Value, value))
    if not is_valid or (expiries and not expiries.keys() <= {value[3] for value in values}):
        raise CorruptData("the record has invalid or inconsistent fields")
    record = new_tuple(Record, (history, floor, operations, tuple(live), retried, expiries))
    if len(live) >= CACHED_FROM_VALUES and len(data) < CACHED_BELOW_BYTES:
        _decoded.appendleft((bytes(data), record))
    return record


def live_payloads(record: Record, rule: ConflictRule, now_ms: int = 0) -> tuple[bytes, ...]:
    """Return the payloads that are unexpired at the wall-clock time `now_ms`.

    CRDT entries are returned as packed `Value`s, because readers order registers by stamp.
    """
    if rule == "crdt":
        if not record.expiries:
            return tuple([_pack(value) for value in live_values(record, now_ms)])
        record = align_expiries(record)
        return tuple(
            [_pack(value) for value in live_values(record, evaluation_time_ms(record, now_ms))]
        )
    if len(record.values) == 1 and not record.expiries:
        payload = record.values[0].payload
        return () if payload is None else (payload,)
    return tuple(
        [value.payload for value in live_values(record, now_ms) if value.payload is not None]
    )


def ends_with_payload(data: bytes) -> bool:
    """Return whether a valid record certainly has a value that is no tombstone, without decoding.

    The last value's payload comes last. Without one, a record ends with nil or an empty array.
    """
    return data[-1:] not in (b"", b"\xc0", b"\x90")


def has_expired(data: bytes, now_ms: int) -> bool:
    """Return whether a record has expiries and no value that outlives `now_ms`.

    It skips the validation of `decode_record`, and returns False for a malformed record.
    """
    try:
        if data[DIGEST_BYTES + 1] != EXPIRING_FORMAT:
            return False
        parts = _unpack(memoryview(data)[DIGEST_BYTES:], use_list=False)
        expiries, values = parts[-2:]
        return all(
            payload is None or expiries.get(operation, NEVER) <= now_ms
            for _, _, _, operation, payload in values
        )
    except ValueError, TypeError, LookupError, AttributeError:
        return False


def decode_document_value(payload: bytes) -> Value:
    """Decode a CRDT entry returned by `live_payloads`. Raises CorruptData."""
    try:
        return new_tuple(Value, decode_value(payload))
    except Exception as error:
        reraise_interrupt(error)
        raise CorruptData(f"cannot decode a document entry: {error}") from None


def has_valid_digest(data: bytes) -> bool:
    """Return whether the digest matches the content."""
    body = data[DIGEST_BYTES:] if len(data) < VIEWED_FROM_BYTES else memoryview(data)[DIGEST_BYTES:]
    return data.startswith(_digest(body)[:DIGEST_BYTES])


def encode_context(item: ItemKey, seen: CausalContext) -> bytes:
    """Return the opaque token that a get or put of `item` gives to the client."""
    (vector, gaps), stamp, operations = seen
    return pack_context(item, (vector, gaps or None, stamp, operations))


def pack_context(item: ItemKey, fields: tuple[object, ...]) -> bytes:
    """Pack a context's fields with the item tag and checksum."""
    body: bytes = CONTEXT_FORMAT + _tag(item) + _pack(fields)
    return body + _tag(body)


def decode_context(item: ItemKey, context: bytes | None) -> CausalContext:
    """Return what a write of `item` with this context replaces; a missing one covers nothing.

    Raises InvalidContext if it is corrupt or belongs to another item, where it would replace values
    that the writer never saw.
    """
    if not context:
        return EMPTY_CONTEXT
    seen = parse_context(context)
    if context[1:5] != _tag(item):
        raise InvalidContext("the context belongs to another item; read this item for its context")
    return exclude_hidden(seen)


def parse_context(context: bytes) -> CausalContext:
    """Decode a context without checking its item. Raises InvalidContext."""
    if len(context) > CONTEXT_BYTES_MAX:
        raise InvalidContext(f"the context has {len(context)} bytes, at most {CONTEXT_BYTES_MAX}")
    body = context[:-4]
    if body[:1] != CONTEXT_FORMAT or _tag(body) != context[-4:]:
        raise InvalidContext(_MALFORMED_CONTEXT)
    try:
        vector, gaps, stamp, operations = _unpack(body[5:], use_list=False, strict_map_key=False)
    except Exception as error:
        reraise_interrupt(error)
        raise InvalidContext(_MALFORMED_CONTEXT) from error
    history = History(vector, gaps or NO_GAPS)
    _validate_history(history)
    if not isinstance(stamp, int) or not 0 <= stamp < STAMP_MAX or not _are_ids(operations):
        raise InvalidContext(_MALFORMED_CONTEXT)
    return CausalContext(history, stamp, operations)


def covers_values(context: bytes) -> bool:
    """Return whether a reader's context covers any value, even a hidden one such as a marker."""
    return bool(context) and parse_context(context).stamp > 0


def _validate_history(history: History) -> None:
    """Raise InvalidContext for a history that would break interval arithmetic."""
    vector, gaps = history
    has_shape = isinstance(vector, dict) and isinstance(gaps, dict)
    if (
        not has_shape
        or not all(
            isinstance(actor, str) and isinstance(counter, int) and 0 < counter < COUNTER_INFINITY
            for actor, counter in vector.items()
        )
        or not has_valid_gaps(history)
    ):
        raise InvalidContext(_MALFORMED_CONTEXT)


def _are_ids(operations: object) -> bool:
    return isinstance(operations, tuple) and all(
        isinstance(operation, bytes) and len(operation) == OPERATION_BYTES
        for operation in operations
    )


def has_valid_gaps(history: History) -> bool:
    """Return whether each actor's gaps are sorted, non-adjacent and below its highest dot."""
    return history.gaps.keys() <= history.vector.keys() and all(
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
