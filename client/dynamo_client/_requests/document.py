"""Reads and writes of one CRDT item, sent immediately or buffered for an atomic block."""

import asyncio
from collections.abc import Awaitable, Sequence
from typing import Any, Protocol, TypedDict

from dynamo.crdt.changes import is_counter_change
from dynamo.crdt.entries import (
    Change,
    Entry,
    Removal,
    encode_change,
    encode_changes,
    has_address,
)
from dynamo.errors import InvalidRequest, Unavailable
from dynamo.model.pr import parse_pr, require_nonzero
from dynamo.records.codec import decode_document_value
from dynamo_client._requests.handles import TableHandle, TimeLimit
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.ttl import Ttl
from dynamo_client.codecs import RAW, Codec
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.item import Item, refuse_partial_miss

PAUSE_MS = 20.0
"""The pause before a failed removal reads and tries again."""


class Options(TypedDict, total=False):
    """Options for all operations on one document. The defaults are the table's."""

    sort_key: str | bytes
    r: int
    pr: int
    w: int
    timeout_ms: float
    ttl: Ttl
    """The TTL of the whole document, renewed by each change."""


class DocumentAccess(Protocol):
    """The interface through which CRDT types read and change their document."""

    codec: Codec

    @property
    def waiting(self) -> Sequence[Change]:
        """The buffered changes."""

    async def read(self) -> Item:
        """Return all entries. Raises Unavailable if a partial read finds none."""

    async def read_to_remove(self) -> Item:
        """Like `read`, but from at least one owner or hint. Otherwise nothing could be removed."""

    async def add(self, entry: Entry) -> None:
        """Add an entry."""

    async def remove(self, removal: Removal) -> None:
        """Remove the matching entries that a read observes; concurrent additions survive."""

    async def change(self, changes: Sequence[Change], observed: Item | None) -> None:
        """Apply changes atomically. Removals affect only the entries in `observed`."""


class Document:
    """Sends each change immediately. Writes raise Unavailable, OutcomeUnknown or InvalidRequest."""

    waiting: Sequence[Change] = ()

    def __init__(
        self,
        operations: ItemOperations,
        handle: TableHandle,
        key: str | bytes,
        timeout_ms: float,
        options: Options,
    ) -> None:
        """`handle.codec` encodes set elements and register values."""
        if options and (unknown := options.keys() - Options.__annotations__.keys()):
            known = ", ".join(Options.__annotations__)
            raise InvalidRequest(f"unknown option {min(unknown)}; the options are {known}")
        self._operations, self._key, self.codec = operations, key, handle.codec
        pr = handle.pr
        if options.get("pr") is not None:
            table = operations.place(handle.table, b"-", b"").table
            pr = parse_pr(table, options.get("r"), options["pr"], is_strict=handle.strict)
        self._handle = TableHandle(handle.table, CHANGES, handle.strict, pr=pr)
        self._ttl = options.get("ttl")
        self._sort_key = options.get("sort_key", b"")
        self._r, self._w = options.get("r"), options.get("w")
        self._timeout_ms = options.get("timeout_ms", timeout_ms)

    async def read(self) -> Item:
        time_limit = TimeLimit(self._timeout_ms)
        reading = self._operations.get(self._handle, self._key, self._sort_key, self._r, time_limit)
        return refuse_partial_miss(await reading)

    async def read_to_remove(self) -> Item:
        return await self._read_to_remove(TimeLimit(self._timeout_ms))

    def read_blocking(self) -> Any:
        """Like `read`, without a coroutine. None means that nothing was sent."""
        operations, handle = self._operations, self._handle
        if not isinstance(operations, Operations):
            return None
        get = operations.bind_round(operations.gets.get_blocking, self._timeout_ms, handle)
        if get is None:
            return None
        if operations.local_reads is not None:
            item = operations.gets.get_locally(handle, self._key, self._sort_key, self._r)
            if item is not None:
                return item
        item = get(self._key, self._sort_key, self._r)
        return None if item is None else refuse_partial_miss(item)

    async def add(self, entry: Entry) -> None:
        await self._write([entry], None, TimeLimit(self._timeout_ms))

    async def change(self, changes: Sequence[Change], observed: Item | None) -> None:
        if changes:
            await self._write(changes, observed, TimeLimit(self._timeout_ms))

    async def remove(self, removal: Removal) -> None:
        operations, prefix = self._operations, removal.where()
        deadline_ms = operations.deadline_ms(self._timeout_ms)
        while True:
            found = await self._read_to_remove(TimeLimit(0.0, deadline_ms))
            if not _has_entries(found, prefix):
                return
            # Keep time for a new read: the only node with the observed entries may have failed.
            half_ms = deadline_ms - operations.left_ms(deadline_ms) / 2
            try:
                await self._write([removal], found, TimeLimit(0.0, half_ms))
                return
            except OutcomeUnknown:
                raise
            except Unavailable:
                if operations.left_ms(deadline_ms) <= PAUSE_MS:
                    raise
            await asyncio.sleep(PAUSE_MS / 1000)

    def _read_to_remove(self, time_limit: TimeLimit) -> Awaitable[Item]:
        table, codec, strict = self._handle[:3]
        handle = TableHandle(table, codec, strict, pr=require_nonzero(self._handle.pr))
        return self._operations.get(handle, self._key, self._sort_key, self._r, time_limit)

    def _write(
        self, changes: Sequence[Change], observed: Item | None, time_limit: TimeLimit
    ) -> Awaitable[bytes]:
        payload = encode_changes(changes)
        # Another coordinator could count a resent increment twice.
        counts = any(map(is_counter_change, changes))
        handle = TableHandle(
            self._handle.table, RAW, self._handle.strict, once=counts, ttl=self._ttl
        )
        context = None if observed is None else observed.context
        return self._operations.put(
            handle, self._key, self._sort_key, payload, context, self._w, time_limit
        )


class ChangeBuffer:
    """Buffers changes until `send` applies them atomically."""

    def __init__(self, document: DocumentAccess) -> None:
        self._document, self.codec = document, document.codec
        self.waiting = [*document.waiting]
        self._observed: Item | None = None

    async def read(self) -> Item:
        """Return the entries as of the first read, without the buffered changes."""
        return refuse_partial_miss(await self.read_to_remove())

    async def read_to_remove(self) -> Item:
        if self._observed is None:
            self._observed = await self._document.read_to_remove()
        return self._observed

    async def add(self, entry: Entry) -> None:
        encode_change(entry)  # validates it
        self.waiting.append(entry)

    async def remove(self, removal: Removal) -> None:
        """Buffer a removal and discard the buffered additions that it covers."""
        prefix = removal.where()
        self.waiting = [
            each
            for each in self.waiting
            if isinstance(each, Removal) or not has_address(encode_change(each), prefix)
        ]
        if _has_entries(await self.read_to_remove(), prefix):
            self.waiting.append(removal)

    async def change(self, changes: Sequence[Change], observed: Item | None) -> None:
        """Adopt the buffer of a nested block, which shares this block's read."""
        self.waiting = [*changes]

    async def send(self) -> None:
        """Apply the buffered changes. Raises Unavailable, OutcomeUnknown or InvalidRequest."""
        await self._document.change(self.waiting, self._observed)


def _has_entries(found: Item, prefix: bytes) -> bool:
    return any(has_address(value.payload, prefix) for value in found.values)


CHANGES = Codec("document", encode_changes, decode_document_value)
"""Encodes changes and decodes entries."""
