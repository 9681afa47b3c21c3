"""A strong table: every item is one value that changes one step at a time, whoever asks whom.

    get ─▶ item, version 7 ─▶ put(if_version=7) ─┬─▶ version 8
                                                 └─▶ Conflict: somebody else made version 8

A version is never used twice; that of an item without a value is 0.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, NamedTuple, Unpack

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.messages.query import QueryResponse
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, STRONG_TOUCH
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import KeyRange
from dynamo.model.types import ItemKey, TableId
from dynamo.operations.strong_pages import resolve_page
from dynamo.records.restamping import required_stamp, restamp
from dynamo_client._cluster.connections import JITTER
from dynamo_client._requests.batch.fan_out import check_size, fates
from dynamo_client._requests.operations import Handle, Operations, Place, Wanted, write_error
from dynamo_client._requests.ttl import Ttl, ttl_ms_of
from dynamo_client.codecs import Codec, all_decoded, decoded, encoded
from dynamo_client.errors import NotFound
from dynamo_client.streams.group import Group, Leases
from dynamo_client.streams.group import Options as GroupOptions
from dynamo_client.streams.strong_changes import StrongChange, StrongChanges, open_strong_stream
from dynamo_client.streams.strong_entries import StrongEntries
from dynamo_client.table import Key, pairs_of

ANY_VERSION, NO_VALUE, NEVER = -1, 0, -2
"""What a change may expect beside a version (dynamo.messages.strong.StrongPut)."""
APPLIED, CONFLICT = 1, 2
"""The verdicts on a change."""
AHEAD_MS_MAX = 1024
"""How far a change's stamp is lifted, doubling from 1 ms, when an item has forgotten older ones."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 2.0, 64.0
"""Between two tries of an update that met a conflict, doubling, with jitter. Raising it: many who
update one item wait longer; lowering it: they ask more often for nothing."""

OTHERS = "others changed the item each time before this update did"

Change = Callable[[Any], Any | Awaitable[Any]]
"""The value (None: there is none) -> the new one."""


class StrongItem:
    """An item of a strong table at some version."""

    __slots__ = ("_value", "version")

    def __init__(self, value: Any, version: int) -> None:
        self._value, self.version = value, version

    @property
    def found(self) -> bool:
        """Whether there is a value."""
        return self.version > NO_VALUE

    @property
    def value(self) -> Any:
        """The value. Raises NotFound if there is none."""
        if not self.found:
            raise NotFound("the item has no value")
        return self._value

    def get(self, default: Any = None) -> Any:
        """The value, or `default` if there is none."""
        return self._value if self.found else default

    def __repr__(self) -> str:
        shown = f"{self._value!r}, " if self.found else ""
        return f"StrongItem({shown}version={self.version})"


class StrongWrite(NamedTuple):
    """One put of a batch; the fields are those of `StrongTable.put`."""

    key: Any
    value: Any
    if_version: int | None = None
    """0: only if there is no value."""
    sort_key: Any = b""
    ttl: Any = None


class Conflict(DynamoError):
    """Another version was there than the change expected; nothing was changed. `item` is what is
    there."""

    kind = "conflict"

    def __init__(self, item: StrongItem) -> None:
        super().__init__(f"the item has version {item.version}")
        self.item = item


