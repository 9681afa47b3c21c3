"""Functions from one envelope to the next. They do no I/O; `registers` writes their results."""

import sys
from collections.abc import Container
from dataclasses import dataclass
from typing import Any, NamedTuple

from msgspec.structs import replace

from dynamo.errors import Code, Failure, InvalidRequest, reraise_interrupt
from dynamo.transactions.dynamodb.stored_items import Checked
from dynamo.transactions.engine.catalog import ItemLocation, OpenTable, TableRef
from dynamo.transactions.expiry import check_expiry, has_expired
from dynamo.transactions.schema import Field, extract_field
from dynamo.transactions.storage.envelope import (
    SERVED_BYTES_MAX,
    UNCOMPRESSED_BYTES_MAX,
    Entry,
    Envelope,
    Intent,
    RowIds,
    decode_fields,
    decode_image,
    encode_image,
)
from dynamo.transactions.storage.index_rows import ROW_ID_BYTES
from dynamo.transactions.storage.port import Store
from dynamo.transactions.values import KEEP, OnFields, Record, Replace, Unchecked, Update, Written
from dynamo.util.tuples import new_tuple

NONCE_BYTES = 8
RETIRED_TOKENS, RETIRED_TOKEN_BYTES = 8, 8
_TIME_UNCHECKED = Failure(
    Code.NOT_SERVING, "the item may have expired, but the node has yet to check its clock; retry"
)


class BlockedByIntent(Exception):
    """The item has another transaction's intent."""

    def __init__(self, intent: Intent) -> None:
        self.intent = intent


class UpdateRejected(Exception):
    """The caller's function raised `cause`, or its result cannot be stored."""

    def __init__(self, cause: Exception) -> None:
        self.cause = cause


class Proposal(NamedTuple):
    """The state that an update function gives an item."""

    image: bytes | None
    rows: RowIds


@dataclass(slots=True)
class _AfterExpiry:
    """An update function that runs only after its item, if expired, has been deleted."""

    fn: Update

    def __call__(self, old: Any) -> Any:
        return self.fn(old)


def hide_expired(ref: TableRef, table: OpenTable, fn: Update) -> Update:
    """Return a caller's function in the form to which an expired item is missing."""
    return fn if table.expiry is None or ref.shows_expired else _AfterExpiry(fn)


def expire_before(store: Store, item: ItemLocation, envelope: Envelope, fn: Update) -> Envelope:
    """Delete an expired item that `fn` must not see. Raises BlockedByIntent, Unavailable.

    The log thus has the same records as if the nodes had deleted the item first.
    """
    field = item.table.expiry
    if field is None or type(fn) is not _AfterExpiry:
        return envelope
    if not has_expired(field, decode_fields(envelope.image, [field.path]), store.wall_ms()):
        return envelope
    if not store.is_time_checked():
        raise _TIME_UNCHECKED.error()
    envelope = upgrade(store, item, envelope)
    return _install(store, envelope, Proposal(None, ()), item.table.log, is_expiry=True)


def upgrade(store: Store, item: ItemLocation, envelope: Envelope) -> Envelope:
    """Bring an envelope up to the table's generation. Raises BlockedByIntent."""
    if envelope.intent is not None:
        raise BlockedByIntent(envelope.intent)
    table = item.table
    if envelope.generation >= table.generation:
        return envelope
    value = decode_fields(envelope.image, table.paths)
    log, outbox = table.definition.log, envelope.outbox
    if (
        log
        and value is not None
        and envelope.generation < log.generation <= table.definition.filled
    ):
        # A stalled client inserted it behind the backfill, so no caller has seen it yet.
        outbox += (_build_entry(store, table.log, None, envelope.image),)
    rows = _assign_rows(store, item, envelope, value, value)
    return replace(envelope, generation=table.generation, rows=rows, outbox=outbox)


def propose(store: Store, item: ItemLocation, envelope: Envelope, fn: Update) -> Proposal:
    """Run an update function on an upgraded envelope. Raises UpdateRejected."""
    value: Any
    encoded: bytes | None = None
    if type(fn) is _AfterExpiry:
        fn = fn.fn
    try:
        if isinstance(fn, Replace):
            value, encoded = fn.value, fn.encoded
        elif type(fn) is OnFields:
            value = fn(decode_fields(envelope.image, item.table.paths))
        else:
            value = fn(decode_image(envelope.image))
        is_unchecked, check = type(value) is Unchecked, item.table.item_check
        bytes_max = UNCOMPRESSED_BYTES_MAX if check is None else SERVED_BYTES_MAX
        if is_unchecked:
            bytes_max = sys.maxsize
        if is_unchecked or type(value) is Checked:
            value, check = value.value, None
        image = envelope.image
        if value is not KEEP:
            image = encode_image(value, store.register_bytes, encoded, bytes_max=bytes_max)
        if check is not None and image is not None and value is not KEEP:
            record = Record(item.key, item.slot.sort_key, decode_image(image))
            value = check.conform(item.table.name, record, decode_image(envelope.image))
            if value != record.value:
                image = encode_image(value, store.register_bytes, bytes_max=bytes_max)
        if image == envelope.image:
            if image is None:
                item.table.check_missing(item.key, item.slot.sort_key)
            return Proposal(envelope.image, envelope.rows)
        if item.table.expiry and item.table.item_check is None and not is_unchecked:
            _check_new_expiry(store, item.table.expiry, envelope, value)
        if not item.table.indexes:
            return new_tuple(Proposal, (image, ()))
        old = decode_fields(envelope.image, item.table.paths)
        new = decode_fields(image, item.table.paths)
        for index in () if is_unchecked else item.table.indexes.values():
            index.check_change(old, new)
    except Exception as error:
        reraise_interrupt(error)
        raise UpdateRejected(error) from None
    return Proposal(image, _assign_rows(store, item, envelope, old, new))


