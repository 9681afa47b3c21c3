"""The limits on a record's siblings, entries and bytes.

Merges can take a record over any limit. A limit therefore refuses only a write that adds something,
so that the writer can always merge or delete. Expired values do not count, because the writer
cannot replace them (`records.hidden_values`).
"""

from dynamo.coordination.writes.building.repeats import is_unkeyed_retry
from dynamo.coordination.writes.building.write import Write, WriteRefused
from dynamo.coordination.writes.documents import ENTRIES_MAX, count_entries
from dynamo.errors import Code, Failure
from dynamo.limits import MERGEABLE_FACTOR
from dynamo.messages.kv import MERGEABLE_PUT
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import OperationId
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.expiry import expired_operations, live_values
from dynamo.records.record import Record, operation_state, restrict_record, siblings


def check_sibling_count(write: Write, before: Record, after: Record) -> None:
    """Refuse a write that raises the number of siblings above the limit.

    A retry may go up to twice the limit. Its refusal would leave the outcome unknown, and its first
    attempt may join the siblings anyway. A mergeable put may go further, but no further than a
    document, so that a context can still cover every value.
    """
    if len(after.values) < 2:
        return
    limit = write.table.siblings_max or write.state.limits.siblings_max
    if write.request.kind == MERGEABLE_PUT and not write.table.siblings_max:
        limit = max(limit, min(MERGEABLE_FACTOR * limit, ENTRIES_MAX))
    allowed = 2 * limit if is_unkeyed_retry(write) else limit
    count = len(live_values(before, write.wall_ms))
    if len(live_values(after, write.wall_ms)) > max(allowed, count):
        message = (
            f"the item has {count} siblings, at most {limit}; "
            "read it, merge them, and write with the context"
        )
        raise WriteRefused(Failure(Code.TOO_MANY_SIBLINGS, message))


def check_entry_count(before: Record, after: Record) -> None:
    """Refuse a change that raises the number of a document's entries above the limit."""
    may_be_full = len(before.values) < len(after.values) > ENTRIES_MAX
    if may_be_full and count_entries(before) < count_entries(after) > ENTRIES_MAX:
        message = f"the document has {count_entries(before)} entries, at most {ENTRIES_MAX}"
        raise WriteRefused(Failure(Code.VALUE_TOO_LARGE, message))


def check_size(
    write: Write, after: Record, data: bytes, operations: tuple[OperationId, ...]
) -> None:
    """Refuse a write that adds a value, under one of `operations`, if `data` is too large."""
    limit = write.state.limits.record_bytes_max
    if len(data) <= limit or write.request.payload is None:
        return
    if not any(operation_state(after, operation) == 0 for operation in operations):
        return
    size = _measure_content(data, limit, write.table.conflict_rule, write.wall_ms)
    if size > limit:
        message = (
            f"the item with all its siblings would have {size} bytes, "
            f"at most {limit}; merge the siblings or write less"
        )
        raise WriteRefused(Failure(Code.VALUE_TOO_LARGE, message))


def _measure_content(data: bytes, limit: int, rule: ConflictRule, now_ms: int) -> int:
    """Return a record's size without expired values, and without the attempts and ids of retries.

    They are free only up to half of the limit, because frames and memtables may hold just twice it.
    """
    record = decode_record(data)
    values = siblings(record) + [value for value in record.values if value.payload is None]
    if rule != "crdt":  # A document's entries outlive their own expiries.
        expired = expired_operations(record, now_ms)
        values = [value for value in values if value.operation not in expired]
    content = restrict_record(record._replace(retried=()), tuple(values), {})
    return max(len(encode_record(content)), len(data) - limit // 2)
