"""The state of a batch, in parallel lists indexed by item.

A `ItemLocation` is allocated only for an item that falls back to a single operation
(design/requests.md#batches).
"""

from typing import TypeAlias

from dynamo.coordination.reads.quorum_read import find_unconfirmed
from dynamo.errors import DynamoError, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX, ReplicaRecords
from dynamo.model.keys import item_key
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey
from dynamo.ring.hashing import list_partitions
from dynamo_client._cluster.peer import Peer
from dynamo_client._requests.handles import ItemLocation, TableHandle
from dynamo_client.item import Item

ReadResult: TypeAlias = Item | DynamoError


class BatchLocations:
    """The keys and partitions of a batch's items."""

    def __init__(
        self, table: TableConfig, strict: bool, pairs: list[tuple[bytes, bytes]], partitions: int
    ) -> None:
        """`pairs` has each item's (key, sort key); `partitions` is the ring's count."""
        self.table, self.strict, self.pairs = table, strict, pairs
        self.partitions = list_partitions(table.id, [key for key, _ in pairs], partitions)

    def at(self, index: int) -> ItemLocation:
        key, sort_key = self.pairs[index]
        return ItemLocation(self.table, key, sort_key, self.partitions[index], self.strict)

    def item_keys(self) -> list[ItemKey]:
        """Return each item's storage key."""
        id = self.table.id
        return [
            item_key(partition, id, key, sort_key)
            for partition, (key, sort_key) in zip(self.partitions, self.pairs, strict=True)
        ]

    def are_distinct(self) -> bool:
        return len(set(self.pairs)) == len(self.pairs)


class BatchRead:
    """The responses and results of a batch read."""

    def __init__(
        self, handle: TableHandle, places: BatchLocations, r: object, deadline_ms: float
    ) -> None:
        self.handle, self.places, self.r, self.deadline_ms = handle, places, r, deadline_ms
        self.keys = places.item_keys()
        self.records: list[bytes | None] = [None] * len(self.keys)
        self.found: list[ReadResult | None] = [None] * len(self.keys)
        self.table, self.quorum = places.table, 0
        """The table's settings and R in the current round."""
        self.failures = 0
        """The number of rounds in which a replica failed."""
        self.refusing: set[Peer] = set()
        """Replicas that rejected some items, for example while rebuilding. They are tried last."""
        self._bytes = 0

    def take_agreed(self, responses: list[tuple[list[int], int, ReplicaRecords]]) -> set[int]:
        """Store one round's records, and return the items that none of its responses disputes.

        Each response follows its request's items and the number of digests, which come first.
        """
        records, agreed = self.records, set[int]()
        for items, digest_count, (_, _, found, refused) in responses:
            for at in range(digest_count, len(found)):
                if at not in refused:
                    records[items[at]] = found[at]
                    agreed.add(items[at])
        for items, digest_count, (_, _, found, refused) in responses:
            if not digest_count:
                continue
            expected = [records[index] for index in items[:digest_count]]
            for at in find_unconfirmed(expected, found[:digest_count], refused, are_digests=True):
                agreed.discard(items[at])
        return agreed

    def take(self, index: int, found: ReadResult, size: int) -> None:
        """Store an item's result, or ValueTooLarge once the batch exceeds its byte limit."""
        self._bytes += size
        if self._bytes > BATCH_BYTES_MAX:
            found = ValueTooLarge(
                f"the batch's results exceed {BATCH_BYTES_MAX} bytes; read this item alone"
            )
        self.found[index] = found
