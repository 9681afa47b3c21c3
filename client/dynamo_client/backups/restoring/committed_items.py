"""Decide which values a transactional table had committed in a snapshot.

Invariant: an item gets the value that a read would return after a restore of the whole snapshot.
A snapshot has each write's predecessors (design/transactions.md#snapshots), so an intent in it has
committed exactly if its primary has the mark. That primary is an item of the same table, or a
register of `tx-commits`.

One pass suffices, so the records may come from the nodes. Memory grows with intents and marks only.

See design/backups.md#restoring-one-transactional-table.
"""

import asyncio
from collections.abc import AsyncIterator
from io import BytesIO

import msgpack

from dynamo.errors import CannotDecode
from dynamo.model.keys import parse_item_key, table_of_key
from dynamo.strong.stored import read_register
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import Envelope, Intent, decode_envelope, decode_image
from dynamo.transactions.values import Record
from dynamo_client.backups.repository.streams import Row
from dynamo_client.backups.snapshots.manifest import Manifest

Batches = AsyncIterator[list[Record]]

BATCH_RECORDS = 1024
"""Records to read from a `Source` at once."""


async def decide_items(
    manifest: Manifest, table: str, batches: AsyncIterator[list[Row]]
) -> Batches:
    """Yield a table's items. Those with an intent come last. Raises CannotDecode, CorruptData."""
    decoder = ItemDecoder(manifest, table)
    async for batch in batches:
        yield await asyncio.to_thread(decoder.take_settled, batch)
    yield await asyncio.to_thread(decoder.take_claimed)


class ItemDecoder:
    """Returns settled items at once, and keeps those with an intent until it has every mark."""

    def __init__(self, manifest: Manifest, table: str) -> None:
        ids = {saved["name"]: saved["id"] for saved in manifest.tables}
        self._items, self._commits = ids[layout.name_items(table)], ids.get(layout.COMMITS)
        self._marks = BytesIO()
        """Transaction ids. Every item may have one, and a set would be five times as large."""
        self._claimed: list[tuple[bytes, bytes, bytes | None, Intent]] = []
        self._unreadable: dict[bytes, CannotDecode] = {}
        """Registers of `tx-commits`. They stop only the tables whose intents name them."""

    def take_settled(self, rows: list[Row]) -> list[Record]:
        settled = []
        for stored_key, record in rows:
            table = table_of_key(stored_key)
            payload = table in (self._items, self._commits) and read_register(record).payload
            if not payload:
                continue
            _, _, key, sort_key = parse_item_key(stored_key)
            if table == self._commits:
                try:
                    self._note_marks(decode_envelope(payload))
                except CannotDecode as error:
                    self._unreadable[key] = error
                continue
            self._note_marks(envelope := decode_envelope(payload))
            key = envelope.long_key or key
            if envelope.intent and envelope.intent.is_change:
                self._claimed.append((key, sort_key, envelope.image, envelope.intent))
            elif envelope.image is not None:
                settled.append(Record(key, sort_key, decode_image(envelope.image)))
        return settled

    def absorb(self, other: ItemDecoder) -> None:
        """Add the marks and intents of other partitions."""
        self._marks.write(other._marks.getvalue())
        self._claimed += other._claimed
        self._unreadable |= other._unreadable

    def take_claimed(self) -> list[Record]:
        self._marks.seek(0)
        claiming = {intent.transaction for *_, intent in self._claimed}
        committed = claiming.intersection(msgpack.Unpacker(self._marks))
        decided = []
        for key, sort_key, old, intent in self._claimed:
            if not intent.primary.table and intent.primary.key in self._unreadable:
                raise self._unreadable[intent.primary.key]
            image = intent.image if intent.transaction in committed else old
            if image is not None:
                decided.append(Record(key, sort_key, decode_image(image)))
        return decided

    def _note_marks(self, envelope: Envelope) -> None:
        for mark in envelope.marks:
            self._marks.write(msgpack.packb(mark.transaction))
