"""Order tracking over WebSocket.

Each message is one event of the order's stored history, with the order itself. Sequence numbers
have no gaps, so a client that reconnects with `?after=LAST_SEQUENCE` misses nothing and sees
nothing twice. An error closes the socket with the code 4000 plus the HTTP status.
"""

import asyncio
import re
from collections import Counter
from contextlib import suppress
from typing import cast

from starlette.websockets import WebSocket, WebSocketDisconnect

from dynamo_protos.shop import order_pb2
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.gateway.errors import HttpError, invalid, translate_error
from dynamo_shop.gateway.routes.order import GET_ORDER
from dynamo_shop.gateway.visit import Gateway, Visit
from dynamo_shop.runtime.traffic import Traffic

PATH = "/api/orders/{order_id}/events"
WAIT_MS = 25_000
LONG_POLLS_MAX, POLL_S = 64, 5.0
"""Further sockets poll every POLL_S. Raising the limit takes the services' call slots from
purchases."""
SOCKETS_PER_USER_MAX = 16


class OrderTracking:
    def __init__(self, gateway: Gateway) -> None:
        self._gateway = gateway
        self._sockets: Counter[str] = Counter()
        self._long_polls = asyncio.Semaphore(LONG_POLLS_MAX)

    async def serve(self, socket: WebSocket) -> None:
        await socket.accept()
        with suppress(WebSocketDisconnect):
            try:
                await self._follow(socket)
            except ShopError as error:
                shown = translate_error(error)
                await socket.close(4000 + shown.status, shown.reason)

    async def _follow(self, socket: WebSocket) -> None:
        order_id, after = socket.path_params["order_id"], socket.query_params.get("after", "0")
        if not re.fullmatch("[0-9]{1,9}", after):
            raise invalid({"after": "after must be the last sequence number received"})
        async with self._gateway.visit(socket, Traffic.BROWSE) as visit:
            await visit.run(GET_ORDER, order_id=order_id)
        if self._sockets[visit.user_id] >= SOCKETS_PER_USER_MAX:
            raise HttpError(429, "TOO_MANY_SOCKETS", "close another tracking socket first")
        self._sockets[visit.user_id] += 1
        request = order_pb2.WatchOrderRequest(order_id=order_id, after_sequence=int(after))
        tasks = [
            asyncio.create_task(self._send_events(socket, visit, request)),
            asyncio.create_task(_wait_for_disconnect(socket)),
        ]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(*done)
        finally:
            self._sockets -= Counter([visit.user_id])
            for task in tasks:
                task.cancel()

    async def _send_events(
        self, socket: WebSocket, visit: Visit, request: order_pb2.WatchOrderRequest
    ) -> None:
        while True:
            response = await self._poll(visit, request)
            if not await visit.is_active(visit.claims):
                raise HttpError(401, "SESSION_ENDED", "the session has ended; sign in again")
            order = to_json(response.order)
            for event in response.events:
                await socket.send_json(to_json(event) | {"order": order})
                request.after_sequence = event.sequence

    async def _poll(
        self, visit: Visit, request: order_pb2.WatchOrderRequest
    ) -> order_pb2.WatchOrderResponse:
        if self._long_polls.locked():
            request.wait_ms = 1
            response = await visit.send("order.WatchOrder", request)
            await asyncio.sleep(0 if response.events else POLL_S)
        else:
            async with self._long_polls:
                request.wait_ms = WAIT_MS
                response = await visit.send("order.WatchOrder", request, wait_ms=WAIT_MS)
        return cast(order_pb2.WatchOrderResponse, response)


async def _wait_for_disconnect(socket: WebSocket) -> None:
    while (await socket.receive())["type"] != "websocket.disconnect":
        pass
