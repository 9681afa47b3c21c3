"""From a change of a document to the record that is shipped (tables of the rule `crdt`).

A coordinator takes the change apart (dynamo.crdt.changes): the entry that comes gets a dot, and
those that it replaces are gone for all who hear of it. So documents travel, are repaired, handed
over and removed like any other item.

Changes that are one share a record, so whoever hears of one of them hears of all. Each entry among
them has a dot and an operation id of its own, made of that of the whole: it is replaced or removed
by itself later. A retry makes the same ids.

Increments are folded into one share per coordinator (dynamo.coordination.writes.counters).
A counter's share is joined only where this node knows all its later dots of the item. After a crash
it may have shipped another sum of the same share, which others hold: the gap in the record's
history says so (dynamo.model.causal_history), and then the old share stands until the gap is closed.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import mmh3

from dynamo.coordination.writes.counters import is_share, select_foldable, share_id
from dynamo.crdt.changes import Step, applied, counts
from dynamo.crdt.entries import (
    INTEGER_MAX,
    Change,
    Entry,
    Kind,
    Removal,
    address,
    entry_of,
    lies_at,
    packed,
)
from dynamo.model.causal_history import EMPTY, ENDLESS, Dot, History
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.types import Actor, OperationId, Stamp
from dynamo.records.expiry import ended, ending_together, extended, judged_at
from dynamo.records.expiry_times import NEVER
from dynamo.records.idempotency import flag_increment, is_keyed, keyed_operation, write_identity
from dynamo.records.record import (
    OPERATION_BYTES,
    CausalContext,
    Record,
    RetryWindow,
    Value,
    highest_stamp,
    operation_stamp,
    written,
)

ENTRIES_MAX = 1000
"""Entries of one item. Raising it: larger documents, each change of which writes all of it; a
context that covers every one must stay below CONTEXT_BYTES_MAX (22 bytes each, and twice
that for a counter: its share and its last increment)."""
SKEWS_MIN = 4
"""A document lives for so many times `skew_ms_max` at least. Lowering it: one that is changed all
the time ends all the same."""


class Behind(Exception):
    """This node's record lacks something of what the author of a removal has seen. What an entry
    had replaced cannot be told from that by its name, so the record must be complete first."""


class Ending(Exception):
    """By another node's clock the document may have ended, and a change of which this node has not
    heard may have begun a new life. This one would join the old life with it."""

    def __init__(self, wait_ms: int) -> None:
        """`wait_ms`: until it has ended here too."""
        self.wait_ms = wait_ms


class Life(NamedTuple):
    """What a change does to a document's end (dynamo.records.expiry)."""

    now_ms: int
    """By the coordinator's clock."""
    after_ms: int
    """What lives beyond that is there by every clock: it goes on …"""
    until_ms: int
    """… until then at least, as does what comes. The rest has ended: nothing is added to it."""


