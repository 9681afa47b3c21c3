"""What a restore reads: a snapshot directory, or a backup in a repository."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

from dynamo.encryption.keyring import Keyring
from dynamo.errors import InvalidRequest
from dynamo_client.backups import manifest as snapshots
from dynamo_client.backups.manifest import Manifest
from dynamo_client.backups.repository.catalog import RECORDS, Catalog
from dynamo_client.backups.repository.locations import open_location
from dynamo_client.backups.repository.streams import Row

BATCH_BYTES = 2 << 20


class Source(NamedTuple):
    """Verified records and their description."""

    manifest: Manifest
    read_records: Callable[[], Iterator[Row]]

    async def batches(self, items: int) -> AsyncIterator[list[Row]]:
        """Yield the records in key order, at most `items` at a time. Reads in a thread."""
        records = self.read_records()
        while batch := await asyncio.to_thread(_take_batch, records, items):
            yield batch


def open_source(name: str, backup: str | None, keyring: Keyring | None) -> Source:
    """Read and verify all of a snapshot or backup. Blocks. Raises DynamoError."""
    if any((Path(name) / file).exists() for file in (snapshots.MANIFEST, snapshots.RECORDS)):
        if backup is not None:
            raise InvalidRequest(f"{name} is a single snapshot; omit --backup")
        manifest = snapshots.read_manifest(name)
        snapshots.verify(name, manifest)
        read = partial(snapshots.read_plain_records, name, manifest, keyring)
        next(read(), None)  # one key encrypts all records
        return Source(manifest, read)
    catalog = Catalog(open_location(name))
    chosen = catalog.select(backup)
    catalog.verify(chosen, RECORDS, keyring)
    return Source(chosen.snapshot, partial(catalog.read, chosen, RECORDS, keyring))


def _take_batch(records: Iterator[Row], items: int) -> list[Row]:
    batch: list[Row] = []
    size = 0
    for row in records:
        batch.append(row)
        size += len(row[1])
        if len(batch) == items or size >= BATCH_BYTES:
            break
    return batch
