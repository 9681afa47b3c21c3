"""Background work: count the uses of promotions that checkout does not redeem (redemptions.py)."""

import asyncio

from dynamo_protos.shop import events_pb2, order_pb2, order_pb2_grpc
from dynamo_shop.runtime.events import read_order_change
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.services.pricing.redemptions import Redemptions
from dynamo_shop.store.recounts import repeat_recount
from dynamo_shop.util.deadline import Deadline

PAGE_ORDERS, RETRY_S, TIMEOUT_MS = 100, 2.0, 10_000
OVERLAP_MS = 30 * 86_400_000
"""How long after an order a recount still sees its cancellation. Raising it reads more orders."""


class UseCounter:
    def __init__(self, peers: Peers, redemptions: Redemptions) -> None:
        self._peers, self._redemptions = peers, redemptions

    async def count_events(self, events: list[events_pb2.Event]) -> None:
        orders = (read_order_change(event).order for event in events)
        await self._redemptions.record_orders(orders, Deadline(TIMEOUT_MS))

    async def count_past_orders(self) -> None:
        """Count the orders whose events an earlier release consumed, until cancelled."""
        if not self._peers.missing("order"):
            await repeat_recount(self._recount)

    async def _recount(self) -> None:
        """Read the orders from the newest back to OVERLAP_MS before the last complete count."""
        orders = self._peers.stub("order", order_pb2_grpc.OrderServiceStub)
        request = order_pb2.SearchOrdersRequest(limit=PAGE_ORDERS)
        counted_ms = await self._redemptions.read_counted_ms()
        newest_ms = counted_ms
        while True:
            page = await call_peer(orders.SearchOrders, request, TIMEOUT_MS)
            if page.is_indexing:
                await asyncio.sleep(RETRY_S)
                continue
            await self._redemptions.record_orders(page.orders, Deadline(TIMEOUT_MS))
            times_ms = [order.placed_ms for order in page.orders]
            newest_ms = max([newest_ms, *times_ms])
            if not page.next_page_token or any(ms < counted_ms - OVERLAP_MS for ms in times_ms):
                break
            request.page_token = page.next_page_token
        if newest_ms > counted_ms:
            await self._redemptions.save_counted_ms(newest_ms)
