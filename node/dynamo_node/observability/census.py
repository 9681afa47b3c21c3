"""Counts the live items of tables on request, and finds the largest ones.

Invariant: members that agree on who is up count disjoint partitions, each as its first owner.

The work is paid from a budget that grows by CPU_SHARE of the time. Without credit, no table is
counted again unless its partitions have moved, and a count in progress is paced like other local
scans while clients use the node.

See design/security.md#load-figures.
"""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Self

from msgspec.structs import replace

from dynamo.config import TableConfig
from dynamo.errors import CannotDecode, CorruptData
from dynamo.model.keys import item_of_register, parse_item_key, register_key, table_bounds
from dynamo.model.load import RankedItem, TableContents, add_weights, find_bucket
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.ports import PREFETCH_RETRY_MS
from dynamo.records.codec import decode_record, live_payloads
from dynamo.strong.stored import read_register
from dynamo.toolkit.process import real_time as time
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo.transactions.upkeep.pacing import LOCAL_SCAN
from dynamo_node.runtime.node import Node

CPU_SHARE = 0.01
"""Raising it: large tables are counted more often, at that cost in throughput."""
CREDIT_MAX_S = 1.0
"""The CPU time that may be spent at once, in which about 100,000 small items are counted."""
STEP_S = 0.001
"""How long counting holds the event loop at a time."""
KEYS_AT_ONCE = 64
RANKED_MAX = 10
RANKED_IN_ALL_MAX = 512
"""The largest items, and those with most siblings, that are kept per table and for all tables."""


