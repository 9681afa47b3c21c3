"""The blocking interface to `dynamo_client.table` and `dynamo_client.session`."""

from collections.abc import Callable, Iterable
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Never, Unpack, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import DynamoError
from dynamo.model.update_results import Keep
from dynamo_client import table as asynchronous_table
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.write import Write, WriteTuple
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._requests.ttl import Ttl
from dynamo_client._runtime.connector import Connector, PerConnection, bind_table, find_codec
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client._runtime.pickling import call_method
from dynamo_client.codecs import Codec
from dynamo_client.item import Item
from dynamo_client.memoizing import BlockingMemoizing
from dynamo_client.merging import BlockingMerge
from dynamo_client.sync import lazy_types as lazy
from dynamo_client.sync.calls import run_update_in_steps
from dynamo_client.sync.strong import StrongTable
from dynamo_client.table import Current, Key, as_key_pairs
from dynamo_client.unsupported import EVENTUAL, explain_missing_calls

if TYPE_CHECKING:
    from dynamo_client import session as asynchronous_session


class Session:
    """Opens tables with read-your-writes and monotonic reads."""

    def __init__(self, connector: Connector, token: bytes, codec: Codec) -> None:
        self._connector, self._token, self._codec = connector, token, codec
        self._latest: asynchronous_session.Session | None = None
        self._binding = PerConnection(connector, self._resume)

    @property
    def _session(self) -> "asynchronous_session.Session":
        return self._binding.get()

    def _resume(self, connection: LoopThread) -> "asynchronous_session.Session":
        token = self._token if self._latest is None else self._latest.token()
        session = connection.database.session(token)
        if not connection.is_spare:
            self._latest = session
        return session

    def _open_table(
        self, name: str, codec: Codec | None, strict: bool, merge: Any, _database: object
    ) -> asynchronous_table.Table[Any, Any]:
        return self._session.table(name, codec, strict=strict, merge=merge)

    def __reduce__(self) -> tuple[object, ...]:
        token = self._token if self._latest is None else self._latest.token()
        return Session, (self._connector, token, self._codec)

    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV] | None = None,
        *,
        strict: bool = False,
        merge: None = None,
    ) -> "Table[V]": ...
    @overload
    def table(
        self, name: str, codec: Codec[V, MaybeV], *, strict: bool = False, merge: BlockingMerge[V]
    ) -> "Table[V, V | None]": ...
    @overload
    def table(
        self, name: str, codec: None = None, *, strict: bool = False, merge: BlockingMerge
    ) -> "Table[Any, Any]": ...
    def table(
        self,
        name: str,
        codec: Codec | None = None,
        *,
        strict: bool = False,
        merge: BlockingMerge | None = None,
    ) -> "Table[Any, Any]":
        """Open a table in this session, like `Database.table`.

        `name`: the table's name.
        `codec`: converts values to and from bytes; by default the codec named in the table's
          settings, or else the connection's codec.
        `strict`: True to use no fallback nodes.
        `merge`: a function that turns a list of two or more siblings into one value.
        """
        merge = require_blocking("merge", merge)
        table: PerConnection[Any] = bind_table(
            self._connector, name, partial(self._open_table, name, codec, strict, merge)
        )
        return Table(
            self._connector, table, name, find_codec(self._connector, table, codec or self._codec)
        )

    def token(self) -> bytes:
        """Return a token with which `db.session` resumes this session in another process."""

        async def read_token() -> bytes:
            return self._session.token()

        return self._connector.wait(read_token)


