"""Prepare a running cluster for a local shop."""

from collections.abc import Callable

from dynamo.toolkit.process.files import write_atomically
from dynamo_shop.domain.errors import CannotServe
from dynamo_shop.security.credentials import connect_store
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.store.tables import open_tables
from dynamo_shop.tools.local.plan import ShopLayout


async def prepare_cluster(layout: ShopLayout, *, on_creating: Callable[[int], None]) -> None:
    """Record the cluster in the shop's directory, and create the services' tables.

    A new directory is refused for another shop's cluster: it lacks that shop's vault key, and
    would sell its stock for test cards. Raises CannotServe or DynamoError.
    """
    seeds = ",".join(layout.seeds)
    specs = {spec.name: spec for service in SERVICES.values() for spec in service.tables}
    async with connect_store(seeds) as database:
        missing = specs.keys() - (await database.tables()).keys()
        is_new = not (layout.seeds_file.exists() or layout.vault_key.exists())
        if is_new and len(missing) < len(specs):
            raise CannotServe(
                f"the cluster at {seeds} already has a shop; pass its directory with --data"
            )
        write_atomically(layout.seeds_file, f"{seeds}\n")
        if missing:
            on_creating(len(missing))
            await open_tables(database, specs.values())
