"""Daily sales. Invariant: once every order event is handled, each day equals the sum of its orders.

    shop_sales    restore id/period  -> the sums of its parts (sales_sums.py)
                  restore id/counted -> true once the stored orders are in the sums

An event is acknowledged only after all of its periods are written, so its redelivery completes
what a crash has left. Periods are in UTC. A report composes each of the shop's days from them, so a
change of the time zone rewrites nothing, and its cost does not depend on the number of orders.

A restore can take an order back to a lower revision. Each restore therefore starts new sums, from
a scan of the orders. The same scan counts the orders of earlier releases, whose events may have
expired. Only the order service may scan them, which is why `analytics` does not keep these sums.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import timedelta
from functools import partial
from itertools import pairwise

from dynamo_protos.shop.events_pb2 import Event
from dynamo_protos.shop.order_pb2 import DailySales, Order, SalesDay
from dynamo_shop.domain.time_zones import convert_time, find_day_start_ms
from dynamo_shop.runtime.clients.time_zone import load_time_zone
from dynamo_shop.runtime.events import ORDERS, PEER, consume_batches, read_order_change
from dynamo_shop.runtime.peers import missing_peers_error
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.records import OrderRecords, scan_orders
from dynamo_shop.services.order.sales_sums import (
    NO_SALES,
    PERIODS,
    TEN_SECONDS,
    SalesSum,
    add_sums,
    build_sales,
    decode_parts,
    list_periods,
    merge_parts,
    name_parent,
    name_period,
    sum_order,
)
from dynamo_shop.store.batches import read_strong_batch
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import await_both, for_each, run_together
from dynamo_shop.util.deadline import Deadline

SALES = TableSpec("shop_sales", "strong")

DAYS = 90
PACE_S = 3.0
"""Raising it delays the figures; lowering it rewrites the sums more often."""
SCAN_BATCH_ORDERS, WRITE_CONCURRENCY, TIMEOUT_MS = 500, 8, 10_000

_DAY_MS, _COUNTED = 86_400_000, "counted"


class SalesReport:
    def __init__(self, host: ServiceHost, records: OrderRecords) -> None:
        self._host, self._records = host, records
        self._table = host.tables.strong(SALES.name)

    async def read(self, deadline: Deadline) -> DailySales:
        if self._host.peers.missing(PEER):
            raise missing_peers_error([PEER])
        restore_id, zone = await await_both(
            self._records.restores.check(deadline),
            load_time_zone(self._host.peers, deadline.left_ms()),
        )
        is_counted = await self._is_counted(restore_id, deadline)
        today = convert_time(self._host.wall_ms(), zone).date()
        dates = [today + timedelta(days=offset) for offset in range(1 - DAYS, 2)]
        spans = pairwise(find_day_start_ms(each, zone) for each in dates)
        periods = [list_periods(*span) for span in spans]
        keys = {f"{restore_id}/{name_parent(period)}" for day in periods for period in day}
        stored: dict[str, SalesSum] = {}
        for item in (await read_strong_batch(self._table, sorted(keys), deadline)).values():
            stored |= decode_parts(item.get())
        sums = [add_sums(stored.get(period, NO_SALES) for period in day) for day in periods]
        return DailySales(
            days=[
                SalesDay(date=date.isoformat(), sales=build_sales(each))
                for date, each in zip(dates[:-1], sums, strict=True)
            ],
            totals=build_sales(add_sums(sums)),
            is_counting=not is_counted,
            time_zone=str(zone),
        )

    async def run(self) -> None:
        """Keep the sums current, until cancelled."""
        if not self._host.peers.missing(PEER):
            await run_together(
                consume_batches(self._host, ORDERS, "sales", self._on_events, ["order.*"], PACE_S),
                self._records.restores.follow(self._count_stored_orders, "count the sales"),
            )

    async def _on_events(self, events: list[Event]) -> None:
        # Not the cached id: the scan that follows a restore may already have passed these orders.
        restore_id, orders = await self._records.restores.check(Deadline(TIMEOUT_MS)), []
        for change in map(read_order_change, events):
            if change.event.restore_id == restore_id:
                orders.append((change.order, change.event.sequence))
            elif order := await self._records.find(change.order.order_id, Deadline(TIMEOUT_MS)):
                orders.append((order, len(order.history)))  # the restore may have undone the event
        await self._count(restore_id, orders)

    async def _count_stored_orders(self) -> None:
        restore_id, batch = await self._records.restores.check(Deadline(TIMEOUT_MS)), []
        if await self._is_counted(restore_id, Deadline(TIMEOUT_MS)):
            return
        async for order in scan_orders(self._host.tables):
            batch.append((order, len(order.history)))
            if len(batch) == SCAN_BATCH_ORDERS:
                await self._count(restore_id, batch)
                batch.clear()
        await self._count(restore_id, batch)
        await self._table.put(f"{restore_id}/{_COUNTED}", True, timeout_ms=TIMEOUT_MS)

    async def _is_counted(self, restore_id: str, deadline: Deadline) -> bool:
        mark = await self._table.get(f"{restore_id}/{_COUNTED}", timeout_ms=deadline.left_ms())
        return mark.found

    async def _count(self, restore_id: str, orders: Sequence[tuple[Order, int]]) -> None:
        """Write the periods of these (order, event sequence) pairs, shortest first."""
        now_ms = self._host.wall_ms()
        updates = defaultdict[str, list[tuple[str, SalesSum]]](list)
        for order, sequence in orders:
            if abs(now_ms - order.placed_ms) <= (DAYS + 1) * _DAY_MS:
                period = name_period(order.placed_ms, TEN_SECONDS)
                updates[period].append((order.order_id, sum_order(order, sequence)))

        async def write(parent_length: int, period: str) -> None:
            merge = partial(merge_parts, updates.pop(period))
            item = await self._table.update(f"{restore_id}/{period}", merge, timeout_ms=TIMEOUT_MS)
            if parent := period[:parent_length]:
                updates[parent].append((period, add_sums(decode_parts(item.value).values())))

        for parent_length in (*PERIODS[1:], 0):
            await for_each(list(updates), partial(write, parent_length), WRITE_CONCURRENCY)
