"""Run the gateway in front of all services, over in-memory tables."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx

from dynamo_protos.shop import catalog_pb2, user_pb2
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.gateway.app import create_app
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.runtime.transport.rpcs import find_rpc
from shop.server import Shop, whole_shop

PASSWORD = "correct horse battery"
ADDRESS = {"street_address": "1 Rue Haute", "city": "Paris", "country": "France"}
RECIPIENT = ADDRESS | {"name": "Ann Lee", "postal_code": "75001"}
"""The pages need a complete address; the API also takes one without a name."""
CARD = {
    "number": "4242 4242 4242 4242",
    "security_code": "123",
    "expiration_year": 2039,
    "expiration_month": 1,
}


class Client(httpx.AsyncClient):
    """One caller, with its own cookies."""

    user_id = email = refresh_token = ""

    async def ok(self, method: str, path: str, key: str = "", **body: Any) -> Any:
        """Send `body` as JSON, require a 200 and return its content."""
        headers = {"idempotency-key": key} if key else {}
        response = await self.request(method, path, json=body or None, headers=headers)
        assert response.status_code == 200, response.text
        return response.json()

    async def log_in(self, email: str, password: str = PASSWORD) -> None:
        tokens = await self.ok("POST", "/api/auth/login", email=email, password=password)
        self.user_id, self.email = tokens["user_id"], email
        self.refresh_token = tokens["refresh_token"]
        self.headers["authorization"] = f"Bearer {tokens['access_token']}"

    async def buy(self, product_id: str, key: str = "first") -> str:
        """Buy one unit with a newly saved card and return the order id."""
        card = await self.ok("POST", "/api/me/cards", **CARD)
        await self.ok("POST", "/api/cart/items", product_id=product_id, quantity=1)
        checkout = await self.ok(
            "POST", "/api/checkout", key, address=ADDRESS, card_token=card["card_token"]
        )
        assert checkout["state"] == "confirmed", checkout
        return str(checkout["order_id"])


class Web:
    def __init__(self, shop: Shop, gateway: Gateway) -> None:
        self.shop, self.gateway, self.app = shop, gateway, create_app(gateway)

    def guest(self, ip: str = "127.0.0.1", url: str = "http://shop.test") -> Client:
        return Client(transport=httpx.ASGITransport(self.app, client=(ip, 1)), base_url=url)

    async def sign_up(self, name: str, *roles: str) -> Client:
        """Register NAME@example.com with extra roles and log in."""
        client, email = self.guest(), f"{name}@example.com"
        user = await client.ok("POST", "/api/auth/register", email=email, password=PASSWORD)
        if roles:
            numbers = [user_pb2.Role.Value(f"ROLE_{role.upper()}") for role in roles]
            await self.call("user.SetRoles", user_id=user["user_id"], roles=numbers)
        await client.log_in(email)
        return client

    async def call(self, rpc: str, **fields: Any) -> Any:
        """Call a service directly, as in `call("cart.GetCart", cart_id=…)`."""
        found = find_rpc(rpc)
        method = getattr(self.gateway.peers.stub(found.peer, found.stub), found.method)
        return await call_peer(method, found.request(**fields), 30_000)

    async def stock(self, product_id: str, price: str = "8.99") -> None:
        """Add a product with 100 units."""
        product = catalog_pb2.Product(
            product_id=product_id, name=product_id.title(), price=as_message(Money.of("USD", price))
        )
        await self.call("catalog.PutProduct", product=product)
        await self.call("inventory.Adjust", product_id=product_id, difference=100, request_id="new")


@asynccontextmanager
async def running_gateway(directory: Path, **options: Any) -> AsyncIterator[Web]:
    """`options` go to `Gateway`."""
    async with (
        whole_shop(directory / "ledger") as shop,
        Peers(f"127.0.0.1:{shop.server.port}") as peers,
    ):
        yield Web(shop, Gateway(peers, **options))
