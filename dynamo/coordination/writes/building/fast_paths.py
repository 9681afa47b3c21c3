"""Fast paths for the two most common writes: an overwrite and an increment.

Invariant: each gives the record and context of `build_plain` or `build_document`, byte for byte.
It returns None unless the write is an owner's first attempt, has no TTL and cannot be refused.

Both stay because the counts of `tools/count_work.py` justify them. Without them, the nodes execute
5 % more bytecodes for a put, 15 % more for a batch of 250 puts, and 10 % more for an increment.
"""

from functools import partial
from typing import Final

from dynamo.coordination.writes.building.crdt import find_confirmed
from dynamo.coordination.writes.building.write import BuiltRecord, Write, choose_stamp, count_gaps
from dynamo.coordination.writes.increments import find_counter
from dynamo.crdt.entries import Change
from dynamo.model.causal_history import EMPTY
from dynamo.records.codec import DIGEST_BYTES, encode_context
from dynamo.records.overwrite import decode_single_value
from dynamo.records.record import CausalContext, Value
from dynamo.util.tuples import new_tuple

_GROWTH_BYTES: Final = 512
"""An upper bound on what a write adds to a record besides its payload."""


def try_overwrite(write: Write) -> BuiltRecord | None:
    """Replace a plain item's only value, which the writer has seen or wins over by `lww`."""
    state, table, request, partition, key, _, stored, is_owner = write
    payload = request.payload
    if stored is None or payload is None or not is_owner:
        return None
    if request.retried or request.ttl_ms or table.ttl_ms:
        return None
    context = request.context
    keeps_siblings = table.conflict_rule != "lww"
    if keeps_siblings and not context:
        return None
    if len(stored) + len(payload) + _GROWTH_BYTES > state.limits.record_bytes_max:
        return None
    operation = request.operation
    single = decode_single_value(stored)
    if single is None or not single.takes(operation):
        return None
    if single.retried and not single.keeps_ids(operation, state.window):
        return None
    if not (single.context(key) == context if context else single.is_older_than(operation)):
        return None
    identity = state.identity
    actor = identity.actor
    highest = single.vector.get(actor, 0)
    if highest < identity.forgotten_up_to(partition):
        return None  # The new dot needs a gap.

    counter = identity.next_counter(partition, highest)
    stamp = choose_stamp(operation, single.stamp)
    value = (actor, counter, stamp, operation, payload)
    after = single.overwrite(value, state.window, keeps_siblings)
    gaps = count_gaps(single.gaps) if single.gaps else 0
    return BuiltRecord(after, single.context(key), stamp, gaps, stored[:DIGEST_BYTES])


def try_increment(write: Write, changes: tuple[Change, ...]) -> BuiltRecord | None:
    """Apply a single increment to a stored document."""
    state, table, request, partition, key, _, stored, is_owner = write
    if stored is None or len(changes) != 1 or not is_owner:
        return None
    if request.retried or request.context or request.ttl_ms or table.ttl_ms:
        return None
    payload = request.payload or b""
    if len(stored) + 2 * len(payload) + _GROWTH_BYTES > state.limits.record_bytes_max:
        return None
    operation = request.operation
    identity = state.identity
    counter = find_counter(stored, changes[0], operation, identity.actor)
    if counter is None:
        return None

    record = counter.whole.record
    new_dot = partial(identity.next_dot, partition)
    dot = identity.next_dot(partition, record.history.vector.get(identity.actor, 0))
    value = new_tuple(
        Value, (dot.actor, dot.counter, choose_stamp(operation, 0), operation, payload)
    )
    confirmed, shipped = find_confirmed(write, record, dot)
    forgotten_up_to = identity.forgotten_up_to(partition)
    after, patch, history, stamp = counter.add(
        value, new_dot, state.window, forgotten_up_to, confirmed=confirmed, shipped=shipped
    )

    own_dot = EMPTY.with_lone_dot(dot.actor, dot.counter)
    context = encode_context(key, new_tuple(CausalContext, (own_dot, stamp, (operation,))))
    built = BuiltRecord(after, context, stamp, count_gaps(history.gaps), stored[:DIGEST_BYTES])
    built.patch = patch
    built.counted = history.vector[dot.actor]
    state.confirmations.track(key, confirmed, built.counted)
    return built