class StrongTable:
    """One strong table over one connection. Every `timeout_ms` left out is the connection's.

    All methods raise Unavailable and InvalidRequest, those that change something OutcomeUnknown.
    """

    def __init__(
        self, operations: Operations, id: TableId, name: str, codec: Codec, timeout_ms: float
    ) -> None:
        self.name, self.codec = name, codec
        self._operations, self._id, self._timeout_ms = operations, id, timeout_ms

    async def get(
        self, key: Key, *, sort_key: Key = b"", timeout_ms: float | None = None
    ) -> StrongItem:
        """The item as every change before left it."""
        return await self._get(*self._asked(key, sort_key, timeout_ms))

    async def put(
        self,
        key: Key,
        value: Any,
        *,
        if_absent: bool = False,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
    ) -> int:
        """Write a value; the version that it made. Raises Conflict if there is a value already
        (`if_absent`), or another version than `if_version`. `ttl`: how long it lives (None: as the
        table has it); once anybody is told that it has ended it has ended for all."""
        expected, payload = _expected(if_absent, if_version), encoded(self.codec, value)
        place = self._asked(key, sort_key, timeout_ms)
        return await self._put(*place, payload, expected, ttl)

    async def delete(
        self,
        key: Key,
        *,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> None:
        """Remove the value, if there is one. Raises Conflict as `put`."""
        expected = _expected(False, if_version)
        await self._put(*self._asked(key, sort_key, timeout_ms), None, expected)

    async def touch(
        self,
        key: Key,
        *,
        ttl: Ttl = None,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> bool:
        """Let the value live on, for `ttl` from now at least, without a new version; whether there
        was one. Raises Conflict if it has another version than `if_version`, or has ended.

        After Unavailable its life may have been extended or not."""
        place, deadline_ms = self._asked(key, sort_key, timeout_ms)
        body = (_expected(False, if_version), ttl_ms_of(ttl))
        answer = await self._operations.asked(STRONG_TOUCH, place, body, deadline_ms)
        if type(answer) is Failure:
            raise answer._replace(unknown=True).error()
        if answer.verdict == CONFLICT and if_version is not None:
            raise Conflict(self._item(answer.payload, answer.version))
        return bool(answer.verdict == APPLIED)

    async def compare_and_set(
        self,
        key: Key,
        old: Any,
        new: Any,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
    ) -> int:
        """Write `new` if the value equals `old` (None: if there is none); the version that it made.
        Raises Conflict if it does not."""
        place, deadline_ms = self._asked(key, sort_key, timeout_ms)
        payload = encoded(self.codec, new)
        item = await self._get(place, deadline_ms)
        while item.get() == old:
            try:
                return await self._put(place, deadline_ms, payload, item.version, ttl)
            except Conflict as conflict:
                item = conflict.item
        raise Conflict(item)

    async def update(
        self,
        key: Key,
        fn: Change,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
    ) -> StrongItem:
        """Let `fn` make a new value of the present one (None: there is none) and write it, unless
        somebody else wrote meanwhile: then `fn` runs again, on that; the item as written.

        `fn` may be async. It never runs again while the fate of a write is open. Updates of one
        item through one client take turns, and each begins with what the last has written.
        """
        place, deadline_ms = self._asked(key, sort_key, timeout_ms)
        item_id = self._id, place.key, place.sort_key
        left_ms = self._operations.left_ms(deadline_ms)
        async with self._operations.turns.take(item_id, left_ms) as turn:
            turn.require_time(self._operations.left_ms(deadline_ms))
            known, pause_ms = turn.known, PAUSE_MS_MIN
            turn.known = None
            item = await self._get(place, deadline_ms) if known is None else self._item(*known)
            while True:
                value = fn(item.get())
                if inspect.isawaitable(value):
                    value = await value
                payload = encoded(self.codec, value)
                left_ms = self._operations.left_ms(deadline_ms)
                try:
                    version = await self._put(place, deadline_ms, payload, item.version, ttl)
                except Conflict:
                    pass
                else:
                    took_ms = left_ms - self._operations.left_ms(deadline_ms)
                    turn.record_write(payload, version, took_ms)
                    return StrongItem(value, version)
                if self._operations.left_ms(deadline_ms) <= pause_ms:
                    raise Failure(Code.DEADLINE_EXCEEDED, OTHERS).error()
                await asyncio.sleep(JITTER.uniform(0, pause_ms) / 1000)
                pause_ms = min(2 * pause_ms, PAUSE_MS_MAX)
                item = await self._get(place, deadline_ms)  # what the conflict told is old by now

    async def batch_get(
        self, keys: Iterable[Key | tuple[Key, Key]], *, timeout_ms: float | None = None
    ) -> list[StrongItem | DynamoError]:
        """Many items, each as a `get` would find it, not all at one time; an error stands in the
        place of its item. Keys and bounds as of other tables."""
        size = 0

        async def get(place: Place, deadline_ms: float) -> StrongItem:
            nonlocal size
            payload, version = await self._read(place, deadline_ms)
            size += len(payload or b"")
            check_size(size)
            return self._item(payload, version)

        asked = [self._asked(*pair, timeout_ms) for pair in pairs_of(keys)]
        return await fates([partial(get, *each) for each in asked])

    async def batch_put(
        self, writes: Iterable[StrongWrite | tuple[Any, ...]], *, timeout_ms: float | None = None
    ) -> list[int | DynamoError]:
        """Many writes, each a `StrongWrite` or a tuple like it, and no transaction: the version
        that each made, or what `put` would have raised, such as Conflict. What is wrong by itself
        is raised before anything is written, as of other tables."""
        puts: dict[tuple[bytes, bytes], Callable[[], Awaitable[int]]] = {}
        size = 0
        for key, value, if_version, sort_key, ttl in map(_write_of, writes):
            place, deadline_ms = self._asked(key, sort_key, timeout_ms)
            payload, expected = encoded(self.codec, value), _expected(False, if_version)
            self._operations.check(place, payload)
            ttl_ms_of(ttl)
            check_size(size := size + len(payload))
            if (item := (place.key, place.sort_key)) in puts:
                raise InvalidRequest("an item stands twice in the batch")
            puts[item] = partial(self._put, place, deadline_ms, payload, expected, ttl)
        return await fates([*puts.values()])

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
        timeout_ms: float | None = None,
    ) -> StrongEntries:
        """The items of one key in the order of their sort keys, for `async for`; arguments as of
        other tables. Each is as a `get` meanwhile would find it, with its `version`."""
        return self._entries(Wanted(key, start, stop, prefix, reverse, after), limit, timeout_ms)

    def scan(
        self,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
    ) -> StrongEntries:
        """All items of the table, those of one key together; else as `query`."""
        return self._entries(Wanted(after=after), limit, timeout_ms)

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30_000,
    ) -> StrongChanges:
        """What is written from now on, or behind the `cursor` of an earlier watch, for `async for`;
        arguments and errors as of other tables.

        Every version of an item is shown at least once, in order, deletions as well.
        """
        if cursor is not None and (existing or type(cursor) is not bytes):
            raise InvalidRequest("a cursor is bytes, and stands behind what exists")
        operations, handle = self._operations, Handle(self._id, self.codec)
        walk = operations.walk(handle, Wanted()) if existing else None
        decode = partial(all_decoded, self.codec)
        stream = open_strong_stream(
            operations,
            handle,
            self._found,
            timeout_ms=timeout_ms or self._timeout_ms,
            cursor=cursor,
            existing=walk,
            retry_ms=patience_ms,
        )
        return StrongChanges(stream, decode)

    def group(
        self, name: str, leases: Leases, **options: Unpack[GroupOptions]
    ) -> Group[StrongChange]:
        """A consumer of the group of that name, for `async with` and then `async for`: all of them
        share the changes (dynamo_client.streams.group). `leases`: a strong table, which keeps who does what
        and how far that is. Options: existing, slices, lease_ms. Raises InvalidRequest."""
        return Group(self.name, name, leases, self.watch, **options)

    def with_codec(self, codec: Codec) -> "StrongTable":
        """The same table with values of another form."""
        return StrongTable(self._operations, self._id, self.name, codec, self._timeout_ms)

    def _entries(
        self, wanted: Wanted, limit: int | None, timeout_ms: float | None
    ) -> StrongEntries:
        operations = self._operations
        timeout_ms = self._timeout_ms if timeout_ms is None else timeout_ms

        async def read(span: KeyRange, most: int) -> QueryResponse:
            deadline_ms = operations.deadline_ms(timeout_ms)
            page = await operations.keys(self._id, span, most, deadline_ms)
            return await resolve_page(page, most, lambda key: self._found(key, deadline_ms))

        walk = operations.walk(Handle(self._id, self.codec), wanted)
        return StrongEntries(read, partial(all_decoded, self.codec), walk, limit)

    async def _found(self, key: ItemKey, deadline_ms: float) -> tuple[bytes | None, int]:
        *_, partition_key, sort_key = parse_item_key(key)
        place = self._operations.place(self._id, partition_key, sort_key)
        return await self._read(place, deadline_ms)

    async def _read(self, place: Place, deadline_ms: float) -> tuple[bytes | None, int]:
        answer = await self._operations.asked(STRONG_GET, place, (), deadline_ms)
        if type(answer) is Failure:
            raise answer.error()
        return answer.payload, answer.version

    def _asked(self, key: Key, sort_key: Key, timeout_ms: float | None) -> tuple[Place, float]:
        """Where the item is, and until when it may take."""
        timeout_ms = self._timeout_ms if timeout_ms is None else timeout_ms
        deadline_ms = self._operations.deadline_ms(timeout_ms)
        return self._operations.place(self._id, key, sort_key), deadline_ms

    async def _get(self, place: Place, deadline_ms: float) -> StrongItem:
        return self._item(*await self._read(place, deadline_ms))

    async def _put(
        self,
        place: Place,
        deadline_ms: float,
        payload: bytes | None,
        expected: int,
        ttl: Ttl = None,
    ) -> int:
        operations, ahead_ms, life = self._operations, 0, (ttl_ms_of(ttl),)
        operations.check(place, payload)
        stamp_min = 0
        while True:
            operation = restamp(operations.new_operation(ahead_ms), stamp_min)
            body = (expected, payload, operation)
            answer = await operations.asked(
                STRONG_PUT, place, body, deadline_ms, is_write=True, behind=life
            )
            if type(answer) is not Failure:
                break
            if answer.code is not Code.WRITE_TOO_OLD or answer.unknown or ahead_ms > AHEAD_MS_MAX:
                raise write_error(answer, place, operation)
            ahead_ms, stamp_min = 2 * ahead_ms or 1, required_stamp(answer.message)
        if answer.verdict == CONFLICT:
            raise Conflict(self._item(answer.payload, answer.version))
        version: int = answer.version
        return version

    def _item(self, payload: bytes | None, version: int) -> StrongItem:
        return StrongItem(None if payload is None else decoded(self.codec, payload), version)

    def __repr__(self) -> str:
        return f"StrongTable({self.name!r}, codec={self.codec.name})"


