"""How one item that merges by itself is read and changed: by one change at a time, or by several as
one.

    await part.add(…)                        read? ─▶ one change ─▶ W owners have it
    async with part.atomic() as part:        read? ─▶ changes, kept here … ─▶ all of them at once
"""

import asyncio
from collections.abc import Sequence
from typing import Protocol, TypedDict

from dynamo.crdt.entries import (
    Change,
    Entry,
    Kind,
    Removal,
    lies_at,
    packed,
    packed_as_one,
)
from dynamo.errors import Unavailable
from dynamo.records.codec import decode_shown
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client._requests.operations import Handle, Within
from dynamo_client._requests.ttl import Ttl
from dynamo_client.codecs import Codec
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.item import Item

PAUSE_MS = 20.0
"""Before something is taken out once more, by what is seen then."""


class Options(TypedDict, total=False):
    """How all operations on one document are done; what is left out is the table's."""

    sort_key: str | bytes
    r: int
    """How many replicas answer a read."""
    w: int
    """How many hold a change durably before it is acknowledged."""
    timeout_ms: float
    ttl: Ttl
    """How long all of it lives on after a change."""


class Changing(Protocol):
    """What the parts of a document are read and changed by."""

    codec: Codec

    @property
    def waiting(self) -> Sequence[Change]:
        """What is not sent yet."""

    async def read(self) -> Item:
        """All that is in it."""

    async def add(self, entry: Entry) -> None:
        """Something comes."""

    async def remove(self, removal: Removal) -> None:
        """What a read finds is taken out; what comes meanwhile stays."""

    async def change(self, changes: Sequence[Change], seen: Item | None) -> None:
        """All of these, or none. `seen`: what removals take out."""


class Document:
    """One item of such a table."""

    waiting: Sequence[Change] = ()
    """Nothing: each change is sent at once."""

    def __init__(
        self,
        operations: ItemOperations,
        handle: Handle,
        key: str | bytes,
        timeout_ms: float,
        options: Options,
    ) -> None:
        """`handle`: with the codec of elements and registers."""
        self._operations, self._key, self.codec = operations, key, handle.codec
        self._handle = handle._replace(codec=CHANGES, ttl=options.get("ttl"))
        self._sort_key = options.get("sort_key", b"")
        self._r, self._w = options.get("r"), options.get("w")
        self._timeout_ms = options.get("timeout_ms", timeout_ms)

    async def read(self) -> Item:
        """All that is in it."""
        return await self._read(Within(self._timeout_ms))

    async def add(self, entry: Entry) -> None:
        """Something comes. Raises Unavailable, OutcomeUnknown, InvalidRequest."""
        await self.change([entry], None)

    async def change(self, changes: Sequence[Change], seen: Item | None) -> None:
        """All of these, or none. Raises Unavailable, OutcomeUnknown, InvalidRequest."""
        if changes:
            await self._write(changes, seen, Within(self._timeout_ms))

    async def remove(self, removal: Removal) -> None:
        """What a read finds now is taken out; what comes meanwhile stays."""
        operations, where = self._operations, removal.where()
        deadline_ms = operations.deadline_ms(self._timeout_ms)
        while True:
            found = await self._read(Within(0.0, deadline_ms))
            if not _is_there(found, where):
                return
            # A node may lack what was seen, and the one that has it may be lost meanwhile.
            half_ms = deadline_ms - operations.left_ms(deadline_ms) / 2
            try:
                await self._write([removal], found, Within(0.0, half_ms))
                return
            except OutcomeUnknown:
                raise
            except Unavailable:
                if operations.left_ms(deadline_ms) <= PAUSE_MS:
                    raise
            await asyncio.sleep(PAUSE_MS / 1000)

    async def _read(self, within: Within) -> Item:
        return await self._operations.get(self._handle, self._key, self._sort_key, self._r, within)

    async def _write(self, changes: Sequence[Change], seen: Item | None, within: Within) -> None:
        packed_as_one(changes)  # says what is wrong with them in its own words
        # What was counted must not be counted again by another node that does not know of it.
        counts = any(isinstance(each, Entry) and each.kind is Kind.COUNTER for each in changes)
        handle, context = self._handle._replace(once=counts), None if seen is None else seen.context
        await self._operations.put(
            handle, self._key, self._sort_key, changes, context, self._w, within
        )


class Together:
    """Changes of a document that wait until they are sent as one."""

    def __init__(self, document: Changing) -> None:
        self._document, self.codec = document, document.codec
        self.waiting = [*document.waiting]
        self._seen: Item | None = None

    async def read(self) -> Item:
        """All that was in it at the first read, without what waits here: that is what a removal
        takes out."""
        if self._seen is None:
            self._seen = await self._document.read()
        return self._seen

    async def add(self, entry: Entry) -> None:
        """Something is to come. Raises InvalidRequest."""
        packed(entry)
        self.waiting.append(entry)

    async def remove(self, removal: Removal) -> None:
        """What was there is to go, and what waits here to come does not."""
        where = removal.where()
        self.waiting = [
            each
            for each in self.waiting
            if isinstance(each, Removal) or not lies_at(packed(each), where)
        ]
        if _is_there(await self.read(), where):
            self.waiting.append(removal)

    async def change(self, changes: Sequence[Change], seen: Item | None) -> None:
        """What waits at the end of a block within this one, which has seen the same."""
        self.waiting = [*changes]

    async def send(self) -> None:
        """Change all of it now. Raises Unavailable, OutcomeUnknown, InvalidRequest."""
        await self._document.change(self.waiting, self._seen)


def _is_there(found: Item, where: bytes) -> bool:
    return any(lies_at(value.payload, where) for value in found.values)


CHANGES = Codec("document", packed_as_one, decode_shown)
"""Changes go to the store, entries come back."""