@explain_missing_calls(EVENTUAL)
class Table(BlockingMemoizing, Generic[V, Current]):
    """An eventually consistent table. It is the blocking form of `dynamo_client.Table`."""

    def __init__(
        self,
        connector: Connector,
        table: PerConnection[asynchronous_table.Table[V, Current]],
        name: str,
        codec: Codec,
    ) -> None:
        self._connector, self._binding = connector, table
        self.name, self.codec = name, codec

    @property
    def _table(self) -> asynchronous_table.Table[V, Current]:
        return self._binding.get()

    def update(
        self,
        key: Key,
        fn: Callable[[Current], V | Keep],
        *,
        sort_key: Key = b"",
        r: int | None = None,
        pr: int | None = None,
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Replace an item's siblings with the result of `fn`, which runs in the calling thread.

        This is not compare-and-set: concurrent updates leave siblings for the next one to merge.
        An update that meets the sibling limit starts again. In an `lww` table, or with
        `ttl="keep"`, the read needs an owner or a hint even at `pr=0`.

        If the write fails, the client library calls `fn` again only if it is certain that the write
        was not applied. If the outcome is unknown, the library resends the same write until the
        timeout, and then raises OutcomeUnknown.

        `key`: the partition key, as str or bytes.
        `fn`: gets the list of siblings, which is empty for a missing item, and returns the new
          value. If the table has a merge function, it gets one value or None instead. If it returns
          KEEP, nothing is written and the item is returned as it was read.
        `sort_key`: selects one of the items that share the key; empty by default.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `w`: how many replicas must store the write; by default the table's W.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live, as for `put`. By default, the new expiry is the later of the item's
          current expiry and now + the table's TTL. If the item had been written with a shorter TTL
          than the table's, the call warns with ExpiryExtended. In a table without a TTL, the item's
          expiry is unchanged by default.
        """
        connection, table = self._binding.resolve()
        return run_update_in_steps(
            connection,
            fn,
            lambda callback: table.update(
                key,
                callback,
                sort_key=sort_key,
                r=r,
                pr=pr,
                w=w,
                timeout_ms=timeout_ms,
                ttl=ttl,
                **unsupported,
            ),
        )

    def __contains__(self, key: Key | tuple[Key, Key]) -> bool:
        """Return whether `get` finds the item with this key, or this key and sort key."""
        ((partition_key, sort_key),) = as_key_pairs([key])
        return self.get(partition_key, sort_key=sort_key).found

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        session: Session | None = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Read an item's siblings from R replicas.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `blocking_repair`: True to wait until W owners have stored the result. With R + W > N, no
          later read with this option then returns anything older.
        `session`: a session from `db.session`. The result is then no older than what that session
          has read or written.

        Raises Unavailable, InvalidRequest or CannotDecode.
        """
        connection, table = self._binding.resolve()
        if (
            table._has_local_gets
            and r is None
            and pr is None
            and blocking_repair is False
            and session is None
            and not unsupported
            and (item := table._get_locally(key, sort_key, timeout_ms)) is not None
        ):
            return item
        if (
            table._get_blocking is not None
            and not unsupported
            and pr is None
            and timeout_ms is None
            and blocking_repair is False
            and session is None
        ):
            item = table._get_blocking(key, sort_key, r)
            if item is not None:
                return item
        return connection.run(
            table.get(
                key,
                sort_key=sort_key,
                r=r,
                pr=pr,
                timeout_ms=timeout_ms,
                blocking_repair=blocking_repair,
                session=None if session is None else session._session,
                **unsupported,
            )
        )

    def put(
        self,
        /,
        key: Key,
        value: V,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        timeout_ms: float | None = None,
        ttl: Ttl = None,
        session: Session | None = None,
        **unsupported: Never,
    ) -> bytes:
        """Write a value, replacing the siblings that `context` covers; return the new context.

        If you pass the returned context to a later write, that write replaces this value. It does
        not replace concurrent values (siblings) that you have not read.

        `key`: the partition key, as str or bytes.
        `value`: the value, which the table's codec must be able to encode.
        `context`: from an earlier read or write of the item. Without it, a `siblings` table keeps
          the existing values beside the new one.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `ttl`: the time to live: seconds, a duration such as `"15m"`, `"12h"` or `"30d"`, a
          timedelta or `"never"`; by default the table's TTL. `"keep"` leaves an existing item's
          expiry unchanged, and costs a read, which needs R owners in an `lww` table.
        `session`: a session from `db.session`, whose later reads will see this write.

        Raises Unavailable if the write was not applied, OutcomeUnknown or InvalidRequest.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.put(
                key,
                value,
                context,
                sort_key=sort_key,
                w=w,
                timeout_ms=timeout_ms,
                ttl=ttl,
                session=None if session is None else session._session,
                **unsupported,
            )
        )

    def expires_at(
        self,
        /,
        key: Key,
        *,
        sort_key: Key = b"",
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> datetime | None:
        """Return when an item's last value expires, or None if it never does.

        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises NotFound for a missing item, Unavailable if a partial read finds none, and otherwise
        like `get`.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.expires_at(
                key, sort_key=sort_key, r=r, pr=pr, timeout_ms=timeout_ms, **unsupported
            )
        )

    def touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> bool:
        """Extend an item's expiry to at least `ttl` from now; return whether it exists.

        An expired item is never revived. But if too few owners are reachable and PR is below R,
        fallback nodes store the extension, and reads can miss it until they have delivered it. If
        such a partial read finds nothing, the call raises Unavailable.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises InvalidRequest, or Unavailable, after which the expiry may or may not have been
        extended.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.touch(
                key, ttl=ttl, sort_key=sort_key, w=w, pr=pr, timeout_ms=timeout_ms, **unsupported
            )
        )

    def get_and_touch(
        self,
        /,
        key: Key,
        *,
        ttl: Ttl = None,
        sort_key: Key = b"",
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        session: Session | None = None,
        **unsupported: Never,
    ) -> Item[V]:
        """Extend an item's expiry like `touch`, and return the item, in one request.

        The result is at least as fresh as that of `get`, and never comes from a cache. An item that
        cannot be extended is reported as missing, and so is an empty or overlong key.

        `key`: the partition key, as str or bytes.
        `ttl`: seconds, a duration such as `"15m"`, or a timedelta; by default the table's TTL.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `session`: a session from `db.session`. The result is then no older than what that session
          has read or written.

        Raises InvalidRequest, CannotDecode, or Unavailable, after which the expiry may or may not
        have been extended.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.get_and_touch(
                key,
                ttl=ttl,
                sort_key=sort_key,
                w=w,
                pr=pr,
                timeout_ms=timeout_ms,
                session=None if session is None else session._session,
                **unsupported,
            )
        )

    def delete(
        self,
        /,
        key: Key,
        context: bytes | None = None,
        *,
        sort_key: Key = b"",
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        session: Session | None = None,
        **unsupported: Never,
    ) -> bytes:
        """Delete what `context` covers (default: read first); return the new context.

        Deleting a missing item is no error. Except in an `lww` table, the read needs an owner or
        a hint even at `pr=0`, and values that it misses survive. Raises like `put`.

        `key`: the partition key, as str or bytes.
        `context`: from an earlier read or write of the item. Values written since then survive.
        `sort_key`: selects one of the items that share the key; empty by default.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `session`: a session from `db.session`, whose later reads will see this write.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.delete(
                key,
                context,
                sort_key=sort_key,
                w=w,
                pr=pr,
                timeout_ms=timeout_ms,
                session=None if session is None else session._session,
                **unsupported,
            )
        )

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
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.Entries[V]":
        """Iterate over one partition key's items in sort key order.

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
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit of each page; by default the connection's.

        Raises InvalidRequest; the iterator raises like `get`.
        """
        from dynamo_client.sync.iterators import Entries

        return Entries(
            self._connector.connection(),
            self._table.query(
                key,
                start=start,
                stop=stop,
                prefix=prefix,
                gt=gt,
                ge=ge,
                lt=lt,
                le=le,
                reverse=reverse,
                limit=limit,
                after=after,
                r=r,
                pr=pr,
                timeout_ms=timeout_ms,
                **unsupported,
            ),
        )

    def scan(
        self,
        /,
        *,
        limit: int | None = None,
        after: bytes | None = None,
        r: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> "lazy.Entries[V]":
        """Iterate over all items, grouped by partition key.

        A scan is not a snapshot: each item is read at some time during the scan.

        `limit`: the most items to return in all; by default there is no limit.
        `after`: the `cursor` of an earlier iterator with the same arguments, to continue from
          there.
        `r`: how many replicas must answer; by default the table's R.
        `timeout_ms`: the time limit of each page; by default the connection's.
        """
        from dynamo_client.sync.iterators import Entries

        return Entries(
            self._connector.connection(),
            self._table.scan(limit=limit, after=after, r=r, timeout_ms=timeout_ms, **unsupported),
        )

    def watch(
        self,
        cursor: bytes | None = None,
        *,
        existing: bool = False,
        timeout_ms: float | None = None,
        patience_ms: float = 30000,
    ) -> "lazy.Changes[V]":
        """Iterate over changes, starting now or after the `cursor` of an earlier watch.

        Every acknowledged write is delivered at least once, unless a later version of the item is
        delivered in its place. The iterator never yields an older version of an item after a newer
        one. A deletion is delivered as an item without values.

        `cursor`: the `cursor` of an earlier watch, to continue from there; by default start now.
        `existing`: True to deliver all current items first. It cannot be combined with a cursor.
        `timeout_ms`: the time limit of each read; by default the connection's.
        `patience_ms`: how long to retry while the cluster is unavailable, before raising.

        The iterator raises CursorTooOld, Unavailable or CannotDecode.
        """
        from dynamo_client.sync.iterators import Changes

        return Changes(
            self._connector.connection(),
            self._table.watch(
                cursor, existing=existing, timeout_ms=timeout_ms, patience_ms=patience_ms
            ),
        )

    def group(
        self, name: str, leases: "StrongTable", **options: "Unpack[lazy.GroupOptions]"
    ) -> "lazy.Group[lazy.Change[V]]":
        """Return a consumer group member, which is a context manager and an iterator.

        `name`: the group's name. Consumers with the same name divide the table's changes.
        `leases`: the strong table that stores the group's assignments and cursors.
        `options`: with `existing=True`, the group first delivers all current items, and does so
          again if it falls so far behind that changes were discarded. `slices` (default 4) is the
          number of parts into which the changes are divided, and so the most consumers that can be
          active; the group's first consumer sets it. If a consumer does not renew its lease for
          `lease_ms` (default 10,000), another takes over. While your code processes one change, the
          lease is renewed for at most `processing_ms` (default 300,000).

        Raises InvalidRequest.
        """
        from dynamo_client.sync.group import Group, unwrap_leases

        return Group(
            self._connector.connection(), self._table.group(name, unwrap_leases(leases), **options)
        )

    def counter(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Counter":
        """Return a CRDT counter. Raises InvalidRequest unless the conflict rule is `crdt`.

        `key`: the partition key, as str or bytes.
        `options`: `sort_key`, `r`, `pr`, `w`, `timeout_ms` and `ttl`, as for `get` and `put`. They
          apply to every operation on the returned object. Each change restarts the item's TTL.
        """
        from dynamo_client.sync.documents import Counter

        return Counter(
            self._connector, partial(call_method, self, "_table.counter", key, **options)
        )

    def set(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Set[V]":
        """Return a CRDT set. Raises like `counter`.

        `key`: the partition key, as str or bytes.
        `options`: `sort_key`, `r`, `pr`, `w`, `timeout_ms` and `ttl`, as for `get` and `put`. They
          apply to every operation on the returned object. Each change restarts the item's TTL.
        """
        from dynamo_client.sync.documents import Set

        return Set(self._connector, partial(call_method, self, "_table.set", key, **options))

    def map(self, key: Key, **options: "Unpack[lazy.Options]") -> "lazy.Map[V]":
        """Return a CRDT map. Raises like `counter`.

        `key`: the partition key, as str or bytes.
        `options`: `sort_key`, `r`, `pr`, `w`, `timeout_ms` and `ttl`, as for `get` and `put`. They
          apply to every operation on the returned object. Each change restarts the item's TTL.
        """
        from dynamo_client.sync.documents import Map

        return Map(self._connector, partial(call_method, self, "_table.map", key, **options))

    def batch_get(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        r: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        blocking_repair: bool = False,
        **unsupported: Never,
    ) -> list[Item[V] | DynamoError]:
        """Read up to 1,000 keys or (key, sort key) pairs; return an item or an error for each.

        Once the results reach 16 MiB in total, each remaining item's result is ValueTooLarge.
        Raises InvalidRequest for too many or invalid keys before anything is sent.

        `keys`: up to 1,000 keys or (key, sort key) pairs. The results have the same order.
        `r`: how many replicas must answer; by default the table's R.
        `pr`: how many of the R answers must come from owners; by default the table's PR, or R if
          you pass `r`.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        `blocking_repair`: True to wait until W owners have stored each result, as for `get`.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.batch_get(
                as_list("keys", keys),
                r=r,
                pr=pr,
                timeout_ms=timeout_ms,
                blocking_repair=blocking_repair,
                **unsupported,
            )
        )

    def batch_put(
        self,
        /,
        writes: Iterable[Write[V] | WriteTuple[V]],
        *,
        w: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[bytes | DynamoError]:
        """Write up to 1,000 items independently; return a new context or an error for each.

        `writes`: each is a `Write(key, value, context, sort_key, ttl)`, or a tuple of at least its
          first two fields. The results have the same order.
        `w`: how many replicas must store the write; by default the table's W.
        `timeout_ms`: the time limit, including retries; by default the connection's.

        Raises InvalidRequest, and writes nothing, if a write is invalid or repeats an item, or the
        batch exceeds 1,000 items or 16 MiB. A number or timedelta that is out of range for a TTL
        fails only its own write.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.batch_put(as_list("writes", writes), w=w, timeout_ms=timeout_ms, **unsupported)
        )

    def batch_delete(
        self,
        /,
        keys: Iterable[Key | tuple[Key, Key]],
        *,
        w: int | None = None,
        pr: int | None = None,
        timeout_ms: float | None = None,
        **unsupported: Never,
    ) -> list[bytes | DynamoError]:
        """Delete many items independently; return a new context or an error for each.

        Like `delete` without a context, it reads the items and deletes the values that it finds.
        A missing or repeated item is not an error.

        `keys`: any number of keys or (key, sort key) pairs. The results have the same order.
        `w`: how many replicas must store the write; by default the table's W.
        `pr`: how many owners must answer its read; by default the table's PR.
        `timeout_ms`: the time limit for each 1,000 items; by default the connection's.

        Raises InvalidRequest, and deletes nothing, if a key or an option is invalid.
        """
        connection, table = self._binding.resolve()
        return connection.run(
            table.batch_delete(
                as_list("keys", keys), w=w, pr=pr, timeout_ms=timeout_ms, **unsupported
            )
        )

    def batch_writer(self, *, timeout_ms: float = 30000) -> "lazy.BatchWriter[V]":
        """Return a context manager that writes any number of items, in batches.

        `timeout_ms`: how long each batch is retried.
        """
        from dynamo_client.sync.batch_writer import BatchWriter

        return BatchWriter(
            self._connector.connection(), self._table.batch_writer(timeout_ms=timeout_ms)
        )
