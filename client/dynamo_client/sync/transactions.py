"""The blocking interface to `dynamo_client.transactions`."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple, Never, Self

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import InvalidRequest, reraise_interrupt
from dynamo.transactions.errors import TransactionConflict
from dynamo.transactions.schema import (
    BackfillProgress,
    Field,
    Index,
    LogInfo,
    TableInfo,
    TableRegions,
    TableSpec,
)
from dynamo.transactions.values import LogPage, Update, Updated, Written
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.callbacks import require_blocking
from dynamo_client._runtime.connector import Connector
from dynamo_client.caching.read_cache import ReadCache, check_cache
from dynamo_client.codecs import Codec
from dynamo_client.security import AccessLevel
from dynamo_client.sync.transactional import TransactionalTable
from dynamo_client.table import Key
from dynamo_client.transactions import manager, optimistic
from dynamo_client.transactions import table as asynchronous
from dynamo_client.transactions.attempts import TransactionAttempts
from dynamo_client.transactions.direct_grants import Conversion
from dynamo_client.unsupported import TRANSACTIONAL, refuse_options

ItemName = tuple[TransactionalTable, Key] | tuple[TransactionalTable, Key, Key]


class _ActionFields(NamedTuple):
    table: TransactionalTable
    key: Key
    fn: Update
    sort_key: Key = b""


class Action(_ActionFields):
    """One item of a write transaction, and its update function."""

    __slots__ = ()

    # Only the constructor is generic, so that one list can hold the actions of several tables.
    def __new__(
        cls,
        table: TransactionalTable[V, MaybeV],
        key: Key,
        fn: Callable[[MaybeV], Updated[V]],
        sort_key: Key = b"",
    ) -> Self:
        return super().__new__(cls, table, key, fn, sort_key)


class Transaction:
    """One run of the function that `transact` was given. It sees its own writes."""

    def __init__(
        self,
        connector: Connector,
        timeout_ms: float | None = None,
        attempts: TransactionAttempts | None = None,
    ) -> None:
        self._connector = connector
        self._buffer = optimistic.Transaction(timeout_ms, attempts=attempts)

    def get(self, table: TransactionalTable[V, MaybeV], key: Key, *, sort_key: Key = b"") -> MaybeV:
        """Return an item's value, or None if it is missing.

        `table`: a table from `db.transactions.table`.
        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        items: asynchronous.TransactionalTable[V, MaybeV] = _unwrap(table, self._connector)
        return self._connector.call(lambda: self._buffer.get(items, key, sort_key=sort_key))

    def put(
        self, table: TransactionalTable[V, MaybeV], key: Key, value: V, *, sort_key: Key = b""
    ) -> None:
        """Write a value at the commit.

        `table`: a table from `db.transactions.table`.
        `key`: the partition key, as str or bytes.
        `value`: any value but None that the table's codec can encode.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        self._buffer.put(_unwrap(table, self._connector), key, value, sort_key=sort_key)

    def delete(self, table: TransactionalTable, key: Key, *, sort_key: Key = b"") -> None:
        """Delete an item at the commit.

        `table`: a table from `db.transactions.table`.
        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        self._buffer.delete(_unwrap(table, self._connector), key, sort_key=sort_key)


