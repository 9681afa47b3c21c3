"""The state of a batch, in parallel lists indexed by item.

A `ItemLocation` is allocated only for an item that falls back to a single operation
(design/requests.md#batches).
"""

from collections import Counter
from typing import TypeAlias

from dynamo.errors import DynamoError, InvalidRequest, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.model.keys import item_key
from dynamo.model.table_config import TableConfig
from dynamo.model.types import ItemKey
from dynamo.ring.hashing import list_partitions
from dynamo_client._requests.handles import ItemLocation, TableHandle
from dynamo_client.item import Item

ReadResult: TypeAlias = Item | DynamoError

RESULTS_TOO_LARGE = f"the batch's results exceed {BATCH_BYTES_MAX} bytes; read this item alone"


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

    def require_distinct(self) -> None:
        if len(set(self.pairs)) < len(self.pairs):
            item, _ = Counter(self.pairs).most_common(1)[0]
            raise InvalidRequest(f"item {item!r} appears twice in the batch; keep one write")


class BatchRead:
    """The responses and results of a batch read."""

    def __init__(
        self, handle: TableHandle, places: BatchLocations, r: object, deadline_ms: float
    ) -> None:
        self.handle, self.places, self.r, self.deadline_ms = handle, places, r, deadline_ms
        self.keys = places.item_keys()
        self.found: list[ReadResult | None] = [None] * len(self.keys)
        self.bytes_left = BATCH_BYTES_MAX

    def take(self, index: int, found: ReadResult, size: int) -> None:
        """Store an item's result, or ValueTooLarge once the batch exceeds its byte limit."""
        self.bytes_left -= size
        if self.bytes_left < 0:
            found = ValueTooLarge(RESULTS_TOO_LARGE)
        self.found[index] = found
