"""The write of a CRDT document.

It takes the steps of `plain.build_plain`, but the payload is a list of changes, each of which adds
or removes entries. `writes.documents` has the rules for that. This file gives them what only the
coordinator knows: its dots, its clock, and which of its increments the other owners have.
"""

from functools import partial
from typing import Final

from dynamo.coordination.writes.building import limits, repeats, ttl
from dynamo.coordination.writes.building.loading import check_context, load_record
from dynamo.coordination.writes.building.write import (
    BuiltRecord,
    Write,
    WriteRefused,
    find_forgotten,
    finish,
    issue_version,
)
from dynamo.coordination.writes.documents import (
    AboutToExpire,
    DocumentExpiry,
    StaleRecord,
    TooManyUnshipped,
    apply_changes,
    compute_expiry,
    derive_operation_ids,
    document_writer_context,
    may_count_twice,
)
from dynamo.coordination.writes.excerpts import Excerpt, take_excerpt
from dynamo.crdt.changes import adds_entry, is_counter_change
from dynamo.crdt.entries import Change, decode_changes
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.model.causal_history import Dot
from dynamo.model.types import OperationId
from dynamo.records.codec import decode_context, encode_record
from dynamo.records.expiry import find_last_expiry_ms
from dynamo.records.patch import make_patch
from dynamo.records.record import CausalContext, Record, Value, apply_write

_EXPIRY_UNCHECKED: Final = Failure(
    Code.NOT_SERVING,
    "the document has expired by this node's clock, which no other host has confirmed; retry",
)
_INCREMENT_IN_DOUBT: Final = (
    "an earlier attempt of this increment may have been applied; look up its outcome, and use a "
    "new operation id if it was not"
)

STALE_FOR_REMOVAL: Final = Failure(
    Code.NOT_SERVING,
    "this node lacks writes that the removal's context covers; retry after it is repaired",
    retry_after_ms=30,
)
"""Compared by identity: this failure also triggers a repair of the item."""

AWAITS_REGIONS: Final = Failure(
    Code.NOT_SERVING,
    "the counter has too many increments with idempotency keys that another region has not "
    "received, and more could be counted twice; retry when that region is back, or increment "
    "without a key",
    retry_after_ms=100,
)
"""Compared by identity: this failure also ships the item again."""


def decode_valid_changes(payload: bytes | None) -> tuple[Change, ...]:
    """Return no changes for a delete, or for a malformed payload, which a repeat may have."""
    try:
        return () if payload is None else decode_changes(payload)
    except InvalidRequest:
        return ()


def build_document(write: Write, changes: tuple[Change, ...]) -> BuiltRecord:
    """Return the record after the changes or a delete. Raises what `build_record` reports."""
    record, seen, excerpt = _load_document(write, changes)
    if write.request.retried:
        write, record = repeats.recall_attempts(write, record)
    operations = derive_operation_ids(write.request.operation, changes)
    if not repeats.is_new(record, write.request.operation):
        return _build_repeat(write, record, seen, operations)

    value = issue_version(write, record, seen)
    if value.payload is None:
        after = _apply_delete(write, record, seen, value)
        confirmed = None
    else:
        after, confirmed = _apply_changes(write, record, seen, value, changes)

    limits.check_entry_count(record, after)
    data = encode_record(after) if excerpt is None else excerpt.encode_whole(after)
    limits.check_size(write, after, data, operations)
    context = document_writer_context(after, value.actor, operations)
    built = finish(write, after, data, context, is_whole=excerpt is None)
    if write.stored is not None:
        built.patch = make_patch(write.stored, data)
    if confirmed is not None:
        built.counted = after.history.vector[value.actor]
        write.state.confirmations.track(write.key, confirmed, built.counted)
    return built


def find_confirmed(write: Write, record: Record, new: Dot) -> tuple[int, int]:
    """Return up to which dot counters this node's increments are confirmed, and shipped."""
    confirmations = write.state.confirmations
    confirmed = confirmations.confirmed_up_to(write.key, record, new)
    remote = write.table.placement - write.table.serving
    return confirmed, max(confirmed, confirmations.shipped_up_to(write.key, remote))


def _load_document(
    write: Write, changes: tuple[Change, ...]
) -> tuple[Record, CausalContext, Excerpt | None]:
    """Like `load_record`, but decode only the entries that the changes depend on, if possible."""
    request = write.request
    excerpt = None
    if changes and write.stored is not None and not request.retried:
        excerpt = take_excerpt(write.stored, changes, request.operation, write.state.identity.actor)
    if excerpt is None:
        record, seen = load_record(write)
        return record, seen, None
    seen = decode_context(write.key, request.context)
    check_context(write, excerpt.record, seen)
    return excerpt.record, seen, excerpt


