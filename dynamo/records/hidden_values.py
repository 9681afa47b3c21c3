"""Keeps the values that a read hid as expired out of reach of the reader's next write.

Invariant: a write replaces only the values that its caller was shown.

A value that has expired on the replicas that answered may have been extended on others, and a touch
adds no dot that would protect it. A reader's context therefore has a *placeholder* in place of each
such value's id, which names its dot:

    placeholder = the actor's position in the sorted vector (8 bytes) + "hide" + counter (8)

The context's history stays whole, because sessions and change streams compare it with what they
have seen. A write takes the named dots out of it. The reaper removes the values that stay expired.

See design/records.md#expiry.
"""

import struct
from typing import Final

from dynamo.model.causal_history import Dot
from dynamo.model.table_config import ConflictRule
from dynamo.model.types import OperationId
from dynamo.records.expiry import align_expiries, evaluation_time_ms
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import write_identity
from dynamo.records.record import (
    CausalContext,
    Record,
    Value,
    list_write_expiries,
    reader_context,
    siblings,
)

HIDDEN_MAX: Final = 256
"""A write spares so many hidden values: those that expired last. They add up while a member is away
and none can be reaped. Raising it enlarges records and contexts then."""

_PLACEHOLDER: Final = struct.Struct(">Q4sQ")
_TAG: Final = b"hide"
_ZEROS: Final = bytes(6)
"""A placeholder begins with them, so no id with a timestamp looks like one."""


def build_shown_context(record: Record, rule: ConflictRule, now_ms: int) -> CausalContext:
    """Return the context for a reader that is shown the values that are live at `now_ms`.

    Under `lww`, stamps decide what a write replaces, so that context spares nothing.
    """
    context = reader_context(record)
    if not record.expiries or rule == "lww":
        return context
    hidden = _select_hidden(record, rule, now_ms)
    if not hidden:
        return context
    spared = {value.operation for value in hidden}
    positions = {actor: at for at, actor in enumerate(sorted(record.history.vector))}
    operations = [each for each in context.operations if each not in spared]
    operations += [
        OperationId(_PLACEHOLDER.pack(positions[value.actor], _TAG, value.counter))
        for value in hidden
    ]
    return CausalContext(context.history, context.stamp, tuple(operations))


def exclude_hidden(context: CausalContext) -> CausalContext:
    """Return what a write with this context replaces."""
    if _ZEROS not in b"".join(context.operations):  # one search instead of a test for each
        return context
    actors = sorted(context.history.vector)
    operations: list[OperationId] = []
    dots: list[Dot] = []
    for operation in context.operations:
        position, tag, counter = _PLACEHOLDER.unpack(operation)
        if tag == _TAG and position < len(actors) and counter:
            dots.append(Dot(actors[position], counter))
        else:
            operations.append(operation)
    return CausalContext(context.history.without(dots), context.stamp, tuple(operations))


def _select_hidden(record: Record, rule: ConflictRule, now_ms: int) -> list[Value]:
    """Return the attempts of the writes that a reader is not shown, within HIDDEN_MAX.

    The entries of a document expire together, and the limit does not separate them.
    """
    if rule == "crdt":
        record = align_expiries(record)
        ends = record.expiries
        now_ms = evaluation_time_ms(record, now_ms)
        hidden = [value for value in record.values if ends.get(value.operation, NEVER) <= now_ms]
    else:  # A node with a faster clock may have stripped a value that is still live at `now_ms`.
        ends = list_write_expiries(record)
        live = [value for value in siblings(record) if ends.get(value.operation, NEVER) > now_ms]
        shown = {write_identity(value.operation) for value in live}
        hidden = [value for value in record.values if write_identity(value.operation) not in shown]
    if len(hidden) <= HIDDEN_MAX:
        return hidden
    from_ms = sorted([ends.get(value.operation, NEVER) for value in hidden])[-HIDDEN_MAX]
    return [value for value in hidden if ends.get(value.operation, NEVER) >= from_ms]
