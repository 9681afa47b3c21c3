"""Background work: count the uses of promotions that checkout does not redeem (redemptions.py)."""

import asyncio
from contextlib import suppress

from dynamo_client import DynamoError
from dynamo_protos.shop import events_pb2, order_pb2, order_pb2_grpc
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.runtime.events import read_order_change
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.services.pricing.redemptions import Redemptions
from dynamo_shop.util.deadline import Deadline

PAGE_ORDERS, RETRY_S, TIMEOUT_MS = 100, 2.0, 10_000


class UseCounter:
    def __init__(self, peers: Peers, redemptions: Redemptions) -> None:
        self._peers, self._redemptions = peers, redemptions

    async def count_events(self, events: list[events_pb2.Event]) -> None:
        orders = (read_order_change(event).order for event in events)
        await self._redemptions.record_orders(orders, Deadline(TIMEOUT_MS))

    async def count_past_orders(self) -> None:
        """Count the orders of earlier releases, once. Their events are already consumed."""
        request = order_pb2.SearchOrdersRequest(limit=PAGE_ORDERS)
        while not self._peers.missing("order"):
            with suppress(DynamoError, ShopError):
                if await self._redemptions.has_past_orders() or await self._count_pages(request):
                    return
            await asyncio.sleep(RETRY_S)

    async def _count_pages(self, request: order_pb2.SearchOrdersRequest) -> bool:
        """Advance `request` to the end; return False if the orders cannot all be listed yet."""
        orders = self._peers.stub("order", order_pb2_grpc.OrderServiceStub)
        while not (page := await call_peer(orders.SearchOrders, request, TIMEOUT_MS)).is_indexing:
            await self._redemptions.record_orders(page.orders, Deadline(TIMEOUT_MS))
            if not page.next_page_token:
                await self._redemptions.mark_past_orders()
                return True
            request.page_token = page.next_page_token
        return False
