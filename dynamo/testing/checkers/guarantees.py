"""The guarantees, as checks against the client history.

For a read that returned the writes V and began after the writes A were acknowledged:

    regular (P5)   each write in A is in V, or was replaced by a write in V or by a delete
    exact (P4)     no write in V appears twice, was reported as not applied, or was replaced by
                   a write in V or A
    atomic         what a read with blocking repair returned or saw replaced binds later reads

An acknowledged write is durable on W disks (P1). A write reported as not applied is fenced on all N
owners and stored by no member (P8). At the end, the replicas are equal (P3) and each record passes
the read checks. Under `lww`, a later write (`Write.lww_order`) replaces earlier ones.

A write with several uncertain attempts may have several dots, so three exceptions apply to it:

1. It may appear beside its successor until the replicas have merged.
2. At the end, only successors whose put was acknowledged directly must have replaced it. Any
   other may have been read, replaced and lost in a crash without meeting the second dot.
3. A retry hidden by a partition may restore it, if it was replaced without knowledge of the
   retry and the record has since forgotten the id (design/retries.md#marked-retries). `check_final`
   counts these.
"""

from collections.abc import Iterable
from functools import lru_cache

from dynamo.model.types import ItemKey, OperationId
from dynamo.records.codec import decode_record, encode_context, live_payloads
from dynamo.records.idempotency import is_keyed
from dynamo.records.record import (
    FENCED,
    OVERWRITTEN,
    Record,
    is_below_watermark,
    operation_state,
    reader_context,
    resolve_operation,
    supersedes,
)
from dynamo.records.restamping import restamp
from dynamo.testing.checkers.history import KeyHistory, Read, Write, found_changes, numbers
from dynamo.testing.cluster.store import Violation

HISTORY_BYTES_MAX = 1024
"""A context's history takes 22 bytes per incarnation that wrote the item and about 30 per open
crash gap. This allows twenty of each."""
OPERATION_BYTES = 22
"""Context bytes per sibling or document entry, for its operation id."""


def check_read(
    history: KeyHistory, read: Read, payloads: tuple[bytes, ...], stamp: int, where: str
) -> int:
    """Check a read and return the set of writes that it returned. Raises Violation."""
    found = found_writes(history, payloads, where)
    check_exact(history, read, found, where)
    missing = read.acknowledged & ~(found | history.replaced_by(found) | history.deleted)
    if missing and history.rule == "lww":
        missing = _select_newer(history, missing, found, stamp)
    if missing:
        raise Violation(
            f"{where} does not show acknowledged {history.describe(missing)}; "
            f"it shows {history.describe(found) or 'nothing'}"
        )
    return found


def found_writes(history: KeyHistory, payloads: tuple[bytes, ...], where: str) -> int:
    """Map payloads to a set of writes. Raises Violation for an unknown or repeated payload."""
    found = 0
    if history.rule == "crdt":
        payloads = tuple(found_changes(payloads))
    for payload in payloads:
        write = history.by_payload.get(payload)
        if write is None:
            raise Violation(f"{where} shows {payload[:40]!r}, which nobody wrote")
        if found & write.bit:
            raise Violation(f"{where} shows {write} twice")
        found |= write.bit
    if history.rule == "lww" and len(payloads) > 1:
        raise Violation(f"{where} shows siblings: {history.describe(found)}")
    return found


def check_exact(history: KeyHistory, read: Read, found: int, where: str) -> None:
    """Raise Violation if a read returned a replaced write or one reported as not applied."""
    if denied := found & read.denied:
        raise Violation(f"{where} shows {history.describe(denied)}, reported as not applied")
    for number in numbers(found):
        write = history.writes[number]
        if write.uncertain > 1:
            continue
        if write.bit & read.forbidden:
            by = [w for w in history.writes if w.replaces & write.bit and w.status != "open"]
            raise Violation(f"{where} shows {write}, replaced by {by}")
        if write.bit & history.replaced_by(found):
            raise Violation(
                f"{where} shows {write} beside its successor: {history.describe(found)}"
            )


