"""The items of a batch in columns: where they live, and what replicas have said of them.

item        0     1     2   …
keys        a     b     c        an item is its number; a `Place` is made only for one
partitions  17    203   17       that goes on alone (decision 027)
"""

from typing import Final, TypeAlias

from dynamo.config import TableConfig
from dynamo.errors import DynamoError, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.model.keys import item_key
from dynamo.model.types import ItemKey, PartitionId
from dynamo.records.codec import DIGEST_BYTES
from dynamo_client._cluster.peer import Peer
from dynamo_client._requests.operations import Handle, Place
from dynamo_client.item import Item

REFUSED: Final = 1000
"""More than any replicas can make up for: an item of which one refuses, or for which too few are
linked, is read alone."""

Found: TypeAlias = Item | DynamoError
"""What a batch says of an item that was read."""


class Places:
    """Items of one table, and where they live."""

    def __init__(self, table: TableConfig, strict: bool) -> None:
        self.table, self.strict = table, strict
        self.keys: list[bytes] = []
        self.sort_keys: list[bytes] = []
        self.partitions: list[PartitionId] = []

    def at(self, number: int) -> Place:
        """One of them."""
        key, sort_key = self.keys[number], self.sort_keys[number]
        return Place(self.table, key, sort_key, self.partitions[number], self.strict)

    def pairs(self) -> list[tuple[bytes, bytes]]:
        """Key and sort key of each."""
        return [*zip(self.keys, self.sort_keys, strict=True)]

    def item_keys(self) -> list[ItemKey]:
        """What replicas call them."""
        id, keys, sort_keys = self.table.id, self.keys, self.sort_keys
        return [
            item_key(partition, id, keys[at], sort_keys[at])
            for at, partition in enumerate(self.partitions)
        ]

    def are_distinct(self) -> bool:
        """Whether none stands twice."""
        count = len(self.keys)
        return len(set(self.keys)) == count or len(set(self.pairs())) == count


class Findings:
    """What is found of a batch's items."""

    def __init__(self, of: Handle, places: Places, r: object, deadline_ms: float) -> None:
        self.of, self.places, self.r, self.deadline_ms = of, places, r, deadline_ms
        self.codec = of.codec
        self.has_documents = places.table.conflict_rule == "crdt"
        self.keys = places.item_keys()
        self.records: list[bytes | None] = [None] * len(self.keys)
        self.missing = [REFUSED] * len(self.keys)
        """How many replicas more must have the same; at first more than there are."""
        self.found: list[Found | None] = [None] * len(self.keys)
        self.newest = self.failures = 0
        """The highest stamp; rounds in which a replica failed."""
        self.refusing: set[Peer] = set()
        """Who does not count for some items, as while it rebuilds; asked last from then on."""
        self._bytes = 0

    def take_records(
        self,
        items: list[int],
        brief: int,
        found: tuple[bytes | None, ...],
        refused: tuple[int, ...],
    ) -> None:
        """What a replica has of the items for whose records it was asked, behind the first ones."""
        records, missing = self.records, self.missing
        for at in range(brief, len(found)):
            place = items[at]
            records[place] = found[at]
            missing[place] -= 1
        for at in refused:
            if at < len(items):
                self.missing[items[at]] += REFUSED

    def compare(self, items: list[int], found: tuple[bytes | None, ...]) -> None:
        """Digests of other replicas count where they are those of the records."""
        records, missing = self.records, self.missing
        for at, place in enumerate(items[: len(found)]):
            record = records[place]
            if found[at] == (None if record is None else record[:DIGEST_BYTES]):
                missing[place] -= 1

    def take(self, place: int, found: Found, size: int) -> None:
        """Keep it, unless that is more than a batch may hold."""
        self._bytes += size
        if self._bytes > BATCH_BYTES_MAX:
            told = f"the batch has found more than {BATCH_BYTES_MAX} bytes; read this item alone"
            found = ValueTooLarge(told)
        self.found[place] = found
