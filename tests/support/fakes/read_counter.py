"""Counts what repair reads from a store."""

from typing import Any

from dynamo.model.types import ItemKey, PartitionId
from dynamo.repair.anti_entropy.trees import MerkleStore


class ReadCounter:
    """Wraps a store, and counts the keys and records that it returns."""

    def __init__(self, store: Any, *, has_recent_keys: bool) -> None:
        self._store, self._has_recent_keys = store, has_recent_keys
        self.keys = self.records = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def get(self, key: ItemKey) -> Any:
        self.records += 1
        return self._store.get(key)

    def scan(self, *arguments: Any, **options: Any) -> Any:
        rows = self._store.scan(*arguments, **options)
        self.records += len(rows)
        return rows

    def scan_keys(self, *arguments: Any) -> Any:
        keys = self._store.scan_keys(*arguments)
        self.keys += len(keys)
        return keys

    def recent_keys(self, partition: PartitionId) -> Any:
        return self._store.recent_keys(partition) if self._has_recent_keys else []


def count_reads(trees: MerkleStore, *, has_recent_keys: bool = True) -> ReadCounter:
    """Commit the pending writes, which indexes them, and count the reads from now on."""
    engine: Any = trees._store
    if (group := engine.take_group()) is not None:
        engine.synced(group)
    counter: Any = ReadCounter(engine, has_recent_keys=has_recent_keys)
    trees._store = counter
    return counter
