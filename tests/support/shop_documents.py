"""A table of documents in memory, for services of the shop. Its records, and what a change makes of
them, are the store's own: so two sides of a partition meet as they do there.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Any, Protocol

from dynamo.coordination.writes.documents import Behind, changed, life_of
from dynamo.crdt.entries import Change, Entry, Removal
from dynamo.errors import Code, Failure
from dynamo.model.causal_history import Dot
from dynamo.model.types import Actor, ItemKey, Stamp
from dynamo.records.codec import decode_context, encode_context
from dynamo.records.record import (
    NOTHING,
    Record,
    RetryWindow,
    Value,
    merge,
    operation_id,
    seen_by_reader,
    siblings,
)
from dynamo_client import MSGPACK, Item
from dynamo_client.documents import Map, plain

WINDOW = RetryWindow(64, 10_000)
_SIDES = count(1)


class Store(Protocol):
    """What all reads and writes go through."""

    async def read(self, table: str) -> None:
        """Raises DynamoError."""

    async def write(self, table: str, apply: Callable[[], Any]) -> Any:
        """Raises DynamoError, whether it was applied or not."""


class MemoryDocuments:
    """One side's records by key."""

    def __init__(self, store: Store, name: str) -> None:
        self.name, self.store = name, store
        self.records: dict[bytes, Record] = {}
        self.beside: MemoryDocuments | None = None
        """A replica that reads ask as well, and that no write reaches."""
        self.timeouts: list[float] = []
        self.changes: list[Sequence[Change]] = []
        """All that were made here."""
        self._side, self._dots = next(_SIDES), 0

    def map(self, key: str | bytes, *, timeout_ms: float) -> Map:
        self.timeouts.append(timeout_ms)
        return Map(_Document(self, key.encode() if isinstance(key, str) else key))

    def hear(self, other: "MemoryDocuments") -> None:
        """What another side has arrives here."""
        for key, record in other.records.items():
            self.records[key] = merge(self.of(key), record, "crdt", WINDOW)

    def of(self, key: bytes) -> Record:
        """What is here."""
        return self.records.get(key, NOTHING)

    def found(self, key: bytes) -> Record:
        """What a read finds."""
        here = self.of(key)
        return here if self.beside is None else merge(here, self.beside.of(key), "crdt", WINDOW)

    def apply(self, key: bytes, changes: Sequence[Change], context: bytes | None) -> None:
        """Changes that are one. Raises Unavailable where something is lacking of what was seen."""
        dot = self._dot()
        stamp = Stamp(1000 << 16 | dot.counter)
        operation = operation_id(stamp, self._side, dot.counter)
        write = Value(dot.actor, dot.counter, stamp, operation, None)
        seen = decode_context(ItemKey(key), context)
        rest = partial(self._dot), life_of(0, 0, 0), WINDOW
        try:
            self.records[key] = changed(self.of(key), seen, changes, write, *rest)
        except Behind:
            raise Failure(Code.NOT_SERVING, "it lacks something").error() from None
        self.changes.append(changes)

    def told(self) -> dict[tuple[bytes, bytes], list[Any]]:
        """What is there, as plain values."""
        return {
            (key, b""): [plain(MSGPACK, siblings(record), ())]
            for key, record in self.records.items()
        }

    def _dot(self, above: int = 0) -> Dot:
        self._dots += 1
        return Dot(Actor(f"n{self._side}/1"), self._dots)


class _Document:
    """One of them, as the client's own classes change it."""

    codec = MSGPACK
    waiting: Sequence[Change] = ()

    def __init__(self, table: MemoryDocuments, key: bytes) -> None:
        self._table, self._key = table, key

    async def read(self) -> Item:
        await self._table.store.read(self._table.name)
        record = self._table.found(self._key)
        context = encode_context(ItemKey(self._key), seen_by_reader(record))
        return Item(siblings(record), context)

    async def change(self, changes: Sequence[Change], seen: Item | None) -> None:
        if changes:
            context = None if seen is None else seen.context
            apply = partial(self._table.apply, self._key, changes, context)
            await self._table.store.write(self._table.name, apply)

    async def add(self, entry: Entry) -> None:
        await self.change([entry], None)

    async def remove(self, removal: Removal) -> None:
        await self.change([removal], await self.read())
