"""Apply a change to the few entries of a document that it depends on.

    stored record ─▶ excerpt ─▶ the usual rules ─▶ changed excerpt ─▶ new record
           └───────▶ the hidden entries ────────────────────────────────┘

Invariant: the new record and the response equal those of the whole document, byte for byte. An
excerpt therefore has the record's history and ids, and these values:

    at, below or nearer the root than a changed path    replaced, folded or in conflict
    the lifetime markers                                renewed
    of the others, the oldest and the newest            the generation's start; the context's stamp
    this node's latest counter entry                    `CounterConfirmations.confirmed_up_to`
    the latest retry's entry                            `is_after_retry`
    the other attempts of all those                     replaced with them

A rule that reads any other value must add it here.

See design/records.md#crdt-documents.
"""

from bisect import bisect_right, insort
from collections.abc import Sequence
from itertools import compress, count
from typing import Final, NamedTuple

from dynamo.coordination.writes.documents import ENTRIES_MAX
from dynamo.crdt.changes import is_counter_change
from dynamo.crdt.entries import Change, find_related, is_counter
from dynamo.model.types import Actor, OperationId
from dynamo.records.codec import encode_record
from dynamo.records.columns import Columns, decode_columns
from dynamo.records.record import Record, Value, find_latest_retry, outdates_mark
from dynamo.util.tuples import new_tuple

EXCERPT_FROM_BYTES: Final = 512
"""A shorter record has too few entries to gain from an excerpt."""


class Excerpt(NamedTuple):
    """A document that is split into the values that a change depends on, and the hidden ones."""

    record: Record
    whole: Columns
    shown: list[int]
    """The ascending positions of the excerpt's values in the whole document."""
    unchanged_entry: OperationId
    """A shown entry that the change leaves in place. The hidden ones share its expiry."""

    def encode_whole(self, changed: Record) -> bytes:
        """Return the encoded document in which `changed` replaces the excerpt."""
        history, floor, operations, shown_values, _, expiries = changed
        values = list(self.whole.record.values)
        for at in reversed(self.shown):
            del values[at]
        for value in shown_values:
            insort(values, value)
        if expiry_ms := expiries.get(self.unchanged_entry):
            ids = dict(self.whole.record.expiries)
            for value in self.record.values:
                ids.pop(value.operation, None)
            expiries = {**dict.fromkeys(sorted([*ids, *expiries]), expiry_ms), **expiries}
        fields = history, floor, operations, tuple(values), self.whole.record.retried, expiries
        return encode_record(new_tuple(Record, fields))


def take_excerpt(
    data: bytes, changes: Sequence[Change], operation: OperationId, actor: Actor
) -> Excerpt | None:
    """Return the excerpt for a write that is not marked as a retry, or None if it needs it all."""
    paths = [change.path for change in changes]
    if len(data) < EXCERPT_FROM_BYTES or not all(paths):
        return None
    whole = decode_columns(data)
    if whole is None or operation in whole.operations or operation in whole.record.operations:
        return None
    record, actors, _, stamps, operations, payloads = whole
    history, floor, retired, values, retried, expiries = record
    writes = len(set(operations))
    if writes + len(changes) >= ENTRIES_MAX:  # a marker may be added too
        return None
    if retried and outdates_mark(operation, retried):
        return None
    shown = set(find_related(payloads, paths))
    if len(shown) == len(values):
        return None
    others, positions = list(stamps), list(range(len(values)))
    for at in sorted(shown, reverse=True):
        del others[at], positions[at]
    newest = positions[others.index(max(others))]
    shown.update((newest, positions[others.index(min(others))]))
    # Only an increment needs it, and the search is long in a document without counters.
    end = bisect_right(actors, actor) if any(map(is_counter_change, changes)) else 0
    for at in reversed(range(end)):
        if actors[at] != actor or is_counter(payloads[at]):
            shown.add(at)
            break
    ordered = sorted(shown)
    if retried or writes < len(values):
        ids = {find_latest_retry(retried), *[operations[at] for at in ordered]}
        ordered = list(compress(count(), map(ids.__contains__, operations)))
    kept = tuple([new_tuple(Value, values[at]) for at in ordered])
    if expiries:
        expiries = {each: expiries[each] for each in sorted([operations[at] for at in ordered])}
    record = new_tuple(Record, (history, floor, retired, kept, retried, expiries))
    return new_tuple(Excerpt, (record, whole, ordered, operations[newest]))
