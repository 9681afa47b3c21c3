"""Merge the records of a quarantined store into the current one, as replicas merge them."""

from collections.abc import Iterable

from dynamo.config import TableConfig
from dynamo.limits import Limits
from dynamo.model.keys import is_register_key, item_of_register, partition_of_key, table_of_key
from dynamo.model.types import ItemKey, PartitionId
from dynamo.records.codec import decode_record, encode_record
from dynamo.records.record import RetryWindow, merge
from dynamo.repair.handoff.hints import is_hint_key, parse_hint_key
from dynamo.storage.port import Engine
from dynamo.strong.acceptor import Acceptor

_WINDOW = RetryWindow(Limits().operations_max, Limits().retry_window_ms)


def merge_records(
    engine: Engine,
    records: Iterable[tuple[bytes, bytes]],
    tables: Iterable[TableConfig],
    rebuilt: frozenset[PartitionId],
) -> int:
    """Merge the items, hints and registers of `tables`; return how many. Idempotent.

    `rebuilt` partitions are skipped, except for tables that have no other replica.
    """
    by_id = {table.id: table for table in tables}
    replicated = {id for id, table in by_id.items() if table.n > 1 or len(table.regions) > 1}
    count = 0
    for stored_key, old in records:
        key = ItemKey(stored_key)
        item = _item_key(key)
        table = by_id.get(table_of_key(item))
        if table is None or (table.id in replicated and partition_of_key(item) in rebuilt):
            continue
        current = engine.get(key)
        if current != old:
            engine.put(key, old if current is None else _merge(table, current, old), None)
        count += 1
        if engine.checkpoint_due():
            flush(engine)
    return count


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


def _merge(table: TableConfig, current: bytes, old: bytes) -> bytes:
    if table.is_strong:
        return _merge_registers(Acceptor.decoded(current), Acceptor.decoded(old)).encoded()
    merged = merge(decode_record(current), decode_record(old), table.conflict_rule, _WINDOW)
    return encode_record(merged)


def _merge_registers(current: Acceptor, old: Acceptor) -> Acceptor:
    # A vote of the current store is the later one, even if a new bootstrap reset the ballots.
    has_voted = bool(current.value) and current.is_vote
    newer = current if has_voted or current.accepted > old.accepted else old
    return newer._replace(promised=max(current.promised, old.promised))
