"""The list of sagas that need an operator.

    shop_saga_stuck    `stuck`; order id -> nothing

A stuck saga's timer adds it each time it fires. Readers check every entry against its saga.
"""

import asyncio
from contextlib import suppress

from prometheus_client import Gauge

from dynamo_client import DynamoError, Entry
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.checkout.purchase import Purchase
from dynamo_shop.services.checkout.records import SagaRecords
from dynamo_shop.services.checkout.saga import is_stuck
from dynamo_shop.store.paging import query_matching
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

    async def list_page(self, page_token: str, deadline: Deadline) -> tuple[list[Purchase], str]:
        """Return stuck purchases and the next token. Removes the entries of recovered ones."""

        async def load(entry: Entry) -> Purchase | None:
            record = await self._records.load(entry.sort_key.decode(), deadline)
            if record is not None and is_stuck(record.purchase.log, self._wall_ms()):
                return record.purchase
            await self._table.delete(_KEY, entry.context, sort_key=entry.sort_key)
            return None

        stuck, token = await query_matching(self._table, _KEY, load, LISTED, page_token, deadline)
        if not page_token:
            self._gauge.set(len(stuck))
        return stuck, token

    async def count(self) -> None:
        """Keep the metric current, until cancelled."""
        while True:
            with suppress(DynamoError, ShopError):
                await self.list_page("", Deadline(TIMEOUT_MS))
            await asyncio.sleep(COUNT_INTERVAL_S)
