"""Decodes the coordinator's record and the writer's context, and checks that both are credible."""

from typing import Final

from dynamo.coordination.writes.building.write import Write
from dynamo.errors import InvalidContext
from dynamo.model.types import ItemKey
from dynamo.records.codec import decode_context, decode_record, encode_context
from dynamo.records.record import EMPTY_CONTEXT, CausalContext, Record, reader_context

COUNTER_MAX: Final = 1 << 62
"""A dot counter this high would take 2**30 restarts, so it must be forged."""


def load_record(write: Write) -> tuple[Record, CausalContext]:
    """Return the record and what the writer has seen. Raises InvalidContext and CorruptData."""
    state = write.state
    context = write.request.context
    cached = state.recent.find(write.key, write.stored)
    if cached is not None:
        record = cached.record
    elif write.stored is not None:
        record = decode_record(write.stored)
    else:
        record = state.nothing(write.key)
    if not context:
        return record, EMPTY_CONTEXT
    if cached is not None and cached.context == context:
        seen = cached.seen
    else:
        seen = _load_context(write.key, context, record)
    check_context(write, record, seen)
    return record, seen


def check_context(write: Write, record: Record, seen: CausalContext) -> None:
    """Raise InvalidContext if the context is forged."""
    if seen.history is not record.history and _is_forged(write, record, seen):
        message = "the context covers writes that were never made; read the item for a new one"
        raise InvalidContext(message)


def _load_context(key: ItemKey, context: bytes, record: Record) -> CausalContext:
    """Decode the context. If it matches the record, share its history to skip later unions."""
    complete = reader_context(record)
    if context == encode_context(key, complete):
        return complete
    return decode_context(key, context)


def _is_forged(write: Write, record: Record, seen: CausalContext) -> bool:
    """Return whether the context covers dots that this node never issued, or impossible counters.

    Plausible dots of other nodes cannot be checked here.
    """
    identity = write.state.identity
    known = record.history.vector
    counters = seen.history.vector
    me = identity.actor
    if counters.get(me, 0) > max(identity.issued(write.partition), known.get(me, 0)):
        return True
    if max(counters.values(), default=0) < COUNTER_MAX:
        return False
    return any(
        counter >= COUNTER_MAX and counter > known.get(actor, 0)
        for actor, counter in counters.items()
    )
