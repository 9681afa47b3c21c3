"""Background work: count sales, update the demand multipliers and record price history.

Every step is idempotent, so several processes may run it.
"""

import asyncio
from contextlib import suppress
from typing import TypeAlias

from dynamo_client import DynamoError
from dynamo_protos.shop import catalog_pb2, catalog_pb2_grpc, events_pb2, pricing_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.runtime.events import read_order_change
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.pricing.demand import SALES, Demands, count_sold, record_sales
from dynamo_shop.services.pricing.history import PriceHistories
from dynamo_shop.store.policies import Policy

UPDATE_INTERVAL_S = 30.0
"""Lowering it changes prices, and so invalidates quotes, more often."""
FEED_PAUSE_S = 2.0
"""Raising it records history in larger batches, and misses more short-lived prices."""
WAIT_MS, TIMEOUT_MS = 20_000, 5_000

DemandPolicies: TypeAlias = Policy[pricing_pb2.DemandPolicyList, Demands]
UNSAVED_PRODUCTS_MAX = 10_000
"""Products without a new price that a restart may read again. Lowering it saves the cursor more
often, and each such write makes the client split an import's batches into slices."""


class PriceUpdater:
    def __init__(self, host: ServiceHost, demands: DemandPolicies, history: PriceHistories) -> None:
        self._host, self._demands, self._history = host, demands, history
        self._sales = host.tables.table(SALES.name)
        self._catalog = host.peers.stub("catalog", catalog_pb2_grpc.CatalogServiceStub)
        self._recorded: Demands = {}
        """The multipliers that this process has written to the history."""

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow_catalog())
            while True:
                await asyncio.sleep(UPDATE_INTERVAL_S)
                with suppress(DynamoError, PeerFailed):
                    await self._update_multipliers()
                    await self._record_multipliers()

    async def count_sales(self, events: list[events_pb2.Event]) -> None:
        if demands := await self._demands.get(TIMEOUT_MS):
            orders = [read_order_change(event).order for event in events]
            await record_sales(self._sales, demands, orders)

    async def _update_multipliers(self) -> None:
        now_ms, changed = self._host.wall_ms(), {}
        for product_id, demand in (await self._demands.get(TIMEOUT_MS)).items():
            multiplier = demand.compute_multiplier(
                await count_sold(self._sales, product_id, now_ms)
            )
            if multiplier != demand.multiplier:
                changed[product_id] = str(multiplier)

        def apply(stored: pricing_pb2.DemandPolicyList) -> None:
            for policy in stored.policies:
                policy.multiplier = changed.get(policy.product_id, policy.multiplier)

        if changed:
            await self._demands.edit(apply, TIMEOUT_MS)

    async def _record_multipliers(self) -> None:
        demands = await self._demands.get(TIMEOUT_MS)
        for product_id in sorted({*demands, *self._recorded}):
            if demands.get(product_id) != self._recorded.get(product_id):
                request = catalog_pb2.BatchGetProductsRequest(product_ids=[product_id])
                found = await call_peer(self._catalog.BatchGetProducts, request, TIMEOUT_MS)
                await self._history.record(found.products, demands, self._host.wall_ms())
        self._recorded = demands

    async def _follow_catalog(self) -> None:
        cursor: bytes | None = None
        while not self._host.peers.missing("catalog"):
            await asyncio.sleep(FEED_PAUSE_S)
            with suppress(DynamoError, PeerFailed):
                cursor = await self._record_changes(cursor or await self._history.read_cursor())

    async def _record_changes(self, cursor: bytes) -> bytes:
        """Record what the feed has after `cursor`, and return the next cursor."""
        is_behind, unsaved = False, 0
        while True:
            request = catalog_pb2.ListChangesRequest(
                cursor=cursor, wait_ms=WAIT_MS, only_repriced=True
            )
            changes = await call_peer(self._catalog.ListChanges, request, 2 * WAIT_MS)
            cursor = changes.cursor
            if changes.products:
                demands = await self._demands.get(TIMEOUT_MS)
                await self._history.record(changes.products, demands, self._host.wall_ms())
            unsaved += changes.omitted
            if changes.products or unsaved > (UNSAVED_PRODUCTS_MAX if changes.backfilling else 0):
                await self._history.save_cursor(cursor)
                unsaved = 0
            is_behind |= changes.behind
            if not changes.backfilling:
                if not is_behind:
                    return cursor
                is_behind = False
