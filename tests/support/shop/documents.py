"""An in-memory CRDT table that uses the store's real record and merge code."""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Any, Protocol

from dynamo.coordination.writes.documents import StaleRecord, apply_changes, compute_expiry
from dynamo.crdt.entries import Change, Entry, Removal
from dynamo.errors import Code, Failure
from dynamo.model.causal_history import Dot
from dynamo.model.types import Actor, ItemKey, Stamp
from dynamo.records.codec import decode_context, encode_context
from dynamo.records.record import (
    EMPTY_RECORD,
    Record,
    RetryWindow,
    Value,
    merge,
    operation_id,
    reader_context,
    siblings,
)
from dynamo_client import MSGPACK, Item
from dynamo_client.documents import Map, plain, plain_item

WINDOW = RetryWindow(64, 10_000)
_SIDES = count(1)


class Store(Protocol):
    """The fault injection hooks."""

    async def read(self, table: str) -> None:
        """Raises DynamoError."""

    async def write(self, table: str, apply: Callable[[], Any]) -> Any:
        """Raises DynamoError, whether it was applied or not."""


class MemoryDocuments:
    """The records on one side of a partition."""

    def __init__(self, store: Store, name: str) -> None:
        self.name, self.store = name, store
        self.records: dict[bytes, Record] = {}
        self.read_only_replica: MemoryDocuments | None = None
        """An extra replica that serves reads but receives no writes."""
        self.timeouts: list[float] = []
        self.changes: list[Sequence[Change]] = []
        """Every change applied on this side."""
        self._side, self._dots = next(_SIDES), 0

    async def get(
        self, key: str, *, r: int | None = None, pr: int | None = None, timeout_ms: float
    ) -> Item:
        (item,) = await self.batch_get([key], timeout_ms=timeout_ms)
        return item

    def map(self, key: str | bytes, *, r: int = 2, w: int = 2, timeout_ms: float) -> Map:
        self.timeouts.append(timeout_ms)
        return Map(_Document(self, key.encode() if isinstance(key, str) else key))

    async def batch_get(
        self, keys: Sequence[str], *, r: int | None = None, timeout_ms: float
    ) -> list[Item]:
        self.timeouts.append(timeout_ms)
        await self.store.read(self.name)
        records = (self.read_record(key.encode()) for key in keys)
        return [plain_item(Item(siblings(each), b""), MSGPACK) for each in records]

    def split_off(self) -> MemoryDocuments:
        """Move the records to another side, and continue as a node that has none."""
        other = MemoryDocuments(self.store, self.name)
        other.records = self.records
        self.records = {}
        self._side = next(_SIDES)
        return other

    def sync_from(self, other: MemoryDocuments) -> None:
        for key, record in other.records.items():
            self.records[key] = merge(self.of(key), record, "crdt", WINDOW)

    def of(self, key: bytes) -> Record:
        return self.records.get(key, EMPTY_RECORD)

    def read_record(self, key: bytes) -> Record:
        here = self.of(key)
        return (
            here
            if self.read_only_replica is None
            else merge(here, self.read_only_replica.of(key), "crdt", WINDOW)
        )

    def apply(self, key: bytes, changes: Sequence[Change], context: bytes | None) -> None:
        """Apply changes atomically. Raises Unavailable if this side is behind `context`."""
        dot = self._dot()
        stamp = Stamp(1000 << 16 | dot.counter)
        operation = operation_id(stamp, self._side, dot.counter)
        write = Value(dot.actor, dot.counter, stamp, operation, None)
        seen = decode_context(ItemKey(key), context)
        rest = partial(self._dot), compute_expiry(0, 0, 0), WINDOW
        try:
            self.records[key] = apply_changes(self.of(key), seen, changes, write, *rest)
        except StaleRecord:
            raise Failure(Code.NOT_SERVING, "the replica is behind").error() from None
        self.changes.append(changes)

    def dump(self) -> dict[tuple[bytes, bytes], list[Any]]:
        return {
            (key, b""): [plain(MSGPACK, siblings(record), ())]
            for key, record in self.records.items()
        }

    def _dot(self, above: int = 0) -> Dot:
        self._dots += 1
        return Dot(Actor(f"n{self._side}/1"), self._dots)


class _Document:
    """The backend that the client's `Map` operates on."""

    codec = MSGPACK
    waiting: Sequence[Change] = ()

    def __init__(self, table: MemoryDocuments, key: bytes) -> None:
        self._table, self._key = table, key

    async def read(self) -> Item:
        await self._table.store.read(self._table.name)
        record = self._table.read_record(self._key)
        context = encode_context(ItemKey(self._key), reader_context(record))
        return Item(siblings(record), context)

    read_to_remove = read

    async def change(self, changes: Sequence[Change], seen: Item | None) -> None:
        if changes:
            context = None if seen is None else seen.context
            apply = partial(self._table.apply, self._key, changes, context)
            await self._table.store.write(self._table.name, apply)

    async def add(self, entry: Entry) -> None:
        await self.change([entry], None)

    async def remove(self, removal: Removal) -> None:
        await self.change([removal], await self.read())
