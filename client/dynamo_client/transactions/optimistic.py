"""Transactions written as functions: reads are noted, writes are buffered, and the commit checks
that every item that was read still has the same value."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Generic, NamedTuple, Self, TypeAlias

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import InvalidRequest
from dynamo.model.update_results import DELETE
from dynamo.transactions.errors import TransactionCancelled, TransactionConflict
from dynamo.transactions.schema import TableInfo
from dynamo.transactions.storage.layout import parse_keys
from dynamo.transactions.values import KEEP, Update, Updated
from dynamo_client._requests.codec_checks import check_codec
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client.codecs import MSGPACK, Codec, decode_value, encode_value
from dynamo_client.table import Key
from dynamo_client.transactions.attempts import TransactionAttempts
from dynamo_client.transactions.conversion import TransactionConversion
from dynamo_client.transactions.table import TransactionalTable, require_value

_Name = tuple[str, bytes, bytes]


class UnboundTable(Generic[V, MaybeV]):
    """A table of a `Client`. A transaction opens it on its own connection."""

    def __init__(self, table: str | TableInfo, codec: Codec | None) -> None:
        self._target, self.codec = table, MSGPACK if codec is None else check_codec(codec)
        self.name = table.name if isinstance(table, TableInfo) else table

    def _bind(self, transactions: "lazy.Transactions") -> TransactionalTable:
        return transactions.table(self._target, self.codec)


AnyTable: TypeAlias = TransactionalTable[V, MaybeV] | UnboundTable[V, MaybeV]


class _ActionFields(NamedTuple):
    table: AnyTable
    key: Key
    fn: Update
    sort_key: Key = b""


class Action(_ActionFields):
    """One item of a write transaction, and its update function."""

    __slots__ = ()

    # Only the constructor is generic, so that one list can hold the actions of several tables.
    def __new__(
        cls,
        table: AnyTable[V, MaybeV],
        key: Key,
        fn: Callable[[MaybeV], Updated[V] | Awaitable[Updated[V]]],
        sort_key: Key = b"",
    ) -> Self:
        return super().__new__(cls, table, key, fn, sort_key)


class Transaction:
    """One run of the function that `transact` was given. It sees its own writes."""

    def __init__(
        self,
        timeout_ms: float | None = None,
        transactions: "lazy.Transactions | None" = None,
        attempts: TransactionAttempts | None = None,
    ) -> None:
        self._attempts = attempts
        self._conflicted: _Name | None = None
        """A written item that made the commit fail."""
        self._timeout_ms, self._transactions = timeout_ms, transactions
        self._tables: dict[_Name, TransactionalTable] = {}
        """Opened with the default codec: `_read` and `_written` hold stored values."""
        self._opaque: dict[str, TransactionalTable] = {}
        self._read: dict[_Name, bytes] = {}
        self._written: dict[_Name, bytes] = {}
        self._conversion = TransactionConversion()

    async def get(self, table: AnyTable[V, MaybeV], key: Key, *, sort_key: Key = b"") -> MaybeV:
        """Return an item's value, or None if it is missing.

        `table`: a table from `db.transactions.table`.
        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        table = require_table(table, self._transactions)
        name = self._add(table, key, sort_key)
        if name not in self._written and name not in self._read:
            if self._attempts is not None:
                await self._attempts.wait_before_read(name)
            value = await self._tables[name].get(
                key, sort_key=sort_key, timeout_ms=self._timeout_ms
            )
            self._read.setdefault(name, _encode(value))
        payload = self._written.get(name) or self._read[name]
        found: MaybeV = self._conversion.load(name, table.codec, payload)
        return found

    def put(self, table: AnyTable[V, MaybeV], key: Key, value: V, *, sort_key: Key = b"") -> None:
        """Write a value at the commit.

        `table`: a table from `db.transactions.table`.
        `key`: the partition key, as str or bytes.
        `value`: any value but None that the table's codec can encode.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        table = require_table(table, self._transactions)
        name = (table.name, *parse_keys(key, sort_key))
        payload = _encode(self._conversion.store(name, table.codec, require_value(value)))
        if table._conversion.hides_fields:
            self._opaque[table.name] = table
        self._written[self._add(table, key, sort_key)] = payload

    def delete(self, table: AnyTable, key: Key, *, sort_key: Key = b"") -> None:
        """Delete an item at the commit.

        `table`: a table from `db.transactions.table`.
        `key`: the partition key, as str or bytes.
        `sort_key`: selects one of the items that share the key; empty by default.
        """
        table = require_table(table, self._transactions)
        name = self._add(table, key, sort_key)
        self._conversion.forget(name)
        self._written[name] = _encode(None)

    async def _commit(self) -> bool:
        """Return False if an item has changed since it was read."""
        if not self._written:
            return await self._is_current()
        for table in self._opaque.values():
            await table._require_no_fields(table._start(self._timeout_ms))
        transactions = next(iter(self._tables.values()))._transactions
        actions = [
            Action(table, name[1], partial(self._update, name), name[2])
            for name, table in self._tables.items()
        ]
        try:
            await transactions.write(actions, timeout_ms=self._timeout_ms)
        except TransactionCancelled as cancelled:
            reasons = [reason for reason in cancelled.reasons if reason is not None]
            if any(isinstance(reason, TransactionConflict) for reason in reasons):
                pairs = zip(self._tables, cancelled.reasons, strict=False)
                changed = [name for name, reason in pairs if reason and name in self._written]
                self._conflicted = min(changed, default=None)
                return False
            raise reasons[0] from None
        if self._attempts is not None:
            self._attempts.finish([name for name in self._written if name in self._read])
        return True

    async def _is_current(self) -> bool:
        """Return whether the values that were read existed together."""
        if len(self._read) <= 1:
            return True
        items = [(self._tables[name], name[1], name[2]) for name in self._read]
        values = await items[0][0]._transactions.read(items, timeout_ms=self._timeout_ms)
        return [*map(_encode, values)] == [*self._read.values()]

    def _update(self, name: _Name, current: Any) -> Any:
        if name in self._read and _encode(current) != self._read[name]:
            raise TransactionConflict()
        if name not in self._written:
            return KEEP
        value = decode_value(MSGPACK, self._written[name])
        return DELETE if value is None else value

    def _add(self, table: TransactionalTable, key: Key, sort_key: Key) -> _Name:
        name = (table.name, *parse_keys(key, sort_key))
        self._tables[name] = TransactionalTable(table._transactions, table._ref)
        return name


def require_table(table: object, transactions: "lazy.Transactions | None") -> TransactionalTable:
    if isinstance(table, UnboundTable) and transactions is not None:
        return table._bind(transactions)
    if not isinstance(table, TransactionalTable):
        raise InvalidRequest(f"expected a table from db.transactions.table, not {table!r:.100}")
    return table


def _encode(value: Any) -> bytes:
    return encode_value(MSGPACK, value)