def life_of(now_ms: int, skew_ms: int, ttl_ms: int) -> Life:
    """The end is rounded up by a 64th of the time at most: so most changes alter nothing in the
    entries that stay, and travel as patches. Nothing lives so shortly that all changes would have
    to wait for its end (`_judged`)."""
    if ttl_ms <= 0:
        return Life(now_ms, now_ms + skew_ms, NEVER)
    ttl_ms = max(ttl_ms, SKEWS_MIN * skew_ms)
    step_ms = max(ttl_ms // 64, 1)
    return Life(now_ms, now_ms + skew_ms, -(-(now_ms + ttl_ms) // step_ms) * step_ms)


def may_count_twice(changes: Sequence[Change], retried: bool) -> bool:
    """Whether changes that are not known here must not be begun: an earlier attempt may have been
    applied elsewhere."""
    return retried and any(map(counts, changes))


def operations_of(operation: OperationId, changes: Sequence[Change]) -> tuple[OperationId, ...]:
    """The operation, which stands for all that is taken out, and one for each entry that comes. An
    entry that comes alone has the operation's own."""
    if len(changes) == 1:
        return (operation,)
    operations = [operation]
    for number, entry in enumerate([each for each in changes if isinstance(each, Entry)]):
        part = _part_of(operation, number)
        operations.append(flag_increment(part) if counts(entry) else part)
    return tuple(operations)


def changed(
    record: Record,
    seen: CausalContext,
    changes: Sequence[Change],
    write: Value,
    new_dot: Callable[[int], Dot],
    life: Life,
    window: RetryWindow,
    forgotten_up_to: int = 0,
    *,
    retried: bool = False,
    confirmed: int = 0,
) -> Record:
    """The record after changes of its document that are one: first what is to go, then what comes.
    `write` has a new dot, the operation, and its own stamp; `new_dot` gives more, each above a
    counter. `seen` is what the author of a removal saw. This node's increments are confirmed up
    to the dot counter `confirmed`.

    Raises InvalidRequest if there is something else at that address; Behind; Ending.
    """
    removals = [change for change in changes if isinstance(change, Removal)]
    entries = [change for change in changes if isinstance(change, Entry)]
    if removals and not record.history.descends(seen.history):
        raise Behind
    operations = operations_of(write.operation, changes)
    if record.expiries or life.until_ms < NEVER:
        record = ending_together(record)
        life = _judged(record, life)
        record = extended(record, life.after_ms, life.until_ms)
        write = write._replace(stamp=_after_the_last_life(record, life, write.stamp))
    rest, is_alone = (life, window, forgotten_up_to, retried), len(changes) == 1
    if removals or not is_alone:
        payloads = [value.payload or b"" for value in record.values]
        were_seen = [_is_covered(value, seen) for value in record.values]
        gone = {i for each in removals for i in applied(each, payloads, were_seen).replaced}
        record = _after(record, Step(tuple(sorted(gone)), None), write, *rest)
    for entry, operation in zip(entries, operations[-len(entries) :], strict=False):
        if not is_alone:
            write = write._replace(counter=new_dot(write.counter).counter, operation=operation)
        record = _after(record, _step(record, entry, life), write, *rest)
        if counts(entry):
            fold = _plan_fold(record, entry, write, life, forgotten_up_to, confirmed)
            if fold is not None:
                dot = new_dot(write.counter)
                write = write._replace(counter=dot.counter, operation=share_id(dot))
                record = _after(record, fold, write, life, window, forgotten_up_to, False)
                requests = {
                    op: state for op, state in record.operations.items() if not is_share(op)
                }
                record = record._replace(operations=requests)
    return record


def count_entries(record: Record) -> int:
    """Return the size that `ENTRIES_MAX` limits: the entries, as if all were compacted."""
    distinct: set[object] = set()
    for value in record.values:
        path, kind, content = entry_of(value.payload)
        distinct.add((value.actor, path, kind, content if kind is Kind.SET else None))
    return len(distinct)


def seen_by_author(
    record: Record, actor: Actor, operations: Sequence[OperationId]
) -> CausalContext:
    """What a document's writer is told of: its own entries, and nothing that it never saw. Where
    those were replaced already, the coordinator's newest dot stands for them."""
    own = [value for value in record.values if value.operation in operations]
    dots = [(value.actor, value.counter) for value in own]
    newest = record.history.vector.get(actor, 0)
    alone = EMPTY
    for dot in dots or ([(actor, newest)] if newest else []):
        alone = alone.with_lone_dot(*dot)
    return CausalContext(alone, highest_stamp(record), tuple(operations))


def _judged(record: Record, life: Life) -> Life:
    """What a change goes by. Clocks differ by the skew at most, so no node extends a document after
    another one has taken it for ended:

        now:  … extends it ─┼─ waits ────────┼─ begins the next life …
                      end - 2 × skew     end - skew

    Raises Ending.
    """
    after_ms = judged_at(record, life.after_ms)
    skew_ms = life.after_ms - life.now_ms
    for end_ms in record.expiries.values():
        if after_ms < end_ms <= life.after_ms + skew_ms:
            raise Ending(end_ms - life.after_ms)
    return life._replace(after_ms=after_ms)


def _after_the_last_life(record: Record, life: Life, stamp: Stamp) -> Stamp:
    """A stamp of now for what comes. Its author's own may be of a time at which something was there
    that has ended since, here or where this node does not see it."""
    over_ms = max([end for end in record.expiries.values() if end <= life.after_ms], default=0)
    return Stamp(max(stamp, max(life.now_ms, over_ms) << LOGICAL_BITS))


def _step(record: Record, entry: Entry, life: Life) -> Step:
    """What an entry does here."""
    over = ended(record, life.after_ms)
    held = [b"" if value.operation in over else value.payload or b"" for value in record.values]
    return applied(entry, held, ())


def _plan_fold(
    record: Record,
    increment: Entry,
    write: Value,
    life: Life,
    forgotten_up_to: int,
    confirmed: int,
) -> Step | None:
    """Return the step that compacts the counter that `write` has incremented, or None.

    Raises InvalidRequest if `increment` takes this node's total beyond 64 bits.
    """
    where, over = address(increment.path, Kind.COUNTER), ended(record, life.after_ms)
    entries = [
        value
        for value in record.values
        if lies_at(value.payload or b"", where) and value.operation not in over
    ]
    since = Dot(write.actor, _knows_since(record.history, write.actor, forgotten_up_to))
    own = {v: int(entry_of(v.payload).content) for v in select_foldable(entries, since, ENDLESS)}
    packed(increment._replace(content=sum(own.values())))  # validates the range
    if len(record.values) > ENTRIES_MAX:
        confirmed = write.counter - 1  # a full document has no room for pending increments
    folded = set(select_foldable(entries, since, confirmed))
    total = sum(own[value] for value in folded)
    if len(folded) < 2 or abs(total) > INTEGER_MAX:
        return None
    places = tuple(place for place, value in enumerate(record.values) if value in folded)
    return Step(places, packed(increment._replace(content=total)))


def _may_replace(write: Value, old: Value) -> bool:
    """Return whether `write` removes an entry that it supersedes, or leaves it hidden in place.

    Two coordinators may apply two duplicated writes in opposite orders. If each write removed the
    other, the merge would hold neither, so an entry removes only entries with a lower id."""
    return write.payload is None or is_share(write.operation) or old.operation < write.operation


def _after(
    record: Record,
    step: Step,
    write: Value,
    life: Life,
    window: RetryWindow,
    forgotten_up_to: int,
    retried: bool,
) -> Record:
    """The record after one step, under the dot of `write`."""
    expires_ms = life.until_ms if life.until_ms < NEVER else 0
    replaced = [record.values[i] for i in step.replaced]
    stamp = Stamp(max([write.stamp, *(value.stamp + 1 for value in replaced)]))
    write = write._replace(stamp=stamp, payload=step.payload)
    gone = CausalContext(
        EMPTY, stamp, tuple([old.operation for old in replaced if _may_replace(write, old)])
    )
    return written(
        record,
        gone,
        write,
        "crdt",
        window,
        forgotten_up_to,
        retried=retried,
        expires_ms=expires_ms,
    )


def _part_of(operation: OperationId, number: int) -> OperationId:
    """The id of an entry that came with others: of the same stamp, and like no other."""
    if is_keyed(operation):
        key = write_identity(operation) + bytes((number,))
        return keyed_operation(operation_stamp(operation), key)
    stamp, digest = operation[:8], mmh3.mmh3_x64_128_digest(operation + bytes((number,)))
    return OperationId((stamp + digest)[:OPERATION_BYTES])


def _is_covered(value: Value, seen: CausalContext) -> bool:
    return seen.history.covers(value.actor, value.counter) or value.operation in seen.operations


def _knows_since(history: History, actor: Actor, forgotten_up_to: int) -> int:
    """The counter above which this record knows every dot that the actor gave the item."""
    if history.vector.get(actor, 0) < forgotten_up_to:
        return ENDLESS
    gaps = history.gaps.get(actor, ())
    return gaps[-1][1] if gaps else 0
