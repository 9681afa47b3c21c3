"""`/healthz`: whether this gateway reaches a service that can serve.

See design/security.md#health-checks.
"""

import asyncio
from typing import Any

from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from dynamo_protos.shop.cart_pb2 import CART_DISPLAY_NONE, GetCartRequest
from dynamo_protos.shop.cart_pb2_grpc import CartServiceStub
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.util.cache import Cache

CORE_SERVICES = ("catalog", "cart", "checkout")
"""One is enough: an outage of checkout must not take browsing out of the load balancer."""
PROBE_TIMEOUT_MS = 2000
RESULT_TTL_S = 1.0
"""Anyone may request the page, so its requests share one probe for this long."""


class _HealthStub:
    """The generated stub needs a channel with streams, which those of `Peers` lack."""

    def __init__(self, channel: Any) -> None:
        self.Check = channel.unary_unary(
            "/grpc.health.v1.Health/Check",
            request_serializer=HealthCheckRequest.SerializeToString,
            response_deserializer=HealthCheckResponse.FromString,
        )


class HealthPage:
    def __init__(self, peers: Peers) -> None:
        self._peers, self._result = peers, Cache[None, bool](1, RESULT_TTL_S)

    async def serve(self, request: Request) -> Response:
        """Respond with 200 or 503; with `?check=live`, always with 200."""
        check = request.query_params.get("check", "ready")
        if check not in ("ready", "live"):
            return HttpError(400, "MALFORMED", "unknown check; use ready or live").to_response()
        if check == "live" or await self._result.get(None, self._probe):
            return JSONResponse({"status": "ok"})
        return JSONResponse({"status": "unavailable"}, 503)

    async def _probe(self) -> bool:
        is_serving = any(await asyncio.gather(*map(self._is_serving, CORE_SERVICES)))
        return is_serving or await self._reads_cart()

    async def _reads_cart(self) -> bool:
        """Without a quorum no service reports SERVING, but one node is enough to shop."""
        carts = self._peers.stub("cart", CartServiceStub)
        request = GetCartRequest(cart_id="health-probe", display=CART_DISPLAY_NONE)
        try:
            await call_peer(carts.GetCart, request, PROBE_TIMEOUT_MS)
        except PeerFailed:
            return False
        return True

    async def _is_serving(self, name: str) -> bool:
        stub = self._peers.stub(name, _HealthStub)
        try:
            response = await call_peer(stub.Check, HealthCheckRequest(), PROBE_TIMEOUT_MS)
        except PeerFailed:
            return False
        return bool(response.status == HealthCheckResponse.SERVING)
