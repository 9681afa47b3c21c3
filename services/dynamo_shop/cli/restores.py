"""The `mark-restored` command."""

import asyncio

import typer

from dynamo_shop.cli.options import DEFAULT_SEEDS, Seeds
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.runtime.service import wall_ms
from dynamo_shop.security.credentials import connect_store
from dynamo_shop.services.config.restores import CONFIG, RestoreDetector
from dynamo_shop.store.tables import open_tables
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 30_000


def mark_restored(seeds: Seeds = DEFAULT_SEEDS) -> None:
    """Tell the shop that tables were restored, or data directories copied back.

    It starts a new series of invoices and compares its payments with the provider.
    """
    id = asyncio.run(_declare(seeds))
    typer.echo(f"Invoices continue with INV-{id}-000001. Work through /staff/stuck next.")


async def _declare(seeds: str) -> str:
    async with connect_store(seeds) as database:
        if CONFIG.name not in await database.tables():
            raise CannotServe(f"the cluster at {seeds} has no table {CONFIG.name}; check --seeds")
        tables = await open_tables(database, [CONFIG])
        return await RestoreDetector(tables, wall_ms).declare(Deadline(TIMEOUT_MS))
