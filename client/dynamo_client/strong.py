"""Strong tables: each item is a linearizable register with a version.

    get ─▶ item, version 7 ─▶ put(if_version=7) ─┬─▶ version 8
                                                 └─▶ Conflict: another client wrote version 8

Versions are never reused. A missing item has version 0.
"""

import inspect
from collections.abc import Awaitable, Callable, Iterable
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Generic, NamedTuple, Never, TypeAlias, Unpack, overload

from dynamo.codecs.codec import MaybeV, MaybeW, V, W
from dynamo.errors import CannotDecode, Code, DynamoError, Failure, InvalidRequest, Overloaded
from dynamo.messages.query import QueryResponse
from dynamo.messages.strong import (
    AS_FIELD,
    STRONG_EXPIRE,
    STRONG_INCREMENT,
    STRONG_POP,
    STRONG_PUT,
    Expire,
    Increment,
    StrongResponse,
)
from dynamo.messages.ttl import KEEP_MS, NOT_REPORTED, validate_ttl
from dynamo.model.keys import item_key, parse_item_key
from dynamo.model.ranges import KeyRange
from dynamo.model.types import ItemKey, OperationId, TableId
from dynamo.model.update_results import Delete, Keep, check_returned
from dynamo.operations.key_locks import KeyLock
from dynamo.operations.strong_pages import resolve_with_expiries
from dynamo.records.record import operation_stamp
from dynamo.records.restamping import may_restamp, restamp
from dynamo.strong.increments import TTL_WITHOUT_CREATION
from dynamo.strong.integers import is_int64
from dynamo.strong.register import Verdict, list_puts
from dynamo.transactions.errors import PreconditionFailed
from dynamo.util.builtin_types import is_integer
from dynamo.util.tuples import new_tuple
from dynamo_client._cluster.admission import SHED
from dynamo_client._requests.arguments import as_key, as_timeout_ms
from dynamo_client._requests.batch.deletes import delete_in_parts, put_and_delete
from dynamo_client._requests.batch.fan_out import check_count, check_size, gather_results
from dynamo_client._requests.batch.grouped_puts import join_put_group
from dynamo_client._requests.batch.operations import BatchOperations
from dynamo_client._requests.batch.strong_puts import FirstOutcome, RegisterWrite, put_in_batches
from dynamo_client._requests.batch.ttl_errors import find_ttl_errors, insert_errors, omit_failed
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.callbacks import call_and_await
from dynamo_client._requests.codec_checks import begin_update
from dynamo_client._requests.contention.contender import Contender
from dynamo_client._requests.coordinated import CoordinatedCall, FirstAttempt
from dynamo_client._requests.expiry import (
    read_register,
)
from dynamo_client._requests.handles import REMOVED, ItemLocation, RangeSelection, TableHandle
from dynamo_client._requests.increment_fallback import IncrementStep
from dynamo_client._requests.increments import (
    BY_CODEC,
    build_refusal,
    choose_encoding,
    parse_increment,
)
from dynamo_client._requests.lock_wait import LOCK_WAIT_MS
from dynamo_client._requests.operations import Operations
from dynamo_client._requests.put_retries import write_error
from dynamo_client._requests.receipted import send_receipted
from dynamo_client._requests.strong_touch import send_touch
from dynamo_client._requests.ttl import (
    KEEP,
    Duration,
    Ttl,
    parse_reported_ms,
    parse_ttl_ms,
)
from dynamo_client._requests.ttl_renewal import TtlRenewal
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client._runtime.pickling import refuse_pickling
from dynamo_client.caching.own_writes import CACHED_SINCE_S, record_write
from dynamo_client.caching.read_cache import EncodedItem
from dynamo_client.caching.reads import CachedReads, Loaded
from dynamo_client.codecs import RAW, Codec, decode_value, decode_values, encode_value
from dynamo_client.errors import NotFound
from dynamo_client.item import report_expiry
from dynamo_client.memoizing import Memoizing
from dynamo_client.table import Condition, Key, as_key_pairs, parse_watch_cursor
from dynamo_client.unsupported import STRONG, explain_missing_calls, refuse_options

ANY_VERSION, NO_VALUE, NEVER = -1, 0, -2
"""Special expected versions (dynamo.messages.strong.StrongPut)."""
APPLIED, CONFLICT = 1, 2
"""The verdicts in a response to a write."""
AHEAD_MS_MAX = 1024
"""How far a write's timestamp is advanced, doubling from 1 ms, after WRITE_TOO_OLD."""


_CONTENDED = "every attempt conflicted with another update of the item; raise timeout_ms"

Change: TypeAlias = Callable[[V], W | Awaitable[W]]
"""Maps the current value (None if missing) to the new one."""


class StrongItem(Generic[V, MaybeV]):
    """An item of a strong table at some version. A missing item is false."""

    __slots__ = ("_expiry_ms", "_value", "version")

    def __init__(self, value: Any, version: int, expiry_ms: int = 0) -> None:
        self._value: V = value
        self.version, self._expiry_ms = version, expiry_ms

    @property
    def found(self) -> bool:
        """Whether there is a value."""
        return self.version > NO_VALUE

    def __bool__(self) -> bool:
        return self.found

    @property
    def value(self) -> V:
        """The value. Raises NotFound if there is none."""
        if not self.found:
            raise NotFound("the item has no value; check `found` first")
        return self._value

    @property
    def values(self) -> list[V]:
        """The value in a list, as in `Item`; empty if there is none."""
        return [self._value] if self.found else []

    @property
    def expires_at(self) -> datetime | None:
        """When the value expires, or None if it never does. Raises like `Item.expires_at`."""
        return report_expiry(self.found, self._expiry_ms)

    @overload
    def get(self, default: None = None) -> MaybeV: ...
    @overload
    def get(self, default: object) -> V | Any: ...
    def get(self, default: Any = None) -> Any:
        """Return the value, or `default` if there is none."""
        return self._value if self.found else default

    def __repr__(self) -> str:
        shown = f"{self._value!r}, " if self.found else ""
        return f"StrongItem({shown}version={self.version})"