def check_durable(
    history: KeyHistory, operation: OperationId, disks: Iterable[list[bytes]], w: int, where: str
) -> None:
    """Raise Violation unless `w` disks hold a record that covers the operation."""
    holders = 0
    for records in disks:
        holders += any(covers_operation(record, operation) for record in records)
        if holders >= w:
            return
    raise Violation(
        f"{where} acknowledges a write of {history.name} that {holders} disks hold, not {w}"
    )


def check_fenced(
    history: KeyHistory, operation: OperationId, disks: list[list[bytes]], where: str
) -> None:
    """Raise Violation unless every owner's disk holds a fence against the operation."""
    fenced = sum(
        any(covers_operation(record, operation) for record in records) for records in disks
    )
    if fenced < len(disks):
        raise Violation(f"{where} reports not applied for {history.name} with only {fenced} fences")


def check_gone(
    history: KeyHistory, operation: OperationId, disks: list[list[bytes]], where: str
) -> None:
    """Raise Violation if any disk stores the operation, in a record or a hint."""
    for records in disks:
        for record in records:
            if _look_up_outcome(_decoded(record), operation) in (0, OVERWRITTEN):
                raise Violation(f"{where} reports a stored write of {history.name} as not applied")


def check_record(history: KeyHistory, read: Read, record: Record, where: str) -> int:
    """Check a replica's final record as if a read had returned it."""
    payloads = live_payloads(record, history.rule)
    stamp = max((value.stamp for value in record.values), default=0)
    return check_read(history, read, payloads, stamp, where)


def are_equivalent(one: Record, other: Record) -> bool:
    """Return whether two records have the same history and values."""
    return supersedes(one, other) and supersedes(other, one) and one.values == other.values


def check_final(history: KeyHistory, found: int, record: Record | None = None) -> int:
    """Raise Violation if a converged replica holds a replaced write.

    Return the number of writes excused as late retries; without `record`, none is excused.
    """
    resurrected = 0
    for number in numbers(found):
        write = history.writes[number]
        forbidden = history.forbidden if write.uncertain < 2 else history.durably_replaced()
        if write.bit & (forbidden | history.replaced_by(found)):
            if record is None or not _is_late_retry(record, write):
                raise Violation(f"at the end {write} is back, beside {history.describe(found)}")
            resurrected += 1
    return resurrected


def check_context(history: KeyHistory, record: Record) -> None:
    """Check that context size depends on incarnations and siblings, not on writes (P4)."""
    context = encode_context(ItemKey(b""), reader_context(record))
    if len(context) > HISTORY_BYTES_MAX + OPERATION_BYTES * len(record.values):
        raise Violation(f"the context of {history.name} has {len(context)} bytes")


def _is_late_retry(record: Record, write: Write) -> bool:
    """Return whether the write was repeated and the record has forgotten its operation id."""
    is_repeated = write.duplicated or write.operation in record.retried
    return is_repeated and is_below_watermark(record, write.operation)


def _select_newer(history: KeyHistory, missing: int, found: int, stamp: int) -> int:
    """Return the missing writes that are newer under `lww` than the returned value or delete.

    The delete's tombstone may already have been collected.
    """
    orders = [history.writes[number].lww_order for number in numbers(found)]
    # A coordinator may raise a keyed write's stamp (design/records.md#last-write-wins); the read
    # shows the stored one.
    orders += [(stamp, restamp(id, stamp)) for _, id in orders if is_keyed(id)]
    if not orders and not stamp:
        orders = [
            w.lww_order for w in history.writes if w.payload is None and w.status != "not applied"
        ]
    observed = max(orders, default=(stamp, OperationId(b"\xff" * 20)))
    if observed >= history.latest:
        return 0
    newer = 0
    for number in numbers(missing):
        if history.writes[number].lww_order > observed:
            newer |= 1 << number
    return newer


_decoded = lru_cache(maxsize=256)(decode_record)
"""The same record bytes are checked many times."""


def _look_up_outcome(record: Record, operation: OperationId) -> int | None:
    return operation_state(record, resolve_operation(record, operation))


def covers_operation(record: bytes, operation: OperationId) -> bool:
    """Return whether a record has the operation, or may have forgotten its id."""
    decoded = _decoded(record)
    known = _look_up_outcome(decoded, operation)
    return known in (0, OVERWRITTEN, FENCED) or is_below_watermark(decoded, operation)
