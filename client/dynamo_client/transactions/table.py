"""The items of a transactional table."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Unpack

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import CannotDecode, DynamoError, InvalidRequest
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.commit import Target
from dynamo.transactions.engine.ranges import RecordPage
from dynamo.transactions.engine.selection import Query, Scan, check_segment
from dynamo.transactions.errors import ConditionFailed
from dynamo.transactions.storage.bounds import find_range
from dynamo.transactions.storage.layout import parse_keys
from dynamo.transactions.tables import EngineTables
from dynamo.transactions.values import Record, Update, Updated, Written
from dynamo_client._requests.arguments import as_flag, as_key
from dynamo_client._requests.batch.fan_out import gather_results
from dynamo_client._requests.bounds import Bounds as Bounds
from dynamo_client._requests.bounds import merge_bounds
from dynamo_client._requests.callbacks import Deferred
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.table import Condition as Condition
from dynamo_client.table import Key, as_key_pairs
from dynamo_client.transactions.conversion import IDENTITY, Conversion
from dynamo_client.transactions.records import Cursors
from dynamo_client.transactions.records import Records as Records
from dynamo_client.transactions.remote import Replace
from dynamo_client.transactions.scan_order import keep_order

if TYPE_CHECKING:
    from dynamo_client.transactions.manager import Transactions

BATCH_KEYS_MAX = 100
"""Items in a `batch_get`, all of whose values are held at once."""
CONCURRENT_READS = 25
"""Items of a `batch_get` in flight. Raising it saves round trips, but a node rejects large reads
as its unsent responses near `link_bytes_max`, and a slow item is requested again."""


class TransactionalTable(Generic[V, MaybeV]):
    """A table whose items can take part in transactions.

    `timeout_ms` defaults to the connection's, but to at least 5 s; it applies to each page.
    All methods may raise UnknownTable, Unavailable, AccessDenied and InvalidRequest. Writes may
    also raise OutcomeUnknown, and TransactionConflict if transactions hold the item for too long.
    """

    def __init__(self, transactions: "Transactions", ref: TableRef, codec: Codec = MSGPACK) -> None:
        self.name, self._ref, self._transactions = ref.name, ref, transactions
        self.codec, self._conversion = codec, IDENTITY if codec is MSGPACK else Conversion(codec)
        self._start = transactions._start

    async def get(
        self, key: Key, *, sort_key: Key = b"", timeout_ms: float | None = None
    ) -> MaybeV:
        """Return an item's latest value, or None if it is missing."""
        target, deadline_ms = Target(self._ref, *parse_keys(key, sort_key)), self._start(timeout_ms)
        tables = self._transactions._find_local() or await self._transactions._choose_tables()
        value: MaybeV = self._conversion.load(await tables.get(target, deadline_ms))
        return value

    async def batch_get(
        self,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        allow_stale: bool = False,
        timeout_ms: float | None = None,
    ) -> list[MaybeV | Any]:
        """Read up to 100 items independently; return a value, None or a DynamoError for each.

        A key may be a (key, sort key) pair. The result is not a snapshot. With `allow_stale`, an
        item that this connection has read so before may come from one replica, and is then a
        committed value that was the latest at most 5 s ago.
        """
        pairs = [parse_keys(*pair) for pair in as_key_pairs(keys)]
        if len(pairs) > BATCH_KEYS_MAX:
            raise InvalidRequest(
                f"the batch has {len(pairs)} items, at most {BATCH_KEYS_MAX}; split it"
            )
        allow_stale, deadline_ms = as_flag("allow_stale", allow_stale), self._start(timeout_ms)
        tables = self._transactions._find_local() or await self._transactions._choose_tables()
        values: dict[int, Any] = {}
        if isinstance(tables, EngineTables):
            with suppress(DynamoError):  # each `get` reports its own
                for first in range(0, len(pairs), CONCURRENT_READS):
                    wave = pairs[first : first + CONCURRENT_READS]
                    found = await tables.get_direct(
                        self._ref, wave, deadline_ms, allow_stale=allow_stale
                    )
                    values.update({first + at: value for at, value in found.items()})
        if rest := [at for at in range(len(pairs)) if at not in values]:
            gets = [partial(tables.get, Target(self._ref, *pairs[at]), deadline_ms) for at in rest]
            values.update(zip(rest, await gather_results(gets, CONCURRENT_READS), strict=True))
        return [self._load_result(values[at]) for at in range(len(pairs))]

    async def put(
        self,
        key: Key,
        value: V,
        *,
        sort_key: Key = b"",
        if_absent: bool = False,
        condition: Condition[MaybeV] | None = None,
        timeout_ms: float | None = None,
    ) -> Written[V, MaybeV]:
        """Write a value other than None. Raises ConditionFailed if a condition fails."""
        stored = self._conversion.store(require_value(value))
        fn = self._replace_if(stored, condition, as_flag("if_absent", if_absent))
        return await self._write(key, sort_key, fn, self._start(timeout_ms))

    async def delete(
        self,
        key: Key,
        *,
        sort_key: Key = b"",
        condition: Condition[MaybeV] | None = None,
        timeout_ms: float | None = None,
    ) -> Written[V, MaybeV]:
        """Delete an item if it exists. Raises ConditionFailed unless `condition(old value)`."""
        fn = self._replace_if(None, condition)
        return await self._write(key, sort_key, fn, self._start(timeout_ms), is_delete=True)

    async def compare_and_set(
        self,
        key: Key,
        old: V | None,
        new: V,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> Written[V, MaybeV]:
        """Write `new` if the value equals `old` (None: missing), or raise ConditionFailed."""
        return await self.put(
            key, new, sort_key=sort_key, condition=lambda value: value == old, timeout_ms=timeout_ms
        )

    async def update(
        self,
        key: Key,
        fn: Callable[[MaybeV], Updated[V] | Awaitable[Updated[V]]],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
    ) -> Written[V, MaybeV]:
        """Atomically replace the value with `fn(value)`, where None means missing.

        `fn` runs on the event loop, perhaps several times and on outdated values, so it must be
        quick and have no side effects. It may return KEEP, or raise to refuse the current value.
        An async `fn` costs further reads, and runs again if the item changes while it is awaited.
        """
        is_blind = isinstance(fn, Replace) and self._conversion.is_identity
        update = fn if is_blind else self._defer(fn)
        return await self._write(key, sort_key, update, self._start(timeout_ms))

    def query(
        self,
        key: Key,
        *,
        start: Key = b"",
        stop: Key | None = None,
        reverse: bool = False,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
        **bounds: Unpack[Bounds],
    ) -> Records[V]:
        """Iterate over the items of one key, in the order of their sort keys' bytes.

        The arguments are as for `Table.query`; `after` may also be a Record.
        """
        merged = merge_bounds(start, stop, bounds)
        find_range({**bounds, **merged}, as_key)  # reports a bad bound at once
        keys = {name: as_key(bound) for name, bound in merged.items()}
        query = Query(None, parse_keys(key, b"")[0], keys, as_flag("reverse", reverse))
        return self._iterate(query, after, limit, timeout_ms)

    def query_index(
        self,
        index: str,
        key: Any,
        *,
        start: Any = None,
        stop: Any = None,
        reverse: bool = False,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
        **bounds: Unpack[Bounds],
    ) -> Records[V]:
        """Iterate over the items whose partition field is `key`, in the order of the sort field.

        `key` and the bounds are values of those fields, or bytes in the fields' encoding. For a
        `Composite`, `key` lists all its values, and a bound the first ones. Raises
        UnknownIndex, or TableNotReady while the index is being built.
        """
        if index is None:
            raise InvalidRequest("index must be the name of an index, not None")
        query = Query(index, key, merge_bounds(start, stop, bounds), as_flag("reverse", reverse))
        return self._iterate(query, after, limit, timeout_ms)

    def scan(
        self,
        *,
        segment: int = 0,
        segments: int = 1,
        index: str | None = None,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
    ) -> Records[V]:
        """Iterate over one of `segments` disjoint parts of the table, grouped by key.

        With `index`, only the items in that index are read, grouped by its partition field.
        """
        check_segment(segment, segments)
        return self._iterate(Scan(index, segment, segments), after, limit, timeout_ms)

    async def _write(
        self, key: Key, sort_key: Key, fn: Update, deadline_ms: float, *, is_delete: bool = False
    ) -> Written:
        """Apply a function of stored values."""
        target, conversion = Target(self._ref, *parse_keys(key, sort_key)), self._conversion
        if conversion.hides_fields and not is_delete:
            await self._require_no_fields(deadline_ms)
        tables = self._transactions._find_local() or await self._transactions._choose_tables()
        if isinstance(fn, Replace):
            return conversion.load_written(await tables.update(target, fn, deadline_ms))
        request = partial(tables.update, target, fn, deadline_ms)
        return conversion.load_written(await self._transactions._run_deferred(request, deadline_ms))

    def _defer(self, fn: Update) -> Update:
        """Turn a caller's function into one of stored values."""
        return Deferred(fn, load=self._conversion.load, store=self._conversion.store)

    def _replace_if(
        self, stored: Any, condition: Condition | None, if_absent: bool = False
    ) -> Update:
        if condition is None and not if_absent:
            return Replace(stored)
        load = self._conversion.load
        holds = None if condition is None else Deferred(condition, load=load)

        def update(old: Any) -> Any:
            if (if_absent and old is not None) or not (holds is None or holds(old)):
                raise ConditionFailed(load(old))
            return stored

        return update

    async def _require_no_fields(self, deadline_ms: float) -> None:
        """Refuse to write bytes where they would silently escape an index or the expiry."""
        tables = await self._transactions._choose_tables()
        spec = (await tables.describe(self.name, True, deadline_ms)).spec
        if spec.indexes or spec.expiry:
            raise InvalidRequest(
                f"the indexes or expiry of {self.name} read fields, but {self.codec.name} "
                "writes plain bytes; use MSGPACK, JSON or typed(TYPE)"
            )

    def _load_result(self, found: Any) -> Any:
        try:
            return found if isinstance(found, DynamoError) else self._conversion.load(found)
        except CannotDecode as error:
            return error

    def _iterate(
        self, selection: Query | Scan, after: object, limit: int | None, timeout_ms: float | None
    ) -> Records[V]:
        cursors = Cursors(self.name, selection)
        last = cursors.parse(after, self._conversion)

        async def read_first(size: int, deadline_ms: float) -> RecordPage:
            tables = await self._transactions._choose_tables()
            return await tables.read_page(self._ref, selection, last, size, deadline_ms)

        start = partial(self._start, timeout_ms)
        return Records(keep_order(read_first, last), start, limit, cursors, last, self._conversion)

    def __repr__(self) -> str:
        return f"TransactionalTable({self.name!r}, codec={self.codec.name})"


def require_value(value: Any) -> Any:
    if value is None:
        raise InvalidRequest("None cannot be stored, because it means missing; use delete")
    return value