def _build_repeat(
    write: Write, record: Record, seen: CausalContext, operations: tuple[OperationId, ...]
) -> BuiltRecord:
    record, data = repeats.accept_repeat(write, record, seen, operations)
    context = document_writer_context(record, write.state.identity.actor, operations)
    return finish(write, record, data, context)


def _apply_delete(write: Write, record: Record, seen: CausalContext, value: Value) -> Record:
    """Drop the entries that `seen` covers, as the delete of a plain value drops siblings."""
    window = write.state.window
    retried = repeats.needs_mark(write)
    return apply_write(record, seen, value, "crdt", window, find_forgotten(write), retried=retried)


def _apply_changes(
    write: Write, record: Record, seen: CausalContext, value: Value, changes: tuple[Change, ...]
) -> tuple[Record, int | None]:
    """Return the changed record, and for an increment the confirmed counter of `find_confirmed`."""
    state = write.state
    expiry = _choose_expiry(write, record)
    increments = any(map(is_counter_change, changes))
    confirmed = shipped = 0
    if increments:
        confirmed, shipped = find_confirmed(write, record, Dot(value.actor, value.counter))
    if may_count_twice(changes, repeats.is_unkeyed_retry(write)):
        raise WriteRefused(Failure(Code.WRITE_TOO_OLD, _INCREMENT_IN_DOUBT, unknown=True))
    try:
        after = apply_changes(
            record,
            seen,
            changes or decode_changes(value.payload or b""),  # raises for a malformed payload
            value,
            partial(state.identity.next_dot, write.partition),
            expiry,
            state.window,
            find_forgotten(write),
            retried=repeats.needs_mark(write),
            confirmed=confirmed,
            shipped=shipped,
        )
    except (AboutToExpire, InvalidRequest, StaleRecord, TooManyUnshipped) as error:
        raise WriteRefused(_describe_rejected_change(error)) from error
    return after, (confirmed if increments else None)


def _choose_expiry(write: Write, record: Record) -> DocumentExpiry:
    """Return how the change extends the document. Refuses it if the clocks make that unsafe."""
    state = write.state
    skew_ms = state.timing.skew_ms_max
    ttl_ms = ttl.choose_ttl_ms(write)
    expiry = compute_expiry(write.wall_ms, skew_ms, ttl_ms, ttl.measure_margin_ms(write, ttl_ms))
    if ttl_ms > 0 and _may_follow_reaped_attempt(write, expiry):
        raise WriteRefused(ttl.OLDER_THAN_TTL._replace(unknown=write.request.retried))
    seems_expired = 0 < find_last_expiry_ms(record) <= expiry.after_ms
    if seems_expired and not state.peers.clocks.is_checked():
        raise WriteRefused(_EXPIRY_UNCHECKED)  # a new generation would discard the entries
    if not _writes_marker(write, record):
        return expiry
    if ttl_ms > 0:
        return expiry._replace(marked_until_ms=expiry.until_ms)
    # A marker expires even if the entries do not.
    default_ms = max(write.table.ttl_ms or state.timing.tombstone_age_ms, 1)
    default = compute_expiry(write.wall_ms, skew_ms, default_ms)
    return expiry._replace(marked_until_ms=default.until_ms)


def _may_follow_reaped_attempt(write: Write, expiry: DocumentExpiry) -> bool:
    """Return whether an earlier attempt may exist, and is old enough to have expired (`ttl`)."""
    if write.is_owner and not repeats.is_unkeyed_retry(write):
        return False
    elapsed_ms = ttl.measure_elapsed_ms(write)
    return elapsed_ms > 0 and expiry.until_ms - elapsed_ms <= expiry.after_ms


def _writes_marker(write: Write, record: Record) -> bool:
    """Return whether the change records the document's lifetime (dynamo.records.markers)."""
    if write.table.ttl_ms or write.request.ttl_ms:
        return True
    # A removal without any TTL leaves the markers, or the next entry would inherit the default.
    return bool(record.expiries) and adds_entry(write.request.payload or b"")


def _describe_rejected_change(error: Exception) -> Failure:
    if isinstance(error, TooManyUnshipped):
        return AWAITS_REGIONS
    if isinstance(error, StaleRecord):
        return STALE_FOR_REMOVAL
    if isinstance(error, AboutToExpire):
        message = f"the document is about to expire; retry in {error.wait_ms} ms"
        return Failure(Code.NOT_SERVING, message, retry_after_ms=error.wait_ms)
    return Failure(Code.INVALID_REQUEST, str(error))
