"""Run shop services on a real gRPC server over in-memory tables."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import grpc
import grpc.aio
from aiosmtpd.smtp import SMTP
from grpc_health.v1 import health_pb2_grpc

from dynamo_client import MSGPACK, Item
from dynamo_protos.shop import cart_pb2_grpc, catalog_pb2_grpc, session_pb2_grpc
from dynamo_shop.domain.stripe_settings import StripeSettings
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import ShopServer, start_server
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.services.shipping.carriers import CarrierSettings
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.services.vault.servicer import vault_service
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service
from shop.catalog import background_work
from shop.store import MemoryStore


class FakeTable:
    """Records the `timeouts` and `quorums` it is called with, and raises `error` once."""

    def __init__(self) -> None:
        self.items: dict[str | bytes, list[bytes]] = {}
        self.timeouts: list[float] = []
        self.quorums: list[int | None] = []
        self.error: Exception | None = None
        self.applies_despite_error = False
        """Whether a write that fails is applied nevertheless."""
        self.before: Callable[[], Any] | None = None
        """Awaited in every operation."""

    async def get(self, key: str | bytes, *, timeout_ms: float) -> Item:
        await self._begin(timeout_ms)
        self._raise_pending_error()
        return Item(self._values(key), b"")

    async def batch_get(
        self, keys: Sequence[str], *, r: int | None = None, timeout_ms: float
    ) -> list[Item]:
        return [await self.get(key, timeout_ms=timeout_ms) for key in keys]

    async def put(self, key: str | bytes, value: Any, *, timeout_ms: float) -> bytes:
        await self._begin(timeout_ms)
        self._write(key, [*self.items.get(key, []), MSGPACK.encode(value)])
        return b""

    async def update(
        self,
        key: str | bytes,
        fn: Callable[[list[Any]], Any],
        *,
        r: int | None = None,
        timeout_ms: float,
    ) -> Item:
        await self._begin(timeout_ms)
        self.quorums.append(r)
        value = fn(self._values(key))
        self._write(key, [MSGPACK.encode(value)])
        return Item([value], b"")

    async def _begin(self, timeout_ms: float) -> None:
        self.timeouts.append(timeout_ms)
        if self.before is not None:
            await self.before()

    def _write(self, key: str | bytes, values: list[bytes]) -> None:
        if self.error is None or self.applies_despite_error:
            self.items[key] = values
        self._raise_pending_error()

    def _raise_pending_error(self) -> None:
        error, self.error = self.error, None
        if error is not None:
            raise error

    def _values(self, key: str | bytes) -> list[Any]:
        return [MSGPACK.decode(value) for value in self.items.get(key, [])]


class FakeTables(MemoryStore):
    """Replaces `Tables`; creates empty tables on demand."""

    def __init__(self) -> None:
        super().__init__()
        self.known = {name: FakeTable() for name in ("shop_session", "shop_product")}

    def table(self, name: str) -> Any:
        return self.known.get(name) or super().table(name)


class Shop:
    """A running server, its tables, and stubs for it."""

    def __init__(self, server: ShopServer, tables: FakeTables) -> None:
        self.server, self.tables = server, tables
        self.flags: Any = None
        self.mails: list[bytes] = []
        self.cart_table = tables.table("shop_cart")
        self.session_table = tables.table("shop_session")
        self.product_table = tables.table("shop_product")
        options = [("grpc.max_send_message_length", -1)]
        self.channel = grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", options=options)
        self.carts: Any = cart_pb2_grpc.CartServiceStub(self.channel)
        self.sessions: Any = session_pb2_grpc.SessionServiceStub(self.channel)
        self.catalog: Any = catalog_pb2_grpc.CatalogServiceStub(self.channel)
        self.health: Any = health_pb2_grpc.HealthStub(self.channel)


@asynccontextmanager
async def running_shop(
    calls_max: int = 512,
    names: Sequence[str] = ("cart", "session", "catalog"),
    others: Mapping[str, str] | None = None,
    tables: FakeTables | None = None,
    more: Sequence[Service] = (),
) -> AsyncIterator[Shop]:
    """Serve the registered services in `names`, plus the declarations in `more`."""
    tables = tables or FakeTables()
    async with Peers(others=others) as peers:
        host = ServiceHost(Calls(calls_max), tables, peers)  # type: ignore[arg-type]
        services = [*(SERVICES[name] for name in names), *more]
        server = await start_server(services, host, "127.0.0.1", 0)
        await server.set_serving(True)
        shop = Shop(server, tables)
        shop.flags = host.flags
        try:
            yield shop
        finally:
            await shop.channel.close()
            await server.stop(0)


class MailSink:
    """A mail server that takes everything."""

    def __init__(self) -> None:
        self.mails: list[bytes] = []

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        self.mails.append(envelope.content)
        return "250 OK"


@asynccontextmanager
async def whole_shop(
    ledger_file: Path,
    stripe: StripeSettings | None = None,
    *,
    sink: MailSink | None = None,
    carriers: CarrierSettings | None = None,
) -> AsyncIterator[Shop]:
    """Serve everything, including the vault, a fault-free provider and an SMTP server."""
    sink = sink or MailSink()
    mails = await asyncio.get_running_loop().create_server(lambda: SMTP(sink), "127.0.0.1", 0)
    port, tables = mails.sockets[0].getsockname()[1], FakeTables()
    tables.known.clear()
    with closing(mails), Ledger(ledger_file) as ledger:
        provider = provider_service(ledger, ProviderFaults(), Random(1), True)
        payment = SERVICES["payment"]
        payment = replace(payment, make=partial(payment.make, stripe=stripe))
        shipping = SERVICES["shipping"]
        if carriers:
            shipping = replace(shipping, make=partial(shipping.make, settings=carriers))
        vault = vault_service(bytes(KEY_BYTES), stripe is None)
        async with (
            running_shop(
                names=[name for name in SERVICES if name not in ("payment", "shipping")],
                others={"smtp": f"127.0.0.1:{port}"},
                tables=tables,
                more=[payment, shipping, vault, provider],
            ) as shop,
            background_work(shop, "payment", "order", "checkout"),
        ):
            shop.mails = sink.mails
            yield shop
