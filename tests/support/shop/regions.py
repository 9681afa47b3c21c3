"""The real services and gateway on a simulated cluster with regions, in virtual time."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

from simulator.simulated_regions import THREE_REGIONS, RegionSimulation

from dynamo_client import Database
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.serve import PROBE_TIMEOUT_MS, run_background_tasks
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.runtime.transport.local_calls import LocalHandlers
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.services.vault.encryption import KEY_BYTES
from dynamo_shop.services.vault.servicer import vault_service
from dynamo_shop.store.tables import Tables, open_tables
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service
from shop.gateway import Web

SHAPE = THREE_REGIONS._replace(tables=THREE_REGIONS.tables[:1], limit_ms=900_000)
STORED = (*SERVICES.values(), vault_service(bytes(KEY_BYTES)))
WORKING = ("catalog", "search", "order")
"""The services whose background tasks run."""
EPOCH_MS = 1_800_000_000_000


class RegionalShop(Web):
    """One region's processes."""

    tables: Tables
    calls: Calls
    skipped_ms = 0
    """Added to its wall clock."""

    async def probe(self) -> bool:
        return await self.tables.is_available(PROBE_TIMEOUT_MS)


async def open_all_tables(database: Database) -> Tables:
    return await open_tables(database, [spec for each in STORED for spec in each.tables])


@asynccontextmanager
async def shop_in(
    simulation: RegionSimulation, directory: Path, *regions: str
) -> AsyncIterator[RegionalShop]:
    """Run a shop in the first of `regions`, which are its failover order."""

    database = await simulation.connect_in(regions[0], regions=regions)
    async with shop_on(database, directory / f"{regions[0]}.ledger") as shop:
        yield shop


@asynccontextmanager
async def shop_on(
    database: Database,
    ledger_file: Path,
    open_own: Callable[[Service], Awaitable[Tables]] | None = None,
) -> AsyncIterator[RegionalShop]:
    """`open_own` gives each service its own tables, as if it ran in a separate process."""
    async with shop_over(await open_all_tables(database), ledger_file, open_own) as shop:
        yield shop


@asynccontextmanager
async def shop_over(
    shared: Tables,
    ledger_file: Path,
    open_own: Callable[[Service], Awaitable[Tables]] | None = None,
    working: Collection[str] = WORKING,
    fakes: Collection[Service] = (),
) -> AsyncIterator[RegionalShop]:
    """Run the services and the gateway on open tables. `fakes` replace their namesakes."""

    def wall_ms() -> int:
        return EPOCH_MS + int(asyncio.get_running_loop().time() * 1000) + shop.skipped_ms

    peers, calls = Peers(), Calls()
    handlers: Any = LocalHandlers(calls.metrics, None)
    with Ledger(ledger_file) as ledger:
        provider = provider_service(ledger, ProviderFaults(), Random(1), False)
        services = {each.name: each for each in (*STORED, provider, *fakes)}.values()
        peers.register_local("local", (each.name for each in services), handlers)
        shop = RegionalShop(None, Gateway(peers, wall_ms=wall_ms))  # type: ignore[arg-type]
        shop.tables, shop.calls, work = shared, calls, {}
        for service in services:
            tables = await open_own(service) if open_own and service.tables else shop.tables
            servicer = service.make(ServiceHost(calls, tables, peers, wall_ms))
            service.register(servicer, handlers)
            if service.name in working and service.work:
                work[service.name] = lambda run=service.work, on=servicer: run(on)
        async with run_background_tasks(work):
            yield shop
