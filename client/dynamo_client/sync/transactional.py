"""The blocking interface to `dynamo_client.transactions.table`."""

from collections.abc import Callable, Iterable
from datetime import datetime
from typing import Any, Generic, Never, Self, Unpack

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.values import Record, Updated, Written
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._requests.codec_checks import check_codec
from dynamo_client._runtime.connector import Connector
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.streams.group import GroupOptions
from dynamo_client.sync.calls import Caller
from dynamo_client.sync.group import Group, unwrap_leases
from dynamo_client.sync.iterators import TransactionalChanges
from dynamo_client.sync.strong import StrongTable
from dynamo_client.table import Key
from dynamo_client.transactions import table
from dynamo_client.transactions.changes import TransactionalChange
from dynamo_client.transactions.table import Bounds, Condition
from dynamo_client.unsupported import TRANSACTIONAL, explain_missing_calls


class Records(Generic[V]):
    """The items of a query or scan, for one thread at a time."""

    def __init__(self, caller: Caller, source: table.Records[V]) -> None:
        self._caller, self._source = caller, source

    @property
    def cursor(self) -> bytes | None:
        """Pass as `after=` to resume after the last item returned; None at the end."""
        return self._source.cursor

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Record[V]:
        if not (self._source.ready or self._caller.wait(self._source.more)):
            raise StopIteration
        return self._source.take()


@explain_missing_calls(TRANSACTIONAL)
class TransactionalTable(Generic[V, MaybeV]):
    """See `dynamo_client.TransactionalTable`. Functions run in the client's own thread."""

    def __init__(
        self, connector: Connector, target: str | TableInfo, codec: Codec | None = None
    ) -> None:
        self.codec = MSGPACK if codec is None else check_codec(codec)
        self._connector, self._target = connector, target
        self.name = target.name if isinstance(target, TableInfo) else target

    @property
    def _items(self) -> table.TransactionalTable[V, MaybeV]:
        return self._connector.connection().database.transactions.table(self._target, self.codec)

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> MaybeV:
        """Return an item's latest value, or None if it is missing."""
        return self._connector.wait(
            lambda: self._items.get(key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported)
        )

    def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        allow_stale: bool = False,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[MaybeV | Any]:
        """Read up to 1,000 items independently; return a value, None or a DynamoError for each."""
        return self._connector.wait(
            lambda: self._items.batch_get(
                as_list("keys", keys), allow_stale=allow_stale, timeout_ms=timeout_ms, **unsupported
            )
        )

    def put(
        self,
        /,
        key: Key,
        value: V,
        *,
        sort_key: Key = b"",
        if_absent: bool = False,
        condition: Condition[MaybeV] | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Write a value other than None. Raises ConditionFailed if a condition fails."""
        return self._connector.wait(
            lambda: self._items.put(
                key,
                value,
                sort_key=sort_key,
                if_absent=if_absent,
                condition=require_blocking("condition", condition),
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

    def batch_put(
        self,
        /,
        writes: Iterable[Write[V] | WriteTuple[V]],
        *,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[Written[V, MaybeV] | DynamoError]:
        """Write up to 1,000 items independently; return a `Written` or an error for each."""
        return self._connector.wait(
            lambda: self._items.batch_put(
                as_list("writes", writes), timeout_ms=timeout_ms, **unsupported
            )
        )

    def expires_at(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> datetime | None:
        """Return the time in an item's `expiry` field, or None if it stays. Raises NotFound."""
        return self._connector.wait(
            lambda: self._items.expires_at(
                key, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported
            )
        )

    def delete(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        condition: Condition[MaybeV] | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Delete an item if it exists. Raises ConditionFailed unless `condition(old value)`."""
        return self._connector.wait(
            lambda: self._items.delete(
                key,
                sort_key=sort_key,
                condition=require_blocking("condition", condition),
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

    def compare_and_set(
        self,
        /,
        key: Key,
        old: V | None,
        new: V,
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Write `new` if the value equals `old` (None: missing), or raise ConditionFailed."""
        return self._connector.wait(
            lambda: self._items.compare_and_set(
                key, old, new, sort_key=sort_key, timeout_ms=timeout_ms, **unsupported
            )
        )

    def update(
        self,
        /,
        key: Key,
        fn: Callable[[MaybeV], Updated[V]],
        *,
        sort_key: Key = b"",
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Written[V, MaybeV]:
        """Atomically replace the value with `fn(value)`, where None means missing."""
        return self._connector.wait(
            lambda: self._items.update(
                key,
                require_blocking("fn", fn),
                sort_key=sort_key,
                timeout_ms=timeout_ms,
                **unsupported,
            )
        )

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
        """Iterate over the items of one key, in the order of their sort keys' bytes."""
        return Records(
            self._connector.connection(),
            self._items.query(
                key,
                start=start,
                stop=stop,
                reverse=reverse,
                after=after,
                limit=limit,
                timeout_ms=timeout_ms,
                **bounds,
            ),
        )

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
        """Iterate over the items whose partition field is `key`, in the order of the sort field."""
        return Records(
            self._connector.connection(),
            self._items.query_index(
                index,
                key,
                start=start,
                stop=stop,
                reverse=reverse,
                after=after,
                limit=limit,
                timeout_ms=timeout_ms,
                **bounds,
            ),
        )

    def scan(
        self,
        /,
        *,
        segment: int = 0,
        segments: int = 1,
        index: str | None = None,
        after: bytes | Record | None = None,
        limit: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> Records[V]:
        """Iterate over one of `segments` disjoint parts of the table, grouped by key."""
        return Records(
            self._connector.connection(),
            self._items.scan(
                segment=segment,
                segments=segments,
                index=index,
                after=after,
                limit=limit,
                timeout_ms=timeout_ms,
                **unsupported,
            ),
        )

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30000,
    ) -> TransactionalChanges[V]:
        """Like `Table.watch`, but delivers each change of an item in order, with its old value."""
        return TransactionalChanges(
            self._connector.connection(),
            self._items.watch(
                cursor, existing=existing, timeout_ms=timeout_ms, patience_ms=patience_ms
            ),
        )

    def group(
        self, name: str, leases: "StrongTable", **options: Unpack[GroupOptions]
    ) -> Group[TransactionalChange[V]]:
        """Return a member of a consumer group, like `Table.group`. It needs a change log."""
        return Group(
            self._connector.connection(), self._items.group(name, unwrap_leases(leases), **options)
        )