class StrongWrite(NamedTuple, Generic[V]):
    """One put of a batch; the fields are those of `StrongTable.put`."""

    key: Any
    value: V
    if_version: int | None = None
    """0 writes only if the item is missing."""
    sort_key: Any = b""
    ttl: Any = None


_WRITE_DEFAULTS = tuple(StrongWrite(None, None))


class Conflict(PreconditionFailed):
    """A conditional write found another version and changed nothing. `item` is the current one."""

    kind = "conflict"

    def __init__(self, item: StrongItem) -> None:
        super().__init__(f"the item has version {item.version}")
        self.item, self.value = item, item.get()


@explain_missing_calls(STRONG)
class StrongTable(Memoizing, Generic[V, MaybeV]):
    """A strong table on one connection. `timeout_ms` defaults to the connection's.

    All methods may raise Unavailable and InvalidRequest; writes may raise OutcomeUnknown.
    """

    def __init__(
        self,
        operations: BatchOperations,
        id: TableId,
        name: str,
        codec: Codec,
        timeout_ms: float,
        cached: CachedReads | None = None,
    ) -> None:
        self.name, self.codec = name, codec
        self._operations, self._id, self._timeout_ms = operations, id, timeout_ms
        self._calls, self._cached = operations.router.calls, cached
        self._latest_write: tuple[ItemLocation, bytes] | None = None
        self._has_local_gets = operations.local_reads is not None or cached is not None
        self._get_blocking: Callable[..., StrongItem[V, MaybeV] | None] | None = None
        """Set if `get` adds nothing to a direct read, which then needs no coroutine."""
        if cached is None:
            begin, build = operations.get_register_blocking, partial(_decode_item, codec)
            self._get_blocking = operations.bind_round(begin, timeout_ms, id, build)

    async def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> StrongItem[V, MaybeV]:
        """Read an item's latest value and version.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        if self._cached is not None:
            timeout_ms = self._timeout_ms if timeout_ms is None else timeout_ms
            return self._decode_cached(
                await self._cached.get(key, sort_key, timeout_ms, self._load)
            )
        place, deadline_ms = self._prepare(key, sort_key, timeout_ms)
        return self._item(*await self._operations.get_register(place, deadline_ms))

    async def put(
        self,
        /,
        key: Key,
        value: V,
        *,
        if_absent: bool = False,
        if_version: int | None = None,
        condition: Condition[MaybeV] | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Write a value and return its version. Raises Conflict if a condition fails.

        Expiry is linearizable too: once one client sees the item as expired, all do.

        `key`: the partition key, as str or bytes.
        `value`: the value, which the table's codec must be able to encode.
        `if_absent`: True to write only if the item is missing. It cannot be combined with
          `if_version`.
        `if_version`: proceed only if the item has this version; 0 stands for a missing item.
        `condition`: proceed only if this function returns true for the current value, which is None
          for a missing item. It costs a read, and may run several times. With asyncio it may be
          async.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live: seconds, a duration such as `"15m"`, `"12h"` or `"30d"`, a
          timedelta or `"never"`; by default the table's TTL. `"keep"` leaves an existing item's
          expiry unchanged.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        operations = self._operations
        deadline_ms = operations.deadline_ms(self._timeout_ms if timeout_ms is None else timeout_ms)
        if self._calls.early_rejections and self._calls.sheds_early(deadline_ms):
            raise Overloaded(SHED)
        expected = _expected_version(if_absent, if_version)
        payload, place = encode_value(self.codec, value), operations.place(self._id, key, sort_key)
        if condition is not None:
            return await self._put_if(place, deadline_ms, payload, condition, expected, ttl)
        return (await self._write(place, deadline_ms, payload, expected, ttl)).version

    async def delete(
        self,
        /,
        key: Key,
        *,
        if_version: int | None = None,
        condition: Condition[MaybeV] | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> None:
        """Delete an item if it exists. Raises Conflict if a condition fails.

        `key`: the partition key, as str or bytes.
        `if_version`: proceed only if the item has this version; 0 stands for a missing item.
        `condition`: proceed only if this function returns true for the current value, which is None
          for a missing item. It may run several times. With asyncio it may be async.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        expected = _expected_version(False, if_version)
        place = self._prepare(key, sort_key, timeout_ms)
        if condition is None:
            await self._put(*place, None, expected)
        else:
            await self._put_if(*place, None, condition, expected)

    async def expires_at(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> datetime | None:
        """Return when an item expires, or None if it never does. Raises NotFound.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        place, deadline_ms = self._prepare(key, sort_key, timeout_ms)
        _, version, expires_ms = await self._operations.get_register(place, deadline_ms)
        return report_expiry(version != NO_VALUE, parse_reported_ms(expires_ms))

    async def touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        if_version: int | None = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> bool:
        """Extend an item's expiry to at least `ttl` from now; return whether it exists.

        The version does not change. After Unavailable, the expiry may or may not have been
        extended.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `if_version`: raise Conflict if the item has another version than this, or has expired.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        response = await self._touch(*self._prepare(key, sort_key, timeout_ms), ttl, if_version)
        return response.verdict == APPLIED

    async def get_and_touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> StrongItem[V, MaybeV]:
        """Extend an item's expiry like `touch`, and return the item, in one atomic step.

        The result never comes from a cache. An empty or overlong key is reported as missing. After
        Unavailable, the expiry may or may not have been extended.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        if self._operations.is_impossible_key(key):
            parse_ttl_ms(ttl)  # a wrong one is refused for any key
            return self._item(None, NO_VALUE)
        place, deadline_ms = self._prepare(key, sort_key, timeout_ms)
        response = await self._touch(place, deadline_ms, ttl, None)
        if (response.verdict == APPLIED) == (response.payload is None):
            # The verdict is that of an earlier attempt, and the item has changed since.
            response = await self._touch(place, deadline_ms, ttl, None)
        if response.verdict == APPLIED and response.payload is None:  # that happened again
            return self._item(*await self._operations.get_register(place, deadline_ms))
        return self._parse_item(response)

    async def _touch(
        self, place: ItemLocation, deadline_ms: float, ttl: Ttl, if_version: int | None
    ) -> StrongResponse:
        expected, ttl_ms = _expected_version(False, if_version), parse_ttl_ms(ttl)
        try:
            response = await send_touch(self._operations, place, expected, ttl_ms, deadline_ms)
        finally:
            record_write(self.name, place.key, place.sort_key)
        if response.verdict == CONFLICT and if_version is not None:
            raise Conflict(self._parse_item(response))
        return response

    async def prepare(self, key: Key, *, sort_key: Key = b"") -> None:
        """Announce a write of an item, so that it takes one round trip between regions, not two.

        Call it ahead of a write that you expect to make. It returns at once, and does not change
        the item. For a table that is stored in only one region, it has no effect.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        self._operations.request_prepare(self._operations.place(self._id, key, sort_key))

    async def compare_and_set(
        self,
        /,
        key: Key,
        old: V | None,
        new: V,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Write `new` if the value equals `old` (None: missing), and return the new version.

        `key`: the partition key, as str or bytes.
        `old`: the expected value, or None to expect a missing item.
        `new`: the value to write.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`. In a table with a TTL, the default is as for
          `update`. In a table without a TTL, the default removes any expiry that the item had.

        Raises Conflict if the current value differs from `old`.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        place, deadline_ms = self._prepare(key, sort_key, timeout_ms)
        while True:
            codec = begin_update(self.codec)
            item = _decode_item(codec, *await self._operations.get_register(place, deadline_ms))
            if item.get() != old:
                raise Conflict(item)
            payload = encode_value(codec, new)
            chosen = await self._renew_ttl(place, item, deadline_ms) if ttl is None else ttl
            try:
                return await self._put(place, deadline_ms, payload, item.version, chosen)
            except Conflict as conflict:
                if conflict.value != old:
                    raise

    async def update(
        self,
        /,
        key: Key,
        fn: Change[MaybeV, V | Keep | Delete],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> StrongItem[V, MaybeV]:
        """Atomically replace the value (None if missing) with `fn(value)`; return the written item.

        If another writer changes the item first, the client library calls `fn` again with the new
        value. It never does so while the outcome of its own write is unknown, so an update is not
        applied twice.

        Concurrent updates of one item through the same connection run one after another, and each
        starts from the result of the previous one.

        `key`: the partition key, as str or bytes.
        `fn`: gets the current value, and returns the new one. If it returns KEEP, nothing is
          written and the item is returned as it was read. DELETE deletes the item. None in place of
          a value raises InvalidRequest. With asyncio it may be async.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`. By default, an item that was written with a shorter
          TTL than the table's keeps its expiry, as does every item of a table without a TTL. Any
          other item gets the later of its expiry and now + the table's TTL.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        place, deadline_ms = self._prepare(key, sort_key, timeout_ms)
        if ttl is None and not place.table.ttl_ms:
            ttl = KEEP
        item_id = self._id, place.key, place.sort_key
        left_ms = self._operations.left_ms(deadline_ms)
        async with self._operations.key_locks.take(item_id, left_ms) as lock:
            lock.require_time(self._operations.left_ms(deadline_ms))
            contender = self._contend(place.key, place.sort_key)
            try:
                return await self._update(place, deadline_ms, fn, ttl, lock, contender)
            finally:
                contender.finish()

    async def increment(
        self,
        /,
        key: Key,
        amount: int = 1,
        *,
        minimum: int | None = None,
        maximum: int | None = None,
        create: bool = True,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> int:
        """Atomically add to an item's signed 64-bit integer, and return the sum.

        The amount is added once, however often the client library retries the request. With the
        codec MSGPACK, JSON, RAW or `typed(int)`, the nodes do the addition, so concurrent
        increments do not conflict. With any other codec, the call reads and writes the item as
        `update` does.

        `key`: the partition key, as str or bytes.
        `amount`: the number to add, which may be negative.
        `minimum`, `maximum`: the lowest and the highest sum to allow.
        `create`: False to raise NotFound for a missing item, which otherwise counts as 0.
        `sort_key`: selects one of the items that share the key; empty by default.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`, if this call creates the item. An existing item
          always keeps its expiry.

        Raises OutOfBounds if the sum would be outside the bounds, and NotAnInteger if the stored
        value is not an integer. In both cases, the item is unchanged.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        increment = parse_increment(amount, minimum, maximum, create, choose_encoding(self.codec))
        ttl = None if ttl == KEEP else ttl
        if ttl_ms := parse_ttl_ms(ttl):
            if not create:
                raise InvalidRequest(TTL_WITHOUT_CREATION)
            if failure := validate_ttl(ttl_ms):
                raise failure.error()
        place, deadline_ms = self._prepare(key, sort_key, timeout_ms)
        if increment.encoding == BY_CODEC:
            verdict, number = await self._increment_by_update(place, increment, ttl, deadline_ms)
        else:
            request = STRONG_INCREMENT, (*increment, ttl_ms)
            response = await send_receipted(self._operations, place, *request, deadline_ms)
            verdict, number = response.verdict, response.version
        if verdict != APPLIED:
            raise build_refusal(verdict, number, increment, self.codec)
        return number

    async def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[StrongItem[V, MaybeV] | DynamoError]:
        """Read many items independently; return an item or an error for each.

        The result is not a snapshot. The limits are those of `Table.batch_get`.

        `keys`: up to 1,000 keys or (key, sort key) pairs. The results have the same order.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        pairs, operations, size = as_key_pairs(keys), self._operations, 0
        if self._cached is not None:
            timeout_ms = self._timeout_ms if timeout_ms is None else timeout_ms
            return await self._cached.get_batch(pairs, timeout_ms, self._load, self._decode_cached)
        check_count(len(pairs))
        deadline_ms = operations.deadline_ms(self._timeout_ms if timeout_ms is None else timeout_ms)
        results: list[Any] = await operations.read_registers(self._id, pairs, deadline_ms, False)

        def take(payload: bytes | None, version: int, expires_ms: int) -> StrongItem:
            nonlocal size
            check_size(size := size + len(payload or b""))
            return self._item(payload, NO_VALUE if payload is None else version, expires_ms)

        async def get(key: Key, sort_key: Key) -> StrongItem:
            check_size(size)
            place = operations.place(self._id, key, sort_key)
            return take(*await operations.get_coordinated_register(place, deadline_ms))

        for at, found in enumerate(results):
            try:
                if type(found) is tuple:
                    results[at] = take(found[0], found[1], found[2])
                elif found is not None:
                    results[at] = found.error()
            except DynamoError as error:
                results[at] = error
        if rest := [at for at, found in enumerate(results) if found is None]:
            items = await gather_results([partial(get, *pairs[at]) for at in rest])
            for at, item in zip(rest, items, strict=True):
                results[at] = item
        return results

    async def batch_put(
        self,
        /,
        writes: Iterable[StrongWrite[V] | WriteTuple[V]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[int | DynamoError]:
        """Write many items independently; return a version or an error for each.

        The batch is not a transaction.

        `writes`: each is a `StrongWrite(key, value, if_version, sort_key, ttl)`, or a tuple of at
          least its first two fields. The results have the same order.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises InvalidRequest like `Table.batch_put`.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        operations, puts, ttls = self._operations, list[RegisterWrite](), list[Ttl]()
        deadline_ms = operations.deadline_ms(self._timeout_ms if timeout_ms is None else timeout_ms)
        items, size = set[tuple[bytes, bytes]](), 0
        batch = [*map(_as_write, writes)]
        errors = find_ttl_errors(batch)
        for key, value, if_version, sort_key, ttl in omit_failed(batch, errors):
            place = operations.place(self._id, key, sort_key)
            payload = encode_value(self.codec, value)
            operations.check(place, payload)
            ttl_ms = puts[-1].ttl_ms if ttls and ttl is ttls[-1] else _encode_ttl(ttl)
            fields = place, _expected_version(False, if_version), payload, ttl_ms
            check_size(size := size + len(payload))
            if (item := (place.key, place.sort_key)) in items:
                raise InvalidRequest(f"item {item!r} appears twice in the batch; keep one write")
            items.add(item)
            puts.append(new_tuple(RegisterWrite, fields))
            ttls.append(ttl)
        try:
            return insert_errors(await self._put_all(puts, ttls, deadline_ms), errors)
        finally:
            for item in items if self.name in CACHED_SINCE_S else ():
                record_write(self.name, *item)

    async def batch_delete(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[DynamoError | None]:
        """Delete many items independently; return None or an error for each.

        The batch is not a transaction. A missing or repeated item is not an error.

        `keys`: any number of keys or (key, sort key) pairs. The results have the same order.
        `timeout_ms`: the time limit for each 1,000 items; by default the connection's.

        Raises InvalidRequest like `Table.batch_delete`.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        operations = self._operations
        timeout_ms = as_timeout_ms(self._timeout_ms if timeout_ms is None else timeout_ms)

        async def delete(items: list[tuple[bytes, bytes]]) -> list[DynamoError | None]:
            deadline_ms = operations.deadline_ms(timeout_ms)
            writes = [
                new_tuple(RegisterWrite, (operations.place(self._id, *item), ANY_VERSION, None, 0))
                for item in items
            ]
            try:
                results = await self._put_all(writes, [None] * len(writes), deadline_ms)
            finally:
                for item in items if self.name in CACHED_SINCE_S else ():
                    record_write(self.name, *item)
            return [None if isinstance(each, int) else each for each in results]

        return await delete_in_parts(operations.check_keys(self._id, as_key_pairs(keys)), delete)

    def batch_writer(self, *, timeout_ms: float = 30_000) -> "lazy.BatchWriter[V]":
        """Return a context manager that writes any number of items, in batches.

        `timeout_ms`: how long each batch is retried.
        """
        from dynamo_client.batch_writer import BatchWriter

        return BatchWriter(self, timeout_ms)

    def query(
        self,
        /,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        prefix: Key = b"",
        gt: Key | None = None,
        ge: Key | None = None,
        lt: Key | None = None,
        le: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.StrongEntries[V]":
        """Like `Table.query`; each item is read linearizably and has a `version`.

        `key`: the partition key, as str or bytes.
        `start`, `ge`: the lowest sort key to return. The two names mean the same.
        `stop`, `lt`: return only sort keys below this one. The two names mean the same.
        `prefix`: return only sort keys that begin with this.
        `gt`: return only sort keys above this one.
        `le`: the highest sort key to return.
        `reverse`: True for descending order.
        `limit`: the most items to return in all; by default there is no limit.
        `after`: the `cursor` of an earlier iterator with the same arguments, to continue from
          there.
        `timeout_ms`: the time limit of each page; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        bounds = {"gt": gt, "ge": ge, "lt": lt, "le": le}
        selection = RangeSelection(key, start, stop, prefix, reverse, after, bounds)
        return self._entries(selection, limit, timeout_ms)

    def scan(
        self,
        /,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.StrongEntries[V]":
        """Iterate over all items, grouped by partition key.

        `limit`: the most items to return in all; by default there is no limit.
        `after`: the `cursor` of an earlier iterator with the same arguments, to continue from
          there.
        `timeout_ms`: the time limit of each page; by default the connection's.
        """
        if unsupported:
            refuse_options(self.name, STRONG, unsupported)
        return self._entries(RangeSelection(after=after), limit, timeout_ms)

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30_000,
    ) -> "lazy.StrongChanges[V]":
        """Like `Table.watch`, but delivers every version and deletion of an item, in order.

        `cursor`: the `cursor` of an earlier watch, to continue from there; by default start now.
        `existing`: True to deliver all current items first. It cannot be combined with a cursor.
        `timeout_ms`: the time limit of each read; by default the connection's.
        `patience_ms`: how long to retry while the cluster is unavailable, before raising.
        """
        cursor = parse_watch_cursor(cursor, existing)
        operations, handle = self._operations, TableHandle(self._id, self.codec)
        key_scan = operations.build_scan(handle, RangeSelection()) if existing else None
        decode = partial(decode_values, self.codec)
        from dynamo_client.streams.strong_changes import StrongChanges, open_strong_stream

        stream = open_strong_stream(
            operations,
            handle,
            self._read_by_item_key,
            timeout_ms=self._timeout_ms if timeout_ms is None else as_timeout_ms(timeout_ms),
            cursor=cursor,
            existing=key_scan,
            retry_ms=patience_ms,
        )
        return StrongChanges(stream, decode)

    def group(
        self, name: str, leases: "lazy.Leases", **options: "Unpack[lazy.GroupOptions]"
    ) -> "lazy.Group[lazy.StrongChange[V]]":
        """Return a member of a consumer group, like `Table.group`.

        `name`: the group's name. Consumers with the same name divide the table's changes.
        `leases`: the strong table that stores the group's assignments and cursors.
        `options`: as for `Table.group`.
        """
        from dynamo_client.streams.group import Group

        return Group(self.name, name, leases, self.watch, **options)

    def lock(
        self,
        key: Key,
        *,
        ttl: Duration = "30s",
        wait_ms: float = LOCK_WAIT_MS,
        holder: V | None = None,
        sort_key: Key = b"",
    ) -> "lazy.Lock":
        """Return a context manager that holds an item as a lock, and renews its lease.

        The lock is not reentrant.

        `key`: the partition key of the item that serves as the lock.
        `ttl`: how long a crashed holder keeps the lock; at least 1 s.
        `wait_ms`: how long to wait for the lock; 0 tries once. By default, entering waits for 60 s,
          and `acquire` waits until it has the lock.
        `holder`: the item's value, which tells others who holds the lock; by default `HOST:PID`.
        `sort_key`: selects one of the items that share the key; empty by default.

        Entering raises LockHeld or Unavailable if the wait ends without the lock.
        """
        from dynamo_client.locks import Lock

        return Lock(
            self if self._cached is None else self.with_codec(self.codec),
            key,
            sort_key,
            ttl,
            wait_ms,
            holder,
        )

    def with_codec(self, codec: Codec[W, MaybeW]) -> "StrongTable[W, MaybeW]":
        """Return the same table with another codec, and without a cache.

        `codec`: converts values to and from bytes.
        """
        return StrongTable(self._operations, self._id, self.name, codec, self._timeout_ms)

    @cached_property
    def _raw(self) -> "StrongTable[bytes]":
        """This table without its codec but with its cache, for `memoize`."""
        return StrongTable(
            self._operations, self._id, self.name, RAW, self._timeout_ms, self._cached
        )

    def _encode_write(self, write: Write[Any]) -> Write[Any]:
        place = self._operations.place(self._id, write.key, write.sort_key)
        if (value := write.value) is not REMOVED:
            self._operations.check(place, value := encode_value(self.codec, value))
        return Write(place.key, value, None, place.sort_key, write.ttl)

    async def _replace_batch(self, writes: list[Write[Any]], timeout_ms: float) -> list[object]:
        return await put_and_delete(self.with_codec(RAW), writes, timeout_ms)

    def _entries(
        self, selection: RangeSelection, limit: int | None, timeout_ms: float | None
    ) -> "lazy.StrongEntries[V]":
        operations = self._operations
        timeout_ms = self._timeout_ms if timeout_ms is None else timeout_ms

        async def read(span: KeyRange, most: int) -> QueryResponse:
            deadline_ms = operations.deadline_ms(timeout_ms)
            page = await operations.keys(self._id, span, most, deadline_ms)

            async def read_item(key: ItemKey) -> tuple[bytes | None, int, int]:
                place = operations.place(self._id, *parse_item_key(key)[2:])
                return await operations.get_register(place, deadline_ms)

            return await resolve_with_expiries(page, most, read_item)

        key_scan = operations.build_scan(TableHandle(self._id, self.codec), selection)
        decode = partial(decode_values, self.codec)
        from dynamo_client.streams.strong_entries import StrongEntries

        return StrongEntries(read, decode, key_scan, limit, operations.is_wide(key_scan))

    async def _read_by_item_key(
        self, key: ItemKey, deadline_ms: float
    ) -> tuple[bytes | None, int, int]:
        *_, partition_key, sort_key = parse_item_key(key)
        place = self._operations.place(self._id, partition_key, sort_key)
        return await self._operations.get_register(place, deadline_ms)

    def _prepare(
        self, key: Key, sort_key: Key, timeout_ms: float | None
    ) -> tuple[ItemLocation, float]:
        """Return the item's location and the operation's deadline."""
        timeout_ms = self._timeout_ms if timeout_ms is None else timeout_ms
        deadline_ms = self._operations.deadline_ms(timeout_ms)
        return self._operations.place(self._id, key, sort_key), deadline_ms

    def _get_locally(
        self, key: Key, sort_key: Key, timeout_ms: float | None
    ) -> StrongItem[V, MaybeV] | None:
        """Return what `get` would, in the calling thread; None if that needs the event loop."""
        if self._cached is not None:
            hit = self._cached.find(key, sort_key, timeout_ms)
            return None if hit is None else self._decode_cached(hit)
        if timeout_ms is not None:
            as_timeout_ms(timeout_ms)
        found = self._operations.get_register_locally(self._id, key, sort_key)
        return None if found is None else self._item(*found)

    async def _load(
        self, pairs: list[tuple[bytes, bytes]], _r: int | None, deadline_ms: float
    ) -> list[Loaded]:
        """Read the cache's misses."""
        raw, operations = self.with_codec(RAW), self._operations
        if len(pairs) > 1:
            found = await raw.batch_get(pairs, timeout_ms=max(operations.left_ms(deadline_ms), 1))
        else:
            found = [await raw._get(operations.place(self._id, *pairs[0]), deadline_ms)]
        return [
            EncodedItem(tuple(each.values), each.version, each._expiry_ms)
            if isinstance(each, StrongItem)
            else each
            for each in found
        ]

    def _decode_cached(self, item: EncodedItem) -> StrongItem[V, MaybeV]:
        payloads, version, expiry_ms, _ = item
        value = decode_value(self.codec, payloads[0]) if payloads else None
        return StrongItem(value, version, expiry_ms)

    async def _get(self, place: ItemLocation, deadline_ms: float) -> StrongItem:
        return self._item(*await self._operations.get_register(place, deadline_ms))

    async def _put(
        self,
        place: ItemLocation,
        deadline_ms: float,
        payload: bytes | None,
        expected: int,
        ttl: Ttl = None,
    ) -> int:
        return (await self._write(place, deadline_ms, payload, expected, ttl)).version

    async def _write(
        self,
        place: ItemLocation,
        deadline_ms: float,
        payload: bytes | None,
        expected: int,
        ttl: Ttl = None,
        first: FirstAttempt | None = None,
        *,
        may_group: bool = True,
    ) -> StrongResponse:
        """A write that a batch has left over may not join a group, and may have a `first`."""
        operations, calls = self._operations, self._calls
        ttl_ms = 0 if ttl is None else _encode_ttl(ttl)
        if first is None:
            operations.check(place, payload)
            if calls.early_rejections:
                operations.reject_if_overloaded(deadline_ms)
        slots = operations.router.slots
        item = place.table.id, place.key, place.sort_key
        if first is None and not slots.enter(item):
            self._latest_write = None
            await slots.wait(item, deadline_ms)
        response: Any = first
        try:
            now_ms = calls.now_ms()
            clock = operations.router.clock
            operation = slots.take(clock.operation(now_ms)) if first is None else first.operation
            self._latest_write = place, operation
            if may_group and not calls.is_caller_blocked:
                write = new_tuple(RegisterWrite, (place, expected, payload, ttl_ms))
                grouped = join_put_group(
                    operations.strong_puts, operations.router, write, operation, deadline_ms
                )
                if grouped is not None:
                    response, now_ms = await grouped, calls.now_ms()
            if response is None:
                body = *item, expected, payload, operation
                response = operations.first_round.write(
                    STRONG_PUT, body, (ttl_ms,), place, now_ms, deadline_ms, place.table.w
                )
                if type(response) is CoordinatedCall:
                    response = await calls.join(response)
            if type(response) is not StrongResponse:
                write = RegisterWrite(place, expected, payload, ttl_ms)
                response = await self._retry_write(write, operation, response, deadline_ms)
            slots.release(operation)
        finally:
            if first is None:
                slots.leave(item)
            if CACHED_SINCE_S:
                record_write(self.name, place.key, place.sort_key)
        applied: StrongResponse = response
        if applied.verdict == CONFLICT:
            raise Conflict(self._parse_item(applied))
        return applied

    async def _retry_write(
        self, write: RegisterWrite, operation: OperationId, last: Any, deadline_ms: float
    ) -> Any:
        """Continue after a batch's `FirstAttempt`, or after a failure that a new id can avoid."""
        operations, (place, expected, payload, ttl_ms) = self._operations, write
        ahead_ms = 0
        while (first := last if type(last) is FirstAttempt else None) or type(last) is Failure:
            if first is None:
                if not may_restamp(last) or ahead_ms > AHEAD_MS_MAX:
                    raise write_error(last, place, operation)
                ahead_ms, stamp_min = 2 * ahead_ms or 1, last.required_stamp
                operation = operations.new_operation(ahead_ms)
                operation = restamp(operation, stamp_min) if stamp_min else operation
                self._latest_write = place, operation
            body, trailer = (expected, payload, operation), (ttl_ms,)
            last = await operations.call_coordinator(
                STRONG_PUT, place, body, deadline_ms, is_write=True, trailer=trailer, first=first
            )
        return last

    def _is_closed(self) -> bool:
        return self._operations.router.calls.failure is not None

    def _contend(self, key: Key, sort_key: Key) -> Contender:
        return Contender(self._operations.contention, (self.name, as_key(key), as_key(sort_key)))

    async def _update(
        self,
        place: ItemLocation,
        deadline_ms: float,
        fn: Change[MaybeV, V | Keep | Delete],
        ttl: Ttl,
        lock: KeyLock,
        contender: Contender,
    ) -> StrongItem[V, MaybeV]:
        """`lock` orders this client's updates, and `contender` those of different clients."""
        last_write, lock.last_write = lock.last_write, None
        if contender.should_queue and await contender.queue(deadline_ms) and contender.has_waited:
            last_write = None
        read = partial(self._operations.get_register, place, deadline_ms)
        stored = await read() if last_write is None else last_write
        while True:
            codec = begin_update(self.codec)
            item = _decode_item(codec, *stored)
            value = fn(item.get())
            if inspect.isawaitable(value):
                value = await value
            check_returned(value, had_value=item.get() is not None)
            is_delete = isinstance(value, Delete)
            if isinstance(value, Keep) or (is_delete and not item):
                if last_write is None:
                    return item
                # No write will confirm the previous result, so it needs a read.
                stored, last_write = await read(), None
                continue
            payload = chosen = last_write = None
            if not is_delete:
                payload = encode_value(codec, value)
                chosen = await self._renew_ttl(place, item, deadline_ms) if ttl is None else ttl
            left_ms = self._operations.left_ms(deadline_ms)
            try:
                written = await self._write(place, deadline_ms, payload, item.version, chosen)
            except Conflict:
                pass
            else:
                if payload is None:
                    return StrongItem(None, NO_VALUE)
                took_ms = left_ms - self._operations.left_ms(deadline_ms)
                lock.record_write(payload, written.version, took_ms, written.expires_ms)
                return StrongItem(value, written.version, parse_reported_ms(written.expires_ms))
            if not await contender.wait_after_conflict(deadline_ms):
                raise Failure(Code.DEADLINE_EXCEEDED, _CONTENDED).error()
            stored = await read()  # the conflict's item is stale by now

    async def _put_all(
        self, writes: list[RegisterWrite], ttls: list[Ttl], deadline_ms: float
    ) -> list[int | DynamoError]:
        """Return what `_put` would return or raise for each write."""

        async def finish(at: int, first: FirstOutcome) -> int:
            if isinstance(first, StrongResponse):
                raise Conflict(self._parse_item(first))
            place, expected, payload, _ = writes[at]
            fields = place, deadline_ms, payload, expected, ttls[at], first
            return (await self._write(*fields, may_group=False)).version

        return await put_in_batches(self._operations.router, writes, deadline_ms, finish)

    async def _put_if(
        self,
        place: ItemLocation,
        deadline_ms: float,
        payload: bytes | None,
        condition: Condition,
        expected: int,
        ttl: Ttl = None,
    ) -> int:
        item = await self._get(place, deadline_ms)
        while expected in (ANY_VERSION, item.version) and await call_and_await(
            condition, item.get()
        ):
            try:
                return await self._put(place, deadline_ms, payload, item.version, ttl)
            except Conflict as conflict:
                item = conflict.item
        raise Conflict(item)

    async def _increment_by_update(
        self, place: ItemLocation, increment: Increment, ttl: Ttl, deadline_ms: float
    ) -> tuple[int, int]:
        """Return the verdict and the number that a proposer would."""
        raw, step = self.with_codec(RAW), IncrementStep(increment, self.codec)
        while True:
            left_ms = max(self._operations.left_ms(deadline_ms), 1)
            await raw.update(place.key, step, sort_key=place.sort_key, timeout_ms=left_ms, ttl=KEEP)
            try:
                if step.first_payload is not None:
                    await raw._put(place, deadline_ms, step.first_payload, NO_VALUE, ttl)
            except Conflict:
                continue
            return step.verdict, step.number

    async def _increment_field(
        self, key: Key, amount: int, offset: int, marker: bytes
    ) -> tuple[int, bytes | None] | None:
        """Add to the integer inside a value (see AS_FIELD); return the sum and the current payload.

        Return None if that needs an update; nothing has changed. Raises NotFound.
        """
        if not is_int64(amount):
            return None
        field = Increment(amount, creates=False, encoding=AS_FIELD, offset=offset, marker=marker)
        place, deadline_ms = self._prepare(key, b"", None)
        request = STRONG_INCREMENT, (*field, 0)
        response = await send_receipted(self._operations, place, *request, deadline_ms)
        if response.verdict == Verdict.MISSING:
            raise build_refusal(response.verdict, 0, field, self.codec)
        if response.verdict != APPLIED:
            return None
        return response.version, response.payload

    async def _pop(
        self, key: Key, read: StrongItem[V, MaybeV], deadline_ms: float
    ) -> StrongItem[V, MaybeV]:
        """Delete an item that was just `read`, and return it as it was at its deletion."""
        place = self._operations.place(self._id, key, b"")
        response = await self._edit(place, STRONG_POP, (read.version,), deadline_ms)
        try:
            return read if response.version == read.version else self._parse_item(response)
        except CannotDecode as error:  # another writer replaced the value after the read
            error.payload = response.payload
            error.add_note("the key was deleted; the error's `payload` has its encoded value")
            raise

    async def _expire(self, key: Key, ttl: Ttl, expire: Expire) -> bool | None:
        """Give an item a new expiry, and return whether it exists.

        Return None if the header does not match; nothing has changed.
        """
        place, deadline_ms = self._prepare(key, b"", None)
        fields = *expire, parse_ttl_ms(ttl)
        response = await self._edit(place, STRONG_EXPIRE, fields, deadline_ms)
        if response.verdict not in (APPLIED, Verdict.MISSING):
            return None
        return response.verdict == APPLIED

    async def _edit(
        self, place: ItemLocation, kind: int, fields: tuple[object, ...], deadline_ms: float
    ) -> StrongResponse:
        """Send a pop or an expire, and again with a new id if a lookup has fenced the last one."""
        while True:
            response = await send_receipted(self._operations, place, kind, fields, deadline_ms)
            if response.verdict != CONFLICT:
                return response

    async def _resolve_latest_write(self) -> int:
        """Return the version that this object's latest write made, or 0 if it never will."""
        if self._latest_write is None:
            return 0
        written, operation = self._latest_write
        place, deadline_ms = self._prepare(written.key, written.sort_key, None)
        return await _fence(self._operations, place, operation, deadline_ms) or 0

    async def _renew_ttl(self, place: ItemLocation, item: StrongItem, deadline_ms: float) -> Any:
        """Return the `ttl` with which to replace an item if the caller names none."""
        if not (item and place.table.ttl_ms):
            return None
        router, expiry_ms = self._operations.router, item._expiry_ms
        renewal = TtlRenewal(router, self._id)
        if renewal.would_shorten(expiry_ms):
            return KEEP
        if not renewal.may_be_own(expiry_ms):
            return None
        key = item_key(place.partition, place.table.id, place.key, place.sort_key)
        until_ms = router.calls.now_ms() + self._operations.left_ms(deadline_ms)
        register = await read_register(router, place.table, key, item.version, expiry_ms, until_ms)
        if register is None:  # the item has changed, so the write will meet a conflict
            return KEEP
        # A caller's touch or increment replaces the receipt of its put, and has a later stamp.
        puts = [(operation_stamp(id), version) for id, version in list_puts(register)]
        stamp, version = max(puts, default=(0, 0))
        if version != register.version and renewal.outlasts_write(expiry_ms, stamp):
            stamp = 0  # a later write, which left no such receipt, may have set the expiry
        known = stamp or register.newest_stamp
        if known and not renewal.is_own(expiry_ms, known):
            return None
        if not stamp:
            raise InvalidRequest(
                f"this item of {self.name} may have a TTL of its own, but does not show when it "
                f'was set; pass ttl="keep", or ttl="{place.table.ttl}" to renew it'
            )
        return KEEP

    def _parse_item(self, response: StrongResponse) -> StrongItem:
        return self._item(response.payload, response.version, response.expires_ms)

    def _item(
        self, payload: bytes | None, version: int, expires_ms: int = NOT_REPORTED
    ) -> StrongItem:
        return _decode_item(self.codec, payload, version, expires_ms)

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return f"StrongTable({self.name!r}, codec={self.codec.name})"


async def strong_outcome(
    operations: Operations, place: ItemLocation, operation: bytes, deadline_ms: float
) -> str:
    """Return `applied`, `not applied` or `unknown`, and fence an unapplied write."""
    version = await _fence(operations, place, operation, deadline_ms)
    if version:  # perhaps after the write had failed
        record_write(place.table.name, place.key, place.sort_key)
    return "unknown" if version is None else "applied" if version else "not applied"


async def _fence(
    operations: Operations, place: ItemLocation, operation: bytes, deadline_ms: float
) -> int | None:
    """Return the version that a write made, 0 if it never will, or None if it is too old."""
    body = (NEVER, None, operation, True, 0)
    response = await operations.call_coordinator(STRONG_PUT, place, body, deadline_ms)
    if type(response) is not Failure:
        return int(response.version) if response.verdict == APPLIED else 0
    if response.code is Code.WRITE_TOO_OLD:
        return None
    raise response.error()


def _decode_item(codec: Codec, payload: bytes | None, version: int, expires_ms: int) -> StrongItem:
    value = None if payload is None else decode_value(codec, payload)
    return StrongItem(value, version, parse_reported_ms(expires_ms))


def _encode_ttl(ttl: object) -> int:
    return KEEP_MS if ttl == KEEP else parse_ttl_ms(ttl)


def _as_write(fields: object) -> StrongWrite:
    if not isinstance(fields, tuple) or not 2 <= len(fields) <= 5:
        raise InvalidRequest("each write must be (key, value[, if_version[, sort key[, ttl]]])")
    return new_tuple(StrongWrite, fields + _WRITE_DEFAULTS[len(fields) :])


def _expected_version(if_absent: bool, if_version: int | None) -> int:
    if if_absent and if_version is not None:
        raise InvalidRequest("pass `if_absent` or `if_version`, not both")
    if if_version is None:
        return NO_VALUE if if_absent else ANY_VERSION
    if not is_integer(if_version) or not 0 <= if_version < 1 << 63:
        raise InvalidRequest(f"if_version must be an int from 0 to 2**63 - 1, not {if_version!r}")
    return if_version
