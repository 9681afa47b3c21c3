"""The list of sagas that need an operator.

    shop_saga_stuck    `stuck`; order id -> nothing

A stuck saga's timer adds it each time it fires. Readers check every entry against its saga.
"""

import asyncio
from contextlib import suppress

from prometheus_client import Gauge

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.checkout.purchase import Purchase
from dynamo_shop.services.checkout.records import SagaRecords
from dynamo_shop.services.checkout.saga import is_stuck
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

STUCK = TableSpec("shop_saga_stuck", "lww", must_survive_region=True)
LISTED = 100
COUNT_INTERVAL_S, TIMEOUT_MS = 30.0, 10_000
_KEY = "stuck"


class StuckSagas:
    def __init__(self, host: ServiceHost, records: SagaRecords) -> None:
        self._table, self._records = host.tables.table(STUCK.name), records
        self._wall_ms = host.wall_ms
        self._gauge = Gauge(
            "shop_sagas_stuck",
            "Purchases that keep failing, are parked or have stopped, counted up to 100.",
            registry=host.calls.metrics.registry,
        )

    async def add(self, order_id: str, deadline: Deadline) -> None:
        await self._table.put(_KEY, None, sort_key=order_id, timeout_ms=deadline.left_ms())

    async def find_all(self, deadline: Deadline) -> list[Purchase]:
        """Return up to LISTED stuck purchases, removing the entries of those that recovered."""
        stuck: list[Purchase] = []
        async for entry in self._table.query(_KEY, timeout_ms=deadline.left_ms()):
            record = await self._records.load(entry.sort_key.decode(), deadline)
            if record is None or not is_stuck(record.purchase.log, self._wall_ms()):
                await self._table.delete(_KEY, entry.context, sort_key=entry.sort_key)
                continue
            stuck.append(record.purchase)
            if len(stuck) == LISTED:
                break
        self._gauge.set(len(stuck))
        return stuck

    async def count(self) -> None:
        """Keep the metric current, until cancelled."""
        while True:
            with suppress(DynamoError, ShopError):
                await self.find_all(Deadline(TIMEOUT_MS))
            await asyncio.sleep(COUNT_INTERVAL_S)