def write(
    store: Store, item: ItemLocation, envelope: Envelope, fn: Update, *, is_expiry: bool = False
) -> tuple[Envelope, Written]:
    """Change an item. Raises BlockedByIntent, UpdateRejected."""
    envelope = upgrade(store, item, expire_before(store, item, envelope, fn))
    proposal = propose(store, item, envelope, fn)
    after = _install(store, envelope, proposal, item.table.log, is_expiry)
    return after, Written(envelope.image, proposal.image)


def prepare(
    store: Store, item: ItemLocation, envelope: Envelope, fn: Update, intent: Intent
) -> tuple[Envelope, Written]:
    """Claim an item for a transaction. Raises BlockedByIntent, UpdateRejected."""
    stored = expire_before(store, item, envelope, fn)
    envelope = upgrade(store, item, stored)
    image, rows = propose(store, item, envelope, fn)
    if image is None and stored.image is not None and _follows_logs(item, stored):
        envelope = stored  # a full disk has no room for index rows that a delete does not need
    if image != envelope.image:
        intent = replace(intent, is_change=True, image=image, rows=rows, log=item.table.log)
    return replace(envelope, intent=intent), Written(envelope.image, image)


def release(store: Store, envelope: Envelope, transaction: bytes, is_committed: bool) -> Envelope:
    """Remove a decided transaction's intent, if it is still there."""
    intent = envelope.intent
    if intent is None or intent.transaction != transaction:
        return envelope
    envelope = replace(envelope, intent=None)
    if not (is_committed and intent.is_change):
        return envelope
    return _install(store, envelope, Proposal(intent.image, intent.rows), intent.log)


def unreserve(envelope: Envelope) -> Envelope:
    return replace(envelope, is_reserved=False) if envelope.is_reserved else envelope


def retire_marks(envelope: Envelope, finished: Container[bytes]) -> Envelope:
    """Remove the marks of transactions that need no proof any more."""
    kept = tuple([mark for mark in envelope.marks if mark.transaction not in finished])
    if len(kept) == len(envelope.marks):
        return envelope
    tokens = [
        mark.token[:RETIRED_TOKEN_BYTES]
        for mark in envelope.marks
        if mark.token and mark.transaction in finished
    ]
    recent = b"".join([envelope.retired_tokens, *tokens])[-RETIRED_TOKENS * RETIRED_TOKEN_BYTES :]
    retired = envelope.retired + len(tokens)
    return replace(envelope, marks=kept, retired=retired, retired_tokens=recent)


def may_have_retired(envelope: Envelope, token: bytes, since: int) -> bool:
    """Return whether a mark with this token may have been removed since `retired` was `since`."""
    count = envelope.retired - since
    recent = envelope.retired_tokens[-count * RETIRED_TOKEN_BYTES :]
    return count > RETIRED_TOKENS or (count > 0 and token[:RETIRED_TOKEN_BYTES] in recent)


def _check_new_expiry(store: Store, field: Field, envelope: Envelope, value: Any) -> None:
    """An item that already has an unusable time can still be updated."""
    try:
        check_expiry(field, value, store.wall_ms())
    except InvalidRequest:
        old = decode_fields(envelope.image, [field.path])
        if extract_field(value, field) != extract_field(old, field):
            raise


def _follows_logs(item: ItemLocation, envelope: Envelope) -> bool:
    """Return whether no log was opened or closed after the envelope's generation."""
    logs = [log for log in item.table.definition.logs if log.table_id == item.table.id]
    return all(max(log.generation, log.closed_generation) <= envelope.generation for log in logs)


def _install(
    store: Store, envelope: Envelope, proposal: Proposal, log: int, is_expiry: bool = False
) -> Envelope:
    if proposal.image == envelope.image:
        return envelope
    outbox = envelope.outbox
    if log:
        outbox += (_build_entry(store, log, envelope.image, proposal.image, is_expiry),)
    return replace(envelope, image=proposal.image, rows=proposal.rows, outbox=outbox)


def _build_entry(
    store: Store, log: int, old: bytes | None, new: bytes | None, is_expiry: bool = False
) -> Entry:
    return Entry(store.random.randbytes(8), log, store.wall_ms(), old, new, is_expiry)


def _assign_rows(
    store: Store, item: ItemLocation, envelope: Envelope, old: Any, new: Any
) -> RowIds:
    """Keep the rows whose index keys stay, and name a new row for each other key."""
    key, existing, rows = envelope.long_key or item.slot.key, dict(envelope.rows), []
    for index in item.table.indexes.values():
        index_key = index.find_key(key, new)
        if index_key is not None:
            is_kept = index.id in existing and index.find_key(key, old) == index_key
            row_id = existing[index.id] if is_kept else store.random.randbytes(ROW_ID_BYTES)
            rows.append((index.id, row_id))
    return tuple(rows)
