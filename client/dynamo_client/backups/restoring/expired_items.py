"""Find the items that a backup has, but whose expiry has passed by the time of the restore.

Expiry times are absolute, so a restore brings back a wrong one too. It must not do so silently.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import Any

from dynamo.config import ConflictRule
from dynamo.errors import CannotDecode, CorruptData, DynamoError
from dynamo.model.keys import table_of_key
from dynamo.model.system_tables import GATEWAY_JOBS, is_internal
from dynamo.records.codec import decode_record
from dynamo.records.expiry_times import NEVER
from dynamo.strong.stored import read_register
from dynamo.toolkit.inputs.errors import warn
from dynamo.transactions.expiry import find_expiry_s
from dynamo.transactions.schema import Field
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition, load_field
from dynamo.transactions.storage.envelope import decode_envelope, decode_image, unpack
from dynamo.util.quantities import format_count
from dynamo_client.backups.processes.pool import Report
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.restoring.transactional import name_catalog_entry
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.backups.sources import Source
from dynamo_client.database import Database
from dynamo_client.transfer.expiries import LiveValues, list_live_values


def find_taken_ms(manifest: Manifest, now_ms: int) -> int:
    """Return the time of a backup. Earlier releases took it from a client's clock."""
    return min(round(datetime.fromisoformat(manifest.taken).timestamp() * 1000), now_ms)


def read_values(record: bytes, rule: ConflictRule, at_ms: int) -> LiveValues:
    """Return what a read of a saved record gives at a time. Raises CorruptData."""
    if rule != "strong":
        return list_live_values(decode_record(record), rule, at_ms)
    register = read_register(record)
    expires_ms = register.expires_ms or NEVER
    if register.payload is None or expires_ms <= at_ms:
        return LiveValues((), ())
    return LiveValues((register.payload,), (expires_ms,))


def has_expired_value(values: LiveValues, now_ms: int) -> bool:
    return min(values.expiries_ms, default=NEVER) <= now_ms


def is_expired_item(expiry: Field, value: Any, now_ms: int) -> bool:
    """Return whether the nodes would delete an item of a transactional table now."""
    expiry_s = find_expiry_s(expiry, value, now_ms // 1000)
    return expiry_s is not None and expiry_s <= now_ms // 1000


def warn_of_expired(table: str, count: int) -> None:
    """`table` is the name in the backup."""
    if count:
        warn(
            table,
            f"the expiry of {format_count(count, 'item')} in this backup has passed, so they do "
            f"not come back; to keep them, restore with --table {table} --as NAME --ignore-ttl",
        )


class ExpiryCount:
    """Counts the expired items of all tables while a restore of the cluster reads them."""

    def __init__(self, manifest: Manifest, now_ms: int) -> None:
        self._manifest, self._now_ms = manifest, now_ms
        self._ids = {table["name"]: table["id"] for table in manifest.tables}
        self._counts = Counter[str]()
        self._fields: dict[int, tuple[str, Field]] = {}
        """The transactional tables that have an expiry field, by the id of their items' table."""

    def read_records(self, source: Source) -> Iterator[Row]:
        """Stands in for `Source.read_records`."""
        manifest, catalog = self._manifest, self._ids.get(layout.CATALOG)
        plain = {t["id"]: t for t in manifest.tables if not (catalog and is_internal(t["name"]))}
        taken_ms, counts = find_taken_ms(manifest, self._now_ms), Counter[str]()
        for key, record in source.read_records():
            try:
                if table := plain.get(id := table_of_key(key)):
                    values = read_values(record, table["conflict_rule"], taken_ms)
                    counts[table["name"]] += has_expired_value(values, self._now_ms)
                elif id == catalog and (payload := read_register(record).payload):
                    self._note_table(name_catalog_entry(key), unpack(payload, Definition))
            except CannotDecode, CorruptData:  # It is restored as it is.
                pass
            yield key, record
        self._counts = counts

    def absorb(self, other: ExpiryCount) -> None:
        """Add the count of other partitions."""
        self._counts += other._counts
        self._fields |= other._fields

    async def report(self, db: Database, source: Source) -> None:
        """Warn of each table. Expiry fields are known only now, and need another pass."""
        counts = self._counts
        try:
            if self._fields:
                counts = sum(await source.run(db, self._count_by_field), counts)
        except DynamoError as error:
            warn("restore", f"it is complete, but not all expired items were counted: {error}")
        for name, count in sorted(counts.items()):
            warn_of_expired(name, count)

    async def _count_by_field(self, db: Database, share: Source, report: Report) -> Counter[str]:
        counts = Counter[str]()

        def count() -> None:
            for key, record in share.read_records():
                if (found := self._fields.get(table_of_key(key))) is None:
                    continue
                with suppress(CannotDecode, CorruptData):
                    if payload := read_register(record).payload:
                        value = decode_image(decode_envelope(payload).image)
                        counts[found[0]] += is_expired_item(found[1], value, self._now_ms)

        await asyncio.to_thread(count)
        return counts

    def _note_table(self, name: str, definition: Definition) -> None:
        items, expiry = self._ids.get(layout.name_items(name)), load_field(definition.expiry)
        if items is not None and expiry is not None and name != GATEWAY_JOBS:
            self._fields[items] = name, expiry
