"""Predicts which local records a message makes the node read. A wrong guess only costs time."""

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple

from dynamo.coordination.state import CoordinatorState
from dynamo.errors import ProtocolViolation
from dynamo.messages import (
    anti_entropy,
    batch,
    hints,
    kv,
    passes,
    query,
    shipping,
    snapshot,
    strong,
    ttl,
)
from dynamo.messages.register_reads import RegisterGets
from dynamo.messages.registry import SPECS, parse
from dynamo.model.keys import (
    is_register_key,
    list_register_ranges,
    partition_bounds,
    register_bounds,
    register_key,
    table_of_key,
)
from dynamo.model.types import ItemKey, TableId
from dynamo.repair.anti_entropy.trees import ROWS_MAX, SPARSE_LEAVES
from dynamo.repair.backup import pages as snapshot_pages
from dynamo.repair.handoff.differences import KEYS_MAX
from dynamo.repair.passes.pages import count_leaves
from dynamo.replica.range_reader import RANGE_ITEMS_MAX
from dynamo.replica.replica import PAGE_ITEMS_MAX


class ReadSet(NamedTuple):
    """Keys, or the arguments of a scan: after, until, limit and reverse."""

    keys: tuple[ItemKey, ...] = ()
    scan: tuple[ItemKey, ItemKey, int, bool] | None = None
    skips_values: bool = False
    """Whether the scan is of keys alone."""

    def count_rows(self) -> int:
        """Return the most rows that are read."""
        return len(self.keys) if self.scan is None else self.scan[2]


_NOTHING: Final = ReadSet()
_RESPONSES: Final = frozenset(
    (
        kv.REPLICA_STORED,
        kv.REPLICA_MERGED,
        kv.REPLICA_SAME,
        kv.REPLICA_RECORD,
        kv.REPLICA_DIGEST,
        kv.PUT_RESPONSE,
        kv.GET_RESPONSE,
        kv.PARTIAL_GET_RESPONSE,
        batch.REPLICA_RECORDS,
        batch.REPLICA_PUTS_STORED,
        query.REPLICA_RANGE,
        shipping.SHIPMENT_STORED,
        shipping.COPIES_STORED,
        shipping.SHIPPING_REPORT,
        shipping.WATERMARK,
        strong.ACCEPTOR_STATE_RESPONSE,
        strong.ACCEPTED,
        strong.PROMISE_BATCH,
        strong.ACCEPTED_BATCH,
    )
)


def find_read_set(state: CoordinatorState, raw: tuple[Any, ...]) -> ReadSet | None:
    """Return what an unparsed message reads, or None if it must keep its place on its link."""
    kind = raw[0] if raw and type(raw[0]) is int else 0
    if kind in _RESPONSES:
        return _NOTHING
    if (spec := SPECS.get(kind)) is None:
        return None
    if (predict := _PREDICTORS.get(spec.message_type)) is None:
        return _NOTHING if spec.has_deadline else None  # client requests are independent
    try:
        return predict(state, parse(raw))
    except ProtocolViolation:
        return None


def _is_strong(state: CoordinatorState, table: TableId) -> bool:
    config = state.tables.get(table)
    return config is not None and config.is_strong


def _place(state: CoordinatorState, table: TableId, items: Iterable[tuple[Any, ...]]) -> ReadSet:
    """`items` start with a partition key and a sort key."""
    if table not in state.tables:
        return _NOTHING
    keys = [state.place(table, item[0], item[1])[1] for item in items]
    return ReadSet(tuple(map(register_key, keys) if _is_strong(state, table) else keys))


def _read_item(state: CoordinatorState, message: Any) -> ReadSet:
    return _place(state, message.table, [(message.key, message.sort_key)])


def _read_key(state: CoordinatorState, message: Any) -> ReadSet:
    return ReadSet((message.key,))


def _read_register(state: CoordinatorState, message: Any) -> ReadSet:
    return ReadSet((register_key(message.key),))


def _read_requests(state: CoordinatorState, message: Any) -> ReadSet:
    return ReadSet(tuple([register_key(request[2]) for request in message.requests]))


def _read_listed_registers(state: CoordinatorState, message: Any) -> ReadSet:
    return ReadSet(tuple(map(register_key, message.keys)))


def _read_keys(state: CoordinatorState, message: Any) -> ReadSet:
    return ReadSet(message.keys)


def _read_rows(state: CoordinatorState, message: Any) -> ReadSet:
    return ReadSet(tuple([row[0] for row in message.items]))


def _read_range(state: CoordinatorState, message: Any) -> ReadSet:
    after, until = message.after, message.until
    if _is_strong(state, table_of_key(after)):
        after, until = register_key(after), register_key(until)
    return ReadSet(scan=(after, until, min(message.limit, RANGE_ITEMS_MAX), message.reverse))


