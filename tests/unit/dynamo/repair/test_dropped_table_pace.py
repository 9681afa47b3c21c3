"""The cleanup of dropped tables keeps pace with tables that are filled and dropped in a loop."""

from random import Random

import pytest
from clusters.hint_holder import HintHolder

from dynamo.limits import TICK_MS
from dynamo.model.keys import item_key, register_key
from dynamo.model.schema import NO_SCHEMA, Schema
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.repair.gc.dropped_tables import DroppedTableCleanup

pytestmark = pytest.mark.slow

PARTITIONS = 256
ALL = ItemKey(b""), ItemKey(b"\xff" * 8), 1 << 30


@pytest.mark.parametrize("ticks_per_table", [2, 40])
def test_throttled_cleanup_keeps_pace_with_20_000_writes_a_second(ticks_per_table: int) -> None:
    holder, rng = HintHolder(), Random(1)
    store = holder.store
    cleanup = DroppedTableCleanup(store, holder.hints, NO_SCHEMA, PARTITIONS, lambda *_: None)
    assert cleanup.pace.pause_ms_max <= TICK_MS, "at any share, it gets a step in each tick"
    for tick in range(1000):
        table, now_ms = TableId(2 + tick // ticks_per_table), tick * TICK_MS
        cleanup.follow(Schema(1, dropped=((1, table - 1),)))
        for number in range(100):
            key = item_key(PartitionId(rng.randrange(PARTITIONS)), table, rng.randbytes(8), b"")
            store.put(register_key(key) if number % 2 else key, b"record", None)
        holder.tokens()
        cleanup.advance(set(), now_ms)
        assert cleanup.status(now_ms)["dropped_table_lag_ms"] < 3000
    assert len(store.scan(*ALL)) < 25_000
    while (due_ms := cleanup.deadline()) is not None:
        cleanup.advance(set(), due_ms)
    assert len(store.scan(*ALL)) == 100 * ticks_per_table
    assert cleanup.status(1e9)["dropped_table_lag_ms"] == 0