async def strong_outcome(
    operations: Operations, place: Place, operation: bytes, deadline_ms: float
) -> str:
    """`applied`, `not applied` or `unknown`. Who asks settles it: a change that has not happened
    yet never will."""
    body = (NEVER, None, operation, True, 0)
    answer = await operations.asked(STRONG_PUT, place, body, deadline_ms)
    if type(answer) is not Failure:
        return "applied" if answer.verdict == APPLIED else "not applied"
    if answer.code is Code.WRITE_TOO_OLD:
        return "unknown"
    raise answer.error()


def _write_of(given: object) -> StrongWrite:
    """Of a tuple like it. Raises InvalidRequest."""
    if not isinstance(given, tuple) or not 2 <= len(given) <= 5:
        raise InvalidRequest("a write of a batch is (key, value[, if_version[, sort key[, ttl]]])")
    return StrongWrite(*given)


def _expected(if_absent: bool, if_version: int | None) -> int:
    if if_absent and if_version is not None:
        raise InvalidRequest("either `if_absent` or `if_version` is asked, not both")
    if if_version is None:
        return NO_VALUE if if_absent else ANY_VERSION
    if type(if_version) is not int or not 0 <= if_version < 1 << 63:
        raise InvalidRequest(f"a version is a number from 0 to 2**63 - 1, not {if_version!r}")
    return if_version
