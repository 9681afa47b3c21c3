"""Merge the records of a quarantined store into the current one, as replicas merge them."""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import NamedTuple

from dynamo.config import TableConfig
from dynamo.limits import Limits
from dynamo.model.causal_history import History
from dynamo.model.keys import is_register_key, item_of_register, partition_of_key, table_of_key
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.types import Actor, ItemKey, PartitionId, TableId
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import EMPTY_RECORD, Record, RetryWindow, merge, restrict_record
from dynamo.repair.handoff.hints import is_hint_key, parse_hint_key
from dynamo.storage.port import Engine
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register
from dynamo.strong.reinstatement import is_unwritten
from dynamo_node.recovery.selection import Omission, Selection

_WINDOW = RetryWindow(Limits().operations_max, Limits().retry_window_ms)


class MergeCounts(NamedTuple):
    merged: int
    omitted: Counter[tuple[TableId, Omission]]
    pending: dict[TableId, set[PartitionId]]
    """Where the running node must reinstate the registers."""


def merge_records(
    engine: Engine,
    records: Iterable[tuple[bytes, bytes]],
    tables: Iterable[TableConfig],
    selection: Selection,
    rename: Callable[[Actor], Actor],
) -> MergeCounts:
    """Merge the selected items, hints and registers of `tables`. Idempotent.

    `rename` gives the writer under which an only copy returns.
    """
    by_id, count = {table.id: table for table in tables}, 0
    omitted, pending = Counter[tuple[TableId, Omission]](), dict[TableId, set[PartitionId]]()
    for stored_key, old in records:
        key = ItemKey(stored_key)
        item = _item_key(key)
        id = table_of_key(item)
        omission = selection.find_omission(id, item) if id in by_id else Omission.DROPPED
        if omission is not None:
            omitted[id, omission] += 1
            continue
        table, current = by_id[id], engine.get(key)
        is_only_copy = selection.is_only_copy(id, item)
        if not table.is_strong:
            merged = _merge(table, current, old, rename if is_only_copy else None)
        elif not selection.was_missing(id, item):
            merged = _merge_registers(current, old, replaces_absence=False)
        else:
            is_shared = selection.is_shared(id, item)
            if is_shared or table.name.startswith(ITEMS_PREFIX):
                pending.setdefault(id, set()).add(partition_of_key(item))
            if selection.is_hidden(table, current, old):
                omitted[id, Omission.MAYBE_DELETED] += 1
                continue
            if is_shared and is_only_copy:  # no vote of this node alone can return it
                count += 1
                continue
            merged = _merge_registers(current, old, replaces_absence=not is_shared)
        if merged != current:
            engine.put(key, merged, None)
        count += 1
        if engine.checkpoint_due():
            flush(engine)
    return MergeCounts(count, omitted, pending)


def flush(engine: Engine) -> None:
    """Write everything in memory to the log and then to the table."""
    while (group := engine.take_group()) is not None:
        group.run()
        engine.synced(group)
    if (checkpoint := engine.begin_checkpoint()) is not None:
        for step in checkpoint.slices():
            step()
        engine.checkpointed(checkpoint)


def _item_key(key: ItemKey) -> ItemKey:
    if is_hint_key(key):
        return parse_hint_key(key)[1]
    return item_of_register(key) if is_register_key(key) else key


def _merge(
    table: TableConfig, current: bytes | None, old: bytes, rename: Callable[[Actor], Actor] | None
) -> bytes:
    if current == old or (current is None and rename is None):
        return old
    mine, theirs = EMPTY_RECORD if current is None else decode_record(current), decode_record(old)
    if rename is not None:
        theirs = _reissue(theirs, mine, rename)
    return encode_record(merge(mine, theirs, table.conflict_rule, _WINDOW))


def _reissue(old: Record, mine: Record, rename: Callable[[Actor], Actor]) -> Record:
    """Give the values that `mine` has not seen the dots of a writer that no owner knows.

    Other owners may count all dots of the lost disk as seen, and would drop the values as stale.
    """
    unseen = [each for each in old.values if not mine.history.covers(each.actor, each.counter)]
    if not unseen:
        return old
    history = History(
        {rename(actor): counter for actor, counter in old.history.vector.items()},
        {rename(actor): gaps for actor, gaps in old.history.gaps.items()},
    )
    values = tuple(sorted(each._replace(actor=rename(each.actor)) for each in unseen))
    return restrict_record(old._replace(history=history), values, old.operations)


def _merge_registers(stored: bytes | None, quarantined: bytes, *, replaces_absence: bool) -> bytes:
    if stored is None or stored == quarantined:
        return quarantined
    current, old = Acceptor.decoded(stored), Acceptor.decoded(quarantined)
    # A vote of the current store is the later one, even if a new bootstrap reset the ballots.
    has_voted = bool(current.value) and current.is_vote
    newer = current if has_voted or current.accepted > old.accepted else old
    if replaces_absence and is_unwritten(decode_register(current.value)):
        newer = old  # a round has only recorded that the item was missing
    return newer._replace(promised=max(current.promised, old.promised)).encoded()
