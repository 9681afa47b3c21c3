"""The write of a plain value (Dynamo paper, sections 4.4 and 4.5).

The coordinator gives the value a new version. That version replaces the siblings that the writer's
context covers, and the others stay beside it. A delete is a write without a value. In an `lww`
table, only the value with the latest stamp stays.

Invariant: except by `lww`, a write removes no value that its writer has not seen.
"""

from dynamo.coordination.writes.building import limits, repeats, ttl
from dynamo.coordination.writes.building.future_stamps import check_future_value
from dynamo.coordination.writes.building.loading import load_record
from dynamo.coordination.writes.building.write import (
    BuiltRecord,
    Write,
    WriteRefused,
    find_forgotten,
    finish,
    issue_version,
)
from dynamo.records.codec import encode_record
from dynamo.records.record import CausalContext, Record, apply_write, writer_context


def build_plain(write: Write) -> BuiltRecord:
    """Return the record after a put or a delete. Raises what `build_record` reports."""
    record, seen = load_record(write)
    if write.request.retried:
        write, record = repeats.recall_attempts(write, record)
    operation = write.request.operation
    if not repeats.is_new(record, operation):
        return _build_repeat(write, record, seen)
    rule = write.table.conflict_rule
    if rule == "lww":
        check_future_value(write, record, seen)

    value = issue_version(write, record, seen)
    after = apply_write(  # adds `value`, and drops the siblings that `seen` covers
        record,
        seen,
        value,
        rule,
        write.state.window,
        find_forgotten(write),
        retried=repeats.needs_mark(write),
        expires_ms=_choose_expiry_ms(write),
    )

    limits.check_sibling_count(write, record, after)
    data = encode_record(after)
    limits.check_size(write, after, data, (operation,))
    return finish(write, after, data, writer_context(after, seen, operation))


def _build_repeat(write: Write, record: Record, seen: CausalContext) -> BuiltRecord:
    operation = write.request.operation
    record, data = repeats.accept_repeat(write, record, seen, (operation,))
    return finish(write, record, data, writer_context(record, seen, operation))


def _choose_expiry_ms(write: Write) -> int:
    """Return when the value expires, or 0 for never. Refuses a put that has expired already.

    Each attempt uses its coordinator's clock; merging keeps the latest expiry.
    """
    if write.request.payload is None:
        return 0
    ttl_ms = ttl.choose_ttl_ms(write)
    if ttl_ms <= 0:
        return 0
    if not write.is_owner:  # Its hints do not show an earlier attempt at an owner.
        ttl_ms -= ttl.measure_elapsed_ms(write)
        if ttl_ms <= 0:
            raise WriteRefused(ttl.OLDER_THAN_TTL._replace(unknown=write.request.retried))
    return write.wall_ms + ttl_ms