class Transactions:
    """See `dynamo_client.Transactions`. `transact` runs its function in the calling thread."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector

    @property
    def _manager(self) -> manager.Transactions:
        return self._connector.connection().database.transactions

    def table(
        self,
        table: str | TableInfo,
        codec: Codec[V, MaybeV] | None = None,
        *,
        cache: ReadCache | None = None,
        **unsupported: Never,
    ) -> TransactionalTable[V, MaybeV]:
        """Open a table without I/O.

        If you pass a TableInfo instead of a name, the result is bound to that very table. It does
        not reach a new table that is created under the same name after a drop.

        `table`: the table's name, or its TableInfo.
        `codec`: by default MSGPACK, whatever the connection's codec is. A table with indexes or an
          `expiry` field can be written only with MSGPACK, JSON or a `typed` codec, because the
          store must be able to read the fields of its values.
        `cache`: a `ReadCache` that serves the table's `get` and `batch_get`, which are then not
          linearizable. Transactions bypass it.
        """
        if unsupported:
            refuse_options("this", TRANSACTIONAL, unsupported)
        check_cache(cache)
        return TransactionalTable(self._connector, table, codec, cache)

    def write(
        self,
        actions: Iterable[Action],
        *,
        token: str | None = None,
        fingerprint: bytes = b"",
        timeout_ms: float | None = None,
    ) -> list[Written] | None:
        """Apply up to 100 updates of distinct items, all or none. Raises TransactionCancelled.

        `actions`: an `Action(table, key, fn, sort_key)` for each item, with a function as for
          `TransactionalTable.update`.
        `token`: an idempotency key. For ten minutes after a commit, a call with the same token
          changes nothing and returns None. If a call raises OutcomeUnknown, you can therefore
          safely call again with the same token. An empty token is no token.
        `fingerprint`: bytes that identify the request's content. Reusing a token with another
          fingerprint raises TokenMismatch.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        unwrapped = [
            optimistic.Action(_unwrap(each[0], self._connector), *each[1:]) for each in actions
        ]
        unwrapped = [each._replace(fn=require_blocking("fn", each.fn)) for each in unwrapped]
        return self._connector.call(
            lambda: self._manager.write(
                unwrapped, token=token, fingerprint=fingerprint, timeout_ms=timeout_ms
            )
        )

    def read(self, items: Iterable[ItemName], *, timeout_ms: float | None = None) -> list[Any]:
        """Return the values that up to 100 (table, key[, sort key]) had at one moment.

        `items`: the items to read, with tables from `db.transactions.table`. The results have the
          same order, and None stands for a missing item.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.

        Raises TransactionCancelled if concurrent writes keep changing the items.
        """
        unwrapped: list[Any] = [(_unwrap(each[0], self._connector), *each[1:]) for each in items]
        return self._connector.call(lambda: self._manager.read(unwrapped, timeout_ms=timeout_ms))

    def transact[T](self, fn: Callable[[Transaction], T], *, timeout_ms: float | None = None) -> T:
        """Run `fn` as a serializable transaction, again after a conflict, and return its result.

        `fn`: reads and writes through the `Transaction` that it is given. It runs again after a
          conflict, so it must have no other side effects.
        `timeout_ms`: the time limit of each read and of each commit. Once this time has passed
          since the call began, a conflict no longer starts another run of `fn`. The default is the
          connection's timeout or 5 s, whichever is longer.

        An exception from `fn` is passed on to the caller. If conflicts continue until the timeout,
        the call raises TransactionConflict. In both cases, nothing was written.
        """
        fn = require_blocking("fn", fn)
        call, connection = self._connector.call, self._connector.connection()
        attempts = connection.database.transactions._begin_attempts(timeout_ms)
        try:
            while True:
                transaction = Transaction(self._connector, timeout_ms, attempts)
                try:
                    result = fn(transaction)
                except Exception as error:
                    reraise_interrupt(error)
                    if call(transaction._buffer._is_current):
                        raise
                else:
                    if call(transaction._buffer._commit):
                        return result
                if not call(partial(attempts.wait_after_conflict, transaction._buffer._conflicted)):
                    raise TransactionConflict()
        finally:
            if attempts.has_queued:
                connection.schedule(attempts.finish)

    # Generated below this line by tools/generate_sync.py; do not edit.

    def create_table(
        self,
        name: str,
        *,
        indexes: Iterable[Index] = (),
        change_log: bool = False,
        expiry: Field | None = None,
        metadata: Any = None,
        regions: Mapping[str, int] | str | None = None,
        exist_ok: bool = False,
    ) -> TableInfo:
        """Create a table that is ready for use; see `TableSpec`. Raises TableExists.

        `name`: the table's name.
        `indexes`: the secondary indexes.
        `change_log`: True to log the old and new value of every change, which `watch` needs.
        `expiry`: the field that holds each item's expiry time: a `datetime`, or a `number` of
          seconds since 1970.
        `metadata`: any value that the default codec can store. It is kept with the definition.
        `regions`: the number of replicas in each region, starting with the home region, from which
          writes are fastest. An example is `{"eu": 2, "us": 2, "ap": 1}`. By default, the table is
          kept in this connection's region.
        `exist_ok`: True to accept an existing table, which is left unchanged. If it lacks one of
          these indexes, or another given setting differs, SettingsDiffer is raised.
        """
        return self._connector.wait(
            lambda: self._manager.create_table(
                name,
                indexes=as_list("indexes", indexes),
                change_log=change_log,
                expiry=expiry,
                metadata=metadata,
                regions=regions,
                exist_ok=exist_ok,
            )
        )

    def move_table(
        self, name: str, regions: Mapping[str, int] | str, *, wait: bool = True
    ) -> TableRegions:
        """Change a table's regions while it is in use, with its indexes and its change log.

        The nodes carry out the move in the background. It can finish only while all nodes are up.

        `name`: the table's name.
        `regions`: the number of replicas in each region, starting with the home region, from which
          writes are fastest. An example is `{"eu": 2, "us": 2, "ap": 1}`.
        `wait`: False to return as soon as the move has begun.

        Raises InvalidRequest if the cluster cannot hold the table there.
        """
        return self._connector.wait(lambda: self._manager.move_table(name, regions, wait=wait))

    def describe_regions(self, name: str) -> TableRegions:
        """Return where a table is kept, and whether it is moving. Raises UnknownTable.

        `name`: the table's name.
        """
        return self._connector.wait(lambda: self._manager.describe_regions(name))

    def describe_table(self, name: str, *, cached: bool = False) -> TableInfo:
        """Return a table's entry; with `cached`, one up to 1 s old. Raises UnknownTable.

        `name`: the table's name.
        `cached`: True to accept a recently read entry, which can save a request.
        """
        return self._connector.wait(lambda: self._manager.describe_table(name, cached=cached))

    def list_tables(self) -> list[str]:
        """Return the names of the transactional tables on which the user has a grant, sorted.

        During a restore of the cluster, it lists the tables that will exist afterwards.
        """
        return self._connector.wait(lambda: self._manager.list_tables())

    def alter_table(
        self, name: str, change: Callable[[TableSpec], TableSpec], *, wait: bool = True
    ) -> TableInfo:
        """Atomically replace a table's spec with `change(spec)`, which may run several times.

        If you add an index, or switch the change log on or off, a *backfill* must visit every item
        of the table. By default, the call waits for the backfill. If a full disk or an outage stops
        the backfill, the call raises Unavailable. The new spec still applies, and the nodes resume
        the backfill when they can.

        `name`: the table's name.
        `change`: gets the current `TableSpec`, and returns the new one.
        `wait`: False to return without waiting for the backfill.
        """
        return self._connector.wait(
            lambda: self._manager.alter_table(name, require_blocking("change", change), wait=wait)
        )

    def measure_backfill(self, name: str) -> BackfillProgress | None:
        """Return the progress of a table's backfill. Raises UnknownTable.

        A backfill visits every item after an index or a change log is added. The result is None if
        the table needs no backfill, or if no node has reported its progress yet.

        `name`: the table's name.
        """
        return self._connector.wait(lambda: self._manager.measure_backfill(name))

    def create_index(self, table: str, index: Index, *, wait: bool = True) -> TableInfo:
        """Add an index while the table is in use, as `alter_table` does.

        `table`: the table's name.
        `index`: the new index's name and fields.
        `wait`: False to return while the index is still being built.
        """
        return self._connector.wait(lambda: self._manager.create_index(table, index, wait=wait))

    def drop_index(self, table: str, index: str) -> TableInfo:
        """Remove an index; its rows are deleted in the background. Raises UnknownIndex.

        `table`: the table's name.
        `index`: the index's name.
        """
        return self._connector.wait(lambda: self._manager.drop_index(table, index))

    def drop_table(
        self, name: str, *, check: Callable[[TableInfo], None] | None = None, readers: bytes = b""
    ) -> TableInfo:
        """Drop a table unless `check` raises. Its change log stays readable for a day.

        `name`: the table's name.
        `check`: gets the table's `TableInfo`, and may raise to prevent the drop.
        `readers`: opaque bytes that are stored in `LogInfo.readers`. A service that controls access
          to the change log can use them to record who may still read the log after the drop.

        Raises InvalidRequest if a DynamoDB table has deletion protection or recovery on.
        """
        return self._connector.wait(
            lambda: self._manager.drop_table(
                name, check=require_blocking("check", check), readers=readers
            )
        )

    def list_logs(self, table: str | None = None) -> list[LogInfo]:
        """Return the change logs of one or all tables, including those closed within a day.

        `table`: a table's name; by default all tables.
        """
        return self._connector.wait(lambda: self._manager.list_logs(table))

    def read_log(
        self,
        log: LogInfo,
        shard: int,
        *,
        after: int | None = None,
        limit: int = 1000,
        timeout_ms: float | None = None,
    ) -> LogPage:
        """Read a shard's records that follow the sequence number `after`, or from the oldest.

        `log`: a change log, from `TableInfo.log` or `list_logs`.
        `shard`: the shard's number, from 0 to `log.shards` - 1.
        `after`: the previous page's `position`, to continue from there.
        `limit`: the most records to return.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.

        Raises CursorTooOld if the next record has expired, and UnknownTable if the whole log has
        expired.
        """
        return self._connector.wait(
            lambda: self._manager.read_log(
                log, shard, after=after, limit=limit, timeout_ms=timeout_ms
            )
        )

    def log_position(self, log: LogInfo, shard: int) -> int:
        """Return the sequence number of a shard's newest record, or 0.

        `log`: a change log, from `TableInfo.log` or `list_logs`.
        `shard`: the shard's number, from 0 to `log.shards` - 1.
        """
        return self._connector.wait(lambda: self._manager.log_position(log, shard))

    def maintain(self, *, interval_ms: float = 30000) -> None:
        """Sweep all tables and finish interrupted table changes, until cancelled.

        A sweep does one table's background work; see `sweep`. The nodes do this work themselves,
        so no program needs to call it.

        `interval_ms`: the time between sweeps. Lowering it makes expiry faster.
        """
        self._connector.wait(lambda: self._manager.maintain(interval_ms=interval_ms))

    def sweep(self, table: str) -> None:
        """Do all of one table's background work now.

        That work builds new indexes, finishes interrupted transactions, publishes pending changes,
        and deletes expired items and obsolete index rows.

        `table`: the table's name.
        """
        self._connector.wait(lambda: self._manager.sweep(table))

    def flush(self) -> None:
        """Wait for this client's background work, such as publishing its changes."""
        self._connector.wait(lambda: self._manager.flush())

    def grant(self, role: str, table: str, access: AccessLevel) -> None:
        """Let a role read, write or administer a table, but no plain table of the same name.

        A dropped table's change log stays readable for a day under the table's name. If the role
        had no grant on this name before, the call first erases such logs, so that the role cannot
        read an earlier table's data.

        `role`: the name of an existing role.
        `table`: the table's name.
        `access`: `read`, `write` or `admin`. Each includes the ones before it.
        """
        self._connector.wait(lambda: self._manager.grant(role, table, access))

    def convert_grants(self, *, dry_run: bool = False) -> list[Conversion]:
        """Replace all grants on `tx` tables with grants on the transactional tables' own names.

        If the call is interrupted, repeat it.

        `dry_run`: True to return the planned conversions without applying them.
        """
        return self._connector.wait(lambda: self._manager.convert_grants(dry_run=dry_run))

    def use_nodes(self) -> None:
        """Make the nodes coordinate this connection's transactions, instead of the client library.

        The nodes always do so for a user who lacks the `admin` grant on all tables (`*`).
        """
        self._manager.use_nodes()


def _unwrap(table: object, connector: Connector) -> asynchronous.TransactionalTable:
    """Open a table on a transaction's connection. A table from another process has its own."""
    if not isinstance(table, TransactionalTable):
        raise InvalidRequest(f"expected a table from db.transactions.table, not {table!r:.100}")
    if table._connector is not connector and table._connector.has_same_seeds(connector):
        table = TransactionalTable(connector, table._target, table.codec, table._cache)
    return table._items
