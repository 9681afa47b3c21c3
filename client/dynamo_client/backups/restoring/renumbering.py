"""Moves a snapshot's counters past all that the lost cluster can have issued.

The cluster went on after the snapshot, and clients remember its strong versions and the sequence
numbers of its change logs. A restore adds one *gap* to both.

Invariant: no version of an item, and no sequence number of a shard, stands for two changes. A
remembered version fails its condition, and a remembered position lies before the oldest record.

See design/backups.md#rewinds.
"""

from contextlib import suppress
from datetime import datetime

from msgspec.structs import replace

from dynamo.model.keys import item_key, parse_item_key
from dynamo.model.rewinds import CHANGES_PER_MS_MAX
from dynamo.model.system_tables import find_shared_name
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.strong.acceptor import FIRST_BALLOT, Acceptor
from dynamo.strong.register import Register, encode_register
from dynamo.strong.stored import read_register, replace_register
from dynamo.transactions.engine.change_log import Head, build_shard_key
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo_client.backups.snapshots.manifest import Manifest
from dynamo_client.errors import CannotDecode

GAP_WITHOUT_CLOCK = 10**9
"""The gap for a snapshot that seems to come from the future."""
SEQUENCE_BYTES = 8

Row = tuple[ItemKey, bytes]


def compute_gap(manifest: Manifest, now_ms: int) -> int:
    """Return the gap. It grows with time, so a later restore also passes an earlier one's."""
    elapsed_ms = now_ms - int(datetime.fromisoformat(manifest.taken).timestamp() * 1000)
    return elapsed_ms * CHANGES_PER_MS_MAX if elapsed_ms > 0 else GAP_WITHOUT_CLOCK


class Renumbering:
    """One pass over a snapshot's records. Equal input gives equal bytes, as resuming requires."""

    def __init__(self, manifest: Manifest, gap: int) -> None:
        ids = {table["name"]: table["id"] for table in manifest.tables}
        self._gap = gap
        self._strong = {t["id"] for t in manifest.tables if t["conflict_rule"] == "strong"}
        self._ids: dict[str, int] = ids if layout.CATALOG in ids else {}
        self._catalog = ids.get(layout.CATALOG)
        self._heads, self._logs = (
            {id for name, id in self._ids.items() if find_shared_name(name) == shared}
            for shared in (layout.HEADS, layout.LOG)
        )
        self._shards: set[tuple[int, bytes]] = set()
        self._shards_with_head: set[tuple[int, bytes]] = set()

    def apply(self, stored_key: ItemKey, record: bytes) -> Row:
        """Return a record as it is to be restored. Raises CorruptData."""
        if not self._gap:
            return stored_key, record
        partition, table, key, sort_key = parse_item_key(stored_key)
        if table in self._logs and len(sort_key) == SEQUENCE_BYTES:
            sequence = (int.from_bytes(sort_key) + self._gap).to_bytes(SEQUENCE_BYTES)
            return item_key(partition, table, key, sequence), record
        if table not in self._strong:
            return stored_key, record
        register = read_register(record)
        payload = register.payload
        with suppress(CannotDecode, UnicodeDecodeError):  # a user's own table of that name
            if payload is not None and table == self._catalog:
                definition = unpack(payload, Definition)
                self._note_shards(key[:-1].decode(), definition)
                payload = self._move_logs(definition) or payload
            elif table in self._heads and key.count(b"/") == 2:  # not a lease
                self._shards_with_head.add((table, key))
                payload = None if payload is None else self._move_head(unpack(payload, Head))
        outcomes = tuple((id, version and version + self._gap) for id, version in register.outcomes)
        register = register._replace(
            changes=register.changes + self._gap, payload=payload, outcomes=outcomes
        )
        return stored_key, replace_register(record, register)

    def absorb(self, other: Renumbering) -> None:
        """Add what a pass over other partitions has seen."""
        self._shards |= other._shards
        self._shards_with_head |= other._shards_with_head

    def build_missing_heads(self) -> list[Row]:
        """After the last record, return the heads of the shards that had no change yet."""
        register = Register(self._gap + 1, self._move_head(Head()))
        record = Acceptor(FIRST_BALLOT, FIRST_BALLOT, encode_register(register)).encoded()
        return [
            (item_key(PartitionId(0), TableId(heads), key, b""), record)
            for heads, key in sorted(self._shards - self._shards_with_head)
        ]

    def _note_shards(self, table: str, definition: Definition) -> None:
        for log in definition.logs:
            if heads := self._ids.get(layout.locate_log(table, log.id).heads):
                keys = (build_shard_key(table, log.id, at) for at in range(log.shards))
                self._shards.update((heads, key) for key in keys)

    def _move_logs(self, definition: Definition) -> bytes | None:
        """Return the entry, if a rewind has given one of its logs a first record."""
        logs = tuple(
            replace(log, first=log.first + self._gap) if log.first else log
            for log in definition.logs
        )
        return None if logs == definition.logs else pack(replace(definition, logs=logs))

    def _move_head(self, head: Head) -> bytes:
        return pack(replace(head, first=head.first + self._gap))
