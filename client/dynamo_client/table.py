"""A table: items by key, for the application."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import partial
from typing import Any, Unpack

from dynamo.errors import DeadlineExceeded, DynamoError, Failure, InvalidRequest, Unavailable
from dynamo.messages.query import QueryResponse
from dynamo.model.ranges import KeyRange
from dynamo.model.types import TableId
from dynamo.operations.retries import late_after
from dynamo.util.tuples import made
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.batch.operations import Write
from dynamo_client._requests.document import Document, Options
from dynamo_client._requests.item_operations import Carried, ItemOperations
from dynamo_client._requests.operations import REMOVED, Handle, Wanted, Within
from dynamo_client._requests.ttl import Ttl
from dynamo_client.codecs import RAW, Codec, all_decoded
from dynamo_client.documents import (
    READ_ONLY,
    Counter,
    Map,
    Set,
    as_plain,
    plain_item,
    plain_value,
)
from dynamo_client.errors import OutcomeUnknown
from dynamo_client.item import Item
from dynamo_client.streams.changes import Change, Changes, open_stream
from dynamo_client.streams.entries import Entries
from dynamo_client.streams.group import Group, Leases
from dynamo_client.streams.group import Options as GroupOptions

Key = str | bytes
"""Text stands for its UTF-8."""

Merge = Callable[[list[Any]], Any | Awaitable[Any]]
"""All siblings (an empty list: not found) -> the one new value."""

PAUSE_MS_MIN, PAUSE_MS_MAX = 5.0, 200.0
"""Between two tries of an update, doubling, with jitter."""
_LEFT_OUT = tuple(Write(None, None))


class Table:
    """One table over one connection. Every `timeout_ms` left out is the connection's."""

    def __init__(
        self,
        operations: ItemOperations,
        id: TableId,
        name: str,
        codec: Codec,
        timeout_ms: float,
        strict: bool = False,
        *,
        documents: bool = False,
    ) -> None:
        """`strict`: only owners count, also where the table is sloppy. `documents`: its items merge
        by themselves."""
        self.name, self.codec, self._documents = name, codec, documents
        self._operations = operations
        self._handle = Handle(id, READ_ONLY if documents else codec, strict)
        self._usual = Within(timeout_ms)
        self._decode = partial(plain_value if documents else all_decoded, codec)

    def get(
        self,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        session: Carried | None = None,
    ) -> Coroutine[Any, Any, Item]:
        """All live values of an item, from R replicas (None: the table's R); to be awaited.

        `blocking_repair`: answered once W owners hold durably what was found, so that where
        R + W > N no such read that begins later shows anything older. `session`: this call is one
        of that session (`db.session`), and shows nothing older than it has written or read.

        Raises Unavailable (fewer than R answered, or W do not hold it), InvalidRequest,
        CannotDecode.
        """
        handle = self._handle
        if blocking_repair is not False:
            handle = handle._replace(blocking_repair=blocking_repair)
        operations = self._operations if session is None else session.instead_of(self._operations)
        found = operations.get(handle, key, sort_key, r, self._within(timeout_ms))
        return as_plain(found, self.codec) if self._documents else found

    async def put(
        self,
        key: Key,
        value: Any,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        session: Carried | None = None,
    ) -> bytes:
        """Write a value; it replaces what `context` covers and stands beside all else.

        `ttl`: how long it lives: `"90s"`, `"15m"`, `"12h"`, `"30d"`, a timedelta, or `"never"`;
        None: as the table has it. `session`: as for `get`.

        Returns the context of this write: given to the next put it replaces this value, but no
        sibling that the writer never saw. Raises Unavailable with the outcome `not applied`,
        OutcomeUnknown, InvalidRequest.
        """
        # A coroutine of Python's own, compiled or not: it warns if the await is forgotten.
        within, handle = self._within(timeout_ms), self._handle
        if ttl is not None:
            handle = handle._replace(ttl=ttl)
        operations = self._operations if session is None else session.instead_of(self._operations)
        return await operations.put(handle, key, sort_key, value, context, w, within)

    async def touch(
        self,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
    ) -> bool:
        """Let what is there live on, for `ttl` from now at least (None: as the table has it),
        without writing it again; whether anything was there.

        It never shortens a life, and never brings back what has ended. Raises Unavailable, after
        which the life may have been extended or not, and InvalidRequest.
        """
        handle, within = self._handle._replace(ttl=ttl), self._within(timeout_ms)
        return await self._operations.touch(handle, key, sort_key, w, within)

    async def delete(
        self,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        session: Carried | None = None,
    ) -> bytes:
        """Remove what `context` covers; without one, all that a read finds now.

        Returns the context after it. Deleting what is not there writes nothing. Raises as `put`.
        """
        operations = self._operations if session is None else session.instead_of(self._operations)
        handle, within = self._handle._replace(codec=RAW), self._until(timeout_ms)
        if context is None:
            found = await operations.get(handle, key, sort_key, None, within)
            context = found.context
            if not found.found:
                return context
        return await operations.put(handle, key, sort_key, REMOVED, context, w, within)

    async def update(
        self,
        key: Key,
        fn: Merge,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
    ) -> Item:
        """Read, let `fn` make one value of all siblings, write it in their place; the item as
        written.

        `fn(values)` gets the list of all siblings, empty if there is none, and returns the new
        value; it may be async. It runs again, on what is read then, only if the write before
        was certainly not applied; while a write's fate is open, that same write is repeated, and
        at the deadline OutcomeUnknown is raised. There is no compare-and-set: an update that
        went in beside another leaves siblings, which the next update merges. `ttl`: as for `put`.
        """
        if self._documents:
            raise InvalidRequest(f"{self.name} has documents; they merge by themselves")
        within, pause_ms = self._until(timeout_ms), PAUSE_MS_MIN
        before: Failure | None = None
        while True:
            try:
                return await self._update_once(key, sort_key, fn, r, w, within, ttl)
            except OutcomeUnknown:
                raise
            except DeadlineExceeded as error:
                raise DeadlineExceeded(late_after(error.failure, before)) from None
            except Unavailable as error:
                before = error.failure
                pause_ms = max(pause_ms, float(error.failure.retry_after_ms))
                if self._operations.left_ms(within.deadline_ms) <= pause_ms:
                    raise
            await asyncio.sleep(JITTER.uniform(0.5, 1.0) * pause_ms / 1000)
            pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)

    def query(
        self,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        prefix: Key = b"",
        reverse: bool = False,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Entries:
        """The items of one key in the order of their sort keys, for `async for`.

        Those with start <= sort key < stop that begin with `prefix`, the last one first if
        `reverse`, at most `limit`, from R replicas each; `after`: the `cursor` of an earlier query.
        `timeout_ms` is for each page. Raises InvalidRequest; the iterator raises as `get`.
        """
        wanted = Wanted(key, start, stop, prefix, reverse, after)
        return self._entries(wanted, limit, r, timeout_ms)

    def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
    ) -> Entries:
        """All items of the table, those of one key together; else as `query`.

        Each is as a `get` at some time during the scan would find it, not all at one time.
        """
        return self._entries(Wanted(after=after), limit, r, timeout_ms)

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30_000,
    ) -> Changes:
        """What is written from now on, or behind the `cursor` of an earlier watch, for `async for`.

        Every acknowledged write, or one that covers it, is shown at least once, and of no item an
        older version after a newer one; a deleted item has no values. `existing`: first all that is
        there. `timeout_ms` is for each read; what fails is tried again for `patience_ms`.

        The iterator raises CursorTooOld, Unavailable, CannotDecode.
        """
        operations, handle, within = self._operations, self._handle, self._within(timeout_ms)
        if cursor is not None and (existing or type(cursor) is not bytes):
            raise InvalidRequest("a cursor is bytes, and stands behind what exists")
        walk = operations.walk(handle, Wanted()) if existing else None
        stream = open_stream(operations, handle, within, cursor, walk, patience_ms)
        return Changes(stream, self._decode)

    def group(self, name: str, leases: Leases, **options: Unpack[GroupOptions]) -> Group[Change]:
        """A consumer of the group of that name, for `async with` and then `async for`: all of them
        share the changes (dynamo_client.streams.group). `leases`: a strong table, which keeps who does what
        and how far that is. Options: existing, slices, lease_ms. Raises InvalidRequest."""
        return Group(self.name, name, leases, self.watch, **options)

    def _entries(
        self, wanted: Wanted, limit: int | None, r: int | None, timeout_ms: float | None
    ) -> Entries:
        operations, handle, within = self._operations, self._handle, self._within(timeout_ms)

        def read(span: KeyRange, most: int) -> Coroutine[Any, Any, QueryResponse]:
            return operations.page(handle, span, most, r, within)

        return Entries(read, self._decode, operations.walk(handle, wanted), limit)

    def counter(self, key: Key, **options: Unpack[Options]) -> Counter:
        """An item that is a number to add to (in a table of the rule `crdt`, like those below).
        Raises InvalidRequest in any other table."""
        return Counter(self._document(key, options))

    def set(self, key: Key, **options: Unpack[Options]) -> Set:
        """An item that is a set."""
        return Set(self._document(key, options))

    def map(self, key: Key, **options: Unpack[Options]) -> Map:
        """An item with fields: counters, sets, registers, flags, extremes, and maps again."""
        return Map(self._document(key, options))

    def _document(self, key: Key, options: Options) -> Document:
        if not self._documents:
            raise InvalidRequest(f"{self.name} has plain values; documents want a `crdt` table")
        handle = self._handle._replace(codec=self.codec)
        return Document(self._operations, handle, key, self._usual.timeout_ms, options)

    async def batch_get(
        self,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        r: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
    ) -> list[Item | DynamoError]:
        """Many items at once, in the order of their keys (or pairs of key and sort key).

        In the place of an item that could not be read stands the error that `get` would have
        raised. Raises InvalidRequest for more than 1,000 keys, and for wrong ones, before anything
        is asked; of values beyond 16 MiB ValueTooLarge stands in their place. Of documents a wrong
        key fails alone.
        """
        wanted = pairs_of(keys)
        handle = self._handle._replace(blocking_repair=blocking_repair)
        found = await self._operations.get_batch(handle, wanted, r, self._within(timeout_ms))
        if self._documents:
            return [self._plain(each) for each in found]
        return found

    async def batch_put(
        self,
        writes: Iterable[Write | tuple[Any, ...]],
        *,
        w: int | None = None,
        timeout_ms: float | None = None,
    ) -> list[bytes | DynamoError]:
        """Many writes at once, each `Write(key, value, context, sort_key, ttl)` or a tuple like it;
        each has its own fate, and none waits for another.

        The new contexts in the order of the writes. In the place of a write that failed stands the
        error that `put` would have raised, such as OutcomeUnknown. Raises InvalidRequest for more
        than 1,000 items or 16 MiB, an item that stands twice and what is wrong by itself; then
        nothing was written.
        """
        if self._documents:
            raise InvalidRequest(f"{self.name} has documents; a batch writes plain values")
        wanted = [write if isinstance(write, Write) else _write_of(write) for write in writes]
        return await self._operations.put_batch(self._handle, wanted, w, self._within(timeout_ms))

    def _plain(self, found: Item | DynamoError) -> Item | DynamoError:
        """What a batch has found of a document, as `get` would tell it."""
        try:
            return plain_item(found, self.codec) if isinstance(found, Item) else found
        except DynamoError as error:
            return error

    async def _update_once(
        self,
        key: Key,
        sort_key: Key,
        fn: Merge,
        r: int | None,
        w: int | None,
        within: Within,
        ttl: Ttl,
    ) -> Item:
        operations, handle = self._operations, self._handle._replace(ttl=ttl)
        found = await operations.get(handle, key, sort_key, r, within)
        value = fn(found.values)
        if inspect.isawaitable(value):
            value = await value
        context = await operations.put(handle, key, sort_key, value, found.context, w, within)
        return Item([value], context)

    def _within(self, timeout_ms: float | None) -> Within:
        return self._usual if timeout_ms is None else Within(timeout_ms)

    def _until(self, timeout_ms: float | None) -> Within:
        """The same as a deadline, for what is done in several steps."""
        within = self._within(timeout_ms)
        return Within(0.0, self._operations.deadline_ms(within.timeout_ms))

    def __repr__(self) -> str:
        return f"Table({self.name!r}, codec={self.codec.name})"


def pairs_of(keys: Iterable[Key | tuple[Key, Key]]) -> list[tuple[Key, Key]]:
    """Key and sort key of each item of a batch. Raises InvalidRequest."""
    wanted = [key if isinstance(key, tuple) else (key, b"") for key in keys]
    if not {2}.issuperset(map(len, wanted)):
        raise InvalidRequest("a batch has keys, or pairs of a key and a sort key")
    return wanted


def _write_of(given: Any) -> Write:
    if not isinstance(given, tuple) or not 2 <= len(given) <= 5:
        raise InvalidRequest("a write of a batch is (key, value[, context[, sort key[, ttl]]])")
    return made(Write, given + _LEFT_OUT[len(given) :])
