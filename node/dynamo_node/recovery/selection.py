"""Decide which records of a quarantined store return to service.

Invariant: a record of a rebuilt partition returns only if no other replica can have had it, and no
delete that the old store missed can have been collected since.

See design/storage.md#recovery-of-unreplicated-items.
"""

from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple

import msgpack

from dynamo.config import TableConfig
from dynamo.model.keys import is_register_key, partition_of_key
from dynamo.model.placements import count_owners
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.records.codec import decode_record
from dynamo.records.restamping import newest_stamp
from dynamo.storage.offline import OfflineStore
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.gc.floors import FLOORS, NO_FLOOR, Floor, decode_floors
from dynamo.strong.register import decode_register
from dynamo.strong.reinstatement import descends_from, is_unwritten
from dynamo.transactions.storage.envelope import decode_envelope
from dynamo_node.recovery.metadata import GetMeta, NodeMetadata, Partitions


class Omission(Enum):
    """Why records were left out. The values are shown to the operator."""

    REBUILT = "rebuilt from other replicas; --all merges them"
    DROPPED = "the table no longer exists"
    CONFLICT = "the table conflicts with the current tables"
    ENDED = "from an earlier membership; --all merges them"
    MAYBE_DELETED = (
        "these are the ONLY COPIES, but some may have been deleted since; "
        "--despite-deletes merges them"
    )

    @property
    def loses_data(self) -> bool:
        """Whether the records exist nowhere else, so that their store must be kept."""
        return self is Omission.MAYBE_DELETED


class Overrides(NamedTuple):
    """The operator's consent to deleted items reappearing."""

    merge_all: bool = False
    despite_deletes: bool = False

    @property
    def accepts_deleted(self) -> bool:
        """Whether only copies return even if they may have been deleted."""
        return self.merge_all or self.despite_deletes


class Selection:
    """The rules for one quarantined store."""

    def __init__(
        self,
        old: NodeMetadata,
        merged: NodeMetadata,
        rebuilt: Partitions,
        get_meta: GetMeta,
        newest_stamp: int,
        overrides: Overrides,
        *,
        has_started_over: bool,
    ) -> None:
        """`merged` and `get_meta` describe the current store, and `newest_stamp` the old one.

        `has_started_over`: the node was forced or bootstrapped into service without the old store.
        """
        self._merged, self._rebuilt, self._get_meta = merged, rebuilt, get_meta
        self._newest_stamp, self._overrides = newest_stamp, overrides
        self._tables = {table.id: table for table in merged.topology.schema.effective_tables()}
        self._unreplicated = list_unreplicated(old) | list_unreplicated(merged, is_settled=True)
        self._register_floors = decode_floors(get_meta(FLOORS) or b"")
        self._omissions: dict[tuple[TableId, PartitionId], Omission | None] = {}
        self._shared: dict[tuple[TableId, PartitionId], bool] = {}
        self._has_started_over = has_started_over

    def is_only_copy(self, table: TableId, item: ItemKey) -> bool:
        """Return whether the rebuild of the item's partition had no replica to copy it from."""
        return table in self._unreplicated and partition_of_key(item) in self._rebuilt

    def find_omission(self, table: TableId, item: ItemKey) -> Omission | None:
        """Return why an item of a current table must be left out, or None."""
        name = table, partition_of_key(item)
        if name not in self._omissions:
            self._omissions[name] = self._judge(self._tables[table], name[1])
        return self._omissions[name]

    def was_missing(self, table: TableId, item: ItemKey) -> bool:
        """Return whether the cluster may have served without the item."""
        return self._has_started_over or self.is_only_copy(table, item)

    def is_shared(self, table: TableId, item: ItemKey) -> bool:
        """Return whether the item has another owner than this node."""
        if (name := (table, partition_of_key(item))) not in self._shared:
            self._shared[name] = not self._is_only_voter(self._tables[table], name[1])
        return self._shared[name]

    def is_hidden(self, table: TableConfig, stored: bytes | None, quarantined: bytes) -> bool:
        """Return whether a missing register needs consent to replace the stored one."""
        if stored is None or self._overrides.accepts_deleted:
            return False
        current, old = (decode_register(Acceptor.decoded(at).value) for at in (stored, quarantined))
        if descends_from(current, old):
            return False
        is_written = not is_unwritten(current) and current[:2] != old[:2]
        return is_written and old.payload is not None and may_hide_item(table.name, current.payload)

    def _judge(self, table: TableConfig, partition: PartitionId) -> Omission | None:
        overrides = self._overrides
        if partition not in self._rebuilt:
            return None
        if table.id not in self._unreplicated:
            return None if overrides.merge_all else Omission.REBUILT
        is_doubtful = self._find_floor(table, partition) > self._newest_stamp
        if is_doubtful and not overrides.accepts_deleted:
            return Omission.MAYBE_DELETED
        return None

    def _is_only_voter(self, table: TableConfig, partition: PartitionId) -> bool:
        """A majority without the register could decide that it is absent."""
        topology = self._merged.topology
        rings = filter(None, (topology.ring, topology.target))
        owners = {
            node for ring in rings for node in ring.preference_list(partition, table.placement)
        }
        return owners == {self._merged.node}

    def _find_floor(self, table: TableConfig, partition: PartitionId) -> int:
        """Return the stamp of the newest tombstone that the current store has collected."""
        if table.is_strong:
            return self._register_floors.get(table.id, NO_FLOOR).stamp
        return _read_floor(self._get_meta(f"settled {partition} {table.placement}"))


def may_hide_item(table: str, payload: bytes | None) -> bool:
    """Return whether a written register has no item, although nobody may have deleted it.

    A transaction that checks a missing item, or aborts, leaves the same register as a delete.
    """
    is_transactional = table.startswith(ITEMS_PREFIX)
    return is_transactional and (payload is None or decode_envelope(payload).image is None)


def list_unreplicated(store: NodeMetadata, *, is_settled: bool = False) -> set[TableId]:
    """Return the tables with N=1 and, unless `is_settled`, those whose N is rising from 1."""
    return {
        table.id
        for table in store.topology.schema.effective_tables()
        if count_owners(table.placement if is_settled else table.sides[0]) == 1
    }


def find_newest_stamp(source: OfflineStore) -> int:
    """Return the stamp of the last write or collected delete that a store has. Reads it all."""
    stamps: Iterable[int] = (
        *(floor.stamp for floor in decode_floors(source.states.get(FLOORS, b"")).values()),
        *(_read_floor(data) for name, data in source.states.items() if name.startswith("settled ")),
    )
    newest = max(stamps, default=0)
    for key, data in source.records():
        if is_register_key(ItemKey(key)):
            newest = max(newest, Floor.covering(Acceptor.decoded(data)).stamp)
        else:
            newest = max(newest, newest_stamp(decode_record(data)))
    return newest


def _read_floor(stored: bytes | None) -> int:
    return int(msgpack.unpackb(stored)[2]) if stored else 0
