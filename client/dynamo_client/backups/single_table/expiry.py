"""Apply retention to a continuous backup that has ended, which no archiver prunes any more."""

import asyncio
from datetime import UTC, datetime

from dynamo_client.backups.repository.catalog import Catalog
from dynamo_client.backups.repository.clusters import Clusters, identify
from dynamo_client.backups.repository.deletion import delete_backups
from dynamo_client.backups.repository.last_copies import find_last_copies
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.retention import Retention, list_inherited, prune
from dynamo_client.database import Database


async def expire_archive(db: Database, location: str, keep_for: str | None) -> bool:
    """Prune this cluster's backups by age; without `keep_for`, delete even the newest.

    The last copy of a table that was lost with its region stays, and so does the archive of a
    cluster that this one has only just succeeded. Return False if it must be called again later
    for that reason. Raises DynamoError.
    """
    identity, now = identify(await db.status()), datetime.fromtimestamp(db.time_ms() / 1000, UTC)

    def expire() -> bool:
        catalog = Catalog(open_location(location))
        clusters = Clusters(catalog)
        if (own := clusters.find_running(identity)) is None:
            return True
        if clusters.may_be_live_elsewhere(own, identity, now):
            return False
        inherited = list_inherited(catalog, clusters, own, now)
        if keep_for is not None or find_last_copies(catalog.intact(own.ids)):
            prune(catalog, Retention(1, keep_for), own, now=now)
        else:
            ids = {*own.ids} - inherited
            delete_backups(catalog, sorted(ids, reverse=True), delete_versions=False)
        return not inherited

    return await asyncio.to_thread(expire)