class _Count:
    """One pass over a table. `contents` covers whole partitions only."""

    def __init__(self, node: Node, table: TableConfig, partitions: list[PartitionId]) -> None:
        self._node, self._table, self.partitions = node, table, partitions
        has_catalog = node.table_by_name(CATALOG) is not None
        self._has_envelopes = has_catalog and table.name.startswith(ITEMS_PREFIX)
        self._ranked_max = min(max(RANKED_IN_ALL_MAX // len(node.tables()), 1), RANKED_MAX)
        self.contents, self.began_s = TableContents(), time.monotonic()
        self.steps = self._count()
        """Yields after each item, or False while it waits for the disk."""

    def _count(self) -> Iterator[bool]:
        total = self.contents
        for partition in self.partitions:
            part = TableContents()
            yield from self._count_partition(partition, part)
            total.partitions += 1
            total.items += part.items
            total.bytes += part.bytes
            add_weights(total.value_bytes, part.value_bytes)
            yield True

    def _count_partition(self, partition: PartitionId, part: TableContents) -> Iterator[bool]:
        store = self._node.engine
        after, until = table_bounds(partition, self._table.id)
        if self._table.is_strong:
            after, until = register_key(after), register_key(until)
        while True:
            while not store.prefetcher.load_key_range(after, until, KEYS_AT_ONCE):
                yield False
            keys, wall_ms = store.scan_keys(after, until, KEYS_AT_ONCE), self._node.wall_ms()
            for after in keys:  # One record at a time, because each may be large.
                while not store.prefetcher.load_keys((after,)):
                    yield False
                with suppress(CorruptData, CannotDecode, ValueError):
                    if (record := store.get(after)) is not None:
                        self._add(part, after, self._list_values(record, wall_ms))
                yield True
            if len(keys) < KEYS_AT_ONCE:
                return

    def _list_values(self, record: bytes, wall_ms: int) -> tuple[bytes, ...]:
        if not self._table.is_strong:
            return live_payloads(decode_record(record), self._table.conflict_rule, wall_ms)
        register = read_register(record)
        value = None if 0 < register.expires_ms <= wall_ms else register.payload
        if value is not None and self._has_envelopes:
            value = decode_envelope(value).image
        return () if value is None else (value,)

    def _add(self, part: TableContents, stored: ItemKey, values: tuple[bytes, ...]) -> None:
        if not values:
            return
        _, _, key, sort_key = parse_item_key(
            item_of_register(stored) if self._table.is_strong else stored
        )
        value_bytes = sum(map(len, values))
        size, bucket = len(key) + len(sort_key) + value_bytes, find_bucket(value_bytes)
        part.items += 1
        part.bytes += size
        part.value_bytes[bucket] = part.value_bytes.get(bucket, 0.0) + 1
        self._rank(self.contents.largest, size, key, sort_key)
        if len(values) > 1 and self._table.conflict_rule == "siblings":
            self._rank(self.contents.most_siblings, len(values), key, sort_key)

    def _rank(self, ranked: list[RankedItem], amount: int, key: bytes, sort_key: bytes) -> None:
        if len(ranked) < self._ranked_max or amount > ranked[-1].amount:
            ranked.append(RankedItem(amount, key, sort_key))
            ranked.sort(key=lambda each: -each.amount)
            del ranked[self._ranked_max :]


class Census:
    """Within its context, runs the counts in turn, so that a large table delays no other."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._running: dict[TableId, _Count] = {}
        self._finished: dict[TableId, _Count] = {}
        self._credit_s, self._credited_s = CREDIT_MAX_S, time.monotonic()
        self._has_work = asyncio.Event()

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._run(), name="census")
        self._task.add_done_callback(self._node.fail_on_error)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        await asyncio.wait([self._task])

    def start(self, tables: Iterable[TableConfig]) -> None:
        """Count these tables, unless that is in progress or would exceed the budget."""
        known, has_credit = self._node.kernel.state.tables, self._charge(0.0) > 0
        self._running = {id: count for id, count in self._running.items() if id in known}
        self._finished = {id: count for id, count in self._finished.items() if id in known}
        by_placement: dict[int, list[PartitionId]] = {}
        for table in tables:
            if table.placement not in by_placement:
                by_placement[table.placement] = self._list_partitions(table)
            partitions = by_placement[table.placement]
            latest = self._running.get(table.id) or self._finished.get(table.id)
            if latest is None or latest.partitions != partitions:
                self._finished.pop(table.id, None)
            elif table.id in self._running or not has_credit:
                continue
            self._running[table.id] = _Count(self._node, table, partitions)
            self._has_work.set()

    def is_counting(self, table: TableId) -> bool:
        return table in self._running

    def read(self, table: TableId) -> TableContents:
        """Return the latest whole count, or else the one in progress."""
        count = self._finished.get(table) or self._running.get(table)
        if count is None:
            return TableContents()
        return replace(count.contents, age_s=time.monotonic() - count.began_s)

    def _list_partitions(self, table: TableConfig) -> list[PartitionId]:
        kernel = self._node.kernel
        state, missing = kernel.state, set(kernel.missing())
        up = {state.me, *state.peers.up}
        return [
            at
            for at in sorted(state.ring.primaries_of(state.me, table.placement))
            if at not in missing
            and state.me
            == next(filter(up.__contains__, state.ring.preference_list(at, table.placement)))
        ]

    def _charge(self, spent_s: float) -> float:
        """Return the credit that is left."""
        now_s = time.monotonic()
        earned_s, self._credited_s = (now_s - self._credited_s) * CPU_SHARE, now_s
        self._credit_s = min(self._credit_s + earned_s, CREDIT_MAX_S) - spent_s
        return self._credit_s

    async def _run(self) -> None:
        while await self._has_work.wait():
            began_s = time.thread_time()
            is_blocked = self._step(time.monotonic() + STEP_S)
            spent_s = time.thread_time() - began_s
            governor = self._node.core.governor
            governor.record_work(spent_s * 1000)
            if self._charge(spent_s) <= 0 and governor.has_clients:
                await asyncio.sleep(governor.find_pause_ms(LOCAL_SCAN.pace, spent_s * 1000) / 1000)
            else:
                await asyncio.sleep(PREFETCH_RETRY_MS / 1000 if is_blocked else 0)

    def _step(self, until_s: float) -> bool:
        """Advance the count whose turn it is. Return whether it waits for the disk."""
        if not self._running:
            self._has_work.clear()
            return False
        id = next(iter(self._running))
        count = self._running[id] = self._running.pop(id)
        for has_advanced in count.steps:
            if not has_advanced or time.monotonic() >= until_s:
                return not has_advanced
        self._finished[id] = self._running.pop(id)
        return False