def _read_partition(state: CoordinatorState, message: kv.ReplicaScan | kv.RefillScan) -> ReadSet:
    bounds = register_bounds if is_register_key(message.after) else partition_bounds
    first, until = bounds(message.partition)
    return ReadSet(scan=(message.after or first, until, PAGE_ITEMS_MAX, False))


def _read_differences(state: CoordinatorState, message: kv.DifferenceScan) -> ReadSet:
    bounds = register_bounds if is_register_key(message.after) else partition_bounds
    first, until = bounds(message.partition)
    return ReadSet(scan=(message.after or first, until, KEYS_MAX, False), skips_values=True)


def _read_registers(state: CoordinatorState, message: kv.RegisterScan) -> ReadSet:
    ranges = list_register_ranges(message.partition, message.tables, message.after)
    return ReadSet(scan=(*ranges[0], PAGE_ITEMS_MAX, False)) if ranges else ReadSet()


def _read_listing(state: CoordinatorState, message: passes.PullItems) -> ReadSet:
    scan = message.after, message.upto, ROWS_MAX, False
    return ReadSet(scan=scan, skips_values=count_leaves(message.leaves) <= SPARSE_LEAVES)


def _read_register_pass(state: CoordinatorState, wrapper: passes.RegisterPass) -> ReadSet:
    message = parse(wrapper.message)
    if not isinstance(message, passes.PullItems | passes.FetchItems | passes.PulledItems):
        return _NOTHING
    keys, scan, skips_values = _PREDICTORS[type(message)](state, message)
    if scan is not None:
        scan = register_key(scan[0]), register_key(scan[1]), scan[2], scan[3]
    return ReadSet(tuple(map(register_key, keys)), scan, skips_values)


def _read_snapshot(state: CoordinatorState, message: snapshot.ReadSnapshot) -> ReadSet:
    """The pinned view shares all but its newest pages with the table."""
    return ReadSet(scan=(message.after, message.until, snapshot_pages.PAGE_ITEMS_MAX, False))


def _hash_snapshot(state: CoordinatorState, message: snapshot.HashSnapshot) -> ReadSet:
    after, until = ItemKey(message.prefix + message.after), ItemKey(message.prefix + message.until)
    rows = snapshot_pages.HASHED_PAGES * snapshot_pages.PAGE_ITEMS_MAX
    return ReadSet(scan=(after, until, rows, False))


def _fetch_snapshot(state: CoordinatorState, message: snapshot.FetchSnapshot) -> ReadSet:
    return ReadSet(message.keys[: snapshot_pages.PAGE_ITEMS_MAX])


_PREDICTORS: Final[dict[type[Any], Callable[[CoordinatorState, Any], ReadSet]]] = {
    kv.Put: _read_item,
    kv.Get: _read_item,
    kv.OutcomeRequest: _read_item,
    ttl.Touch: _read_item,
    ttl.GetAndTouch: _read_item,
    strong.StrongPut: _read_item,
    strong.StrongGet: _read_item,
    strong.StrongCount: _read_item,
    strong.StrongIncrement: _read_item,
    strong.StrongPop: _read_item,
    strong.StrongExpire: _read_item,
    strong.StrongTouch: _read_item,
    strong.StrongPrepare: _read_item,
    batch.BatchPut: lambda state, message: _place(state, message.table, message.writes),
    strong.StrongPuts: lambda state, message: _place(state, message.table, message.writes),
    batch.BatchGet: lambda state, message: _place(state, message.table, message.items),
    kv.ReplicaPut: _read_key,
    kv.ReplicaGet: _read_key,
    kv.RepairRequest: _read_key,
    strong.PrepareRequest: _read_register,
    strong.AcceptRequest: _read_register,
    strong.PrepareBatch: _read_requests,
    strong.AcceptBatch: _read_requests,
    strong.AcceptorStateRequest: _read_register,
    RegisterGets: _read_listed_registers,
    batch.ReplicaGets: _read_keys,
    batch.CopyGets: _read_keys,
    anti_entropy.TombstonesCollected: _read_rows,
    batch.ReplicaPuts: _read_rows,
    hints.HintBatch: _read_rows,
    shipping.Shipment: _read_rows,
    kv.ReplicaPage: _read_rows,
    query.Query: _read_range,
    query.QueryKeys: _read_range,
    query.ReplicaQuery: _read_range,
    query.RegisterQuery: _read_range,
    kv.ReplicaScan: _read_partition,
    kv.RefillScan: _read_partition,
    kv.DifferenceScan: _read_differences,
    kv.RegisterScan: _read_registers,
    passes.PullItems: _read_listing,
    passes.FetchItems: _read_keys,
    passes.PulledItems: _read_rows,
    passes.RegisterPass: _read_register_pass,
    snapshot.ReadSnapshot: _read_snapshot,
    snapshot.HashSnapshot: _hash_snapshot,
    snapshot.FetchSnapshot: _fetch_snapshot,
}
