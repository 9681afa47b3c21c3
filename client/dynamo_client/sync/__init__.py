"""The same client without await: a thread of its own runs the loop.

    with connect("127.0.0.1:7400") as db:
        cart = db.table("cart")
        cart.update("alice", lambda values: [*sum(values, []), "apples"])

One database serves any number of threads or greenlets, and reconnects in a forked child. `Client`
is the same without `with`: it connects on first use.
"""

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from types import TracebackType
from typing import Any, Self, TypeVar, Unpack

from dynamo.errors import (
    CorruptData,
    CursorTooOld,
    DeadlineExceeded,
    DynamoError,
    IncompatiblePeer,
    InvalidContext,
    InvalidQuorum,
    InvalidRequest,
    KeyTooLarge,
    Overloaded,
    ProtocolViolation,
    QuorumNotReached,
    TooManySiblings,
    Unavailable,
    UnknownTable,
    ValueTooLarge,
    WrongCluster,
)
from dynamo.ring import Ring
from dynamo_client import database as asynchronous
from dynamo_client._requests.batch.operations import Write
from dynamo_client._requests.operations import Reads
from dynamo_client._runtime.connector import Connector, bind_table
from dynamo_client.codecs import JSON, MSGPACK, RAW, Codec
from dynamo_client.errors import (
    CannotDecode,
    CannotEncode,
    Closed,
    NoNodeAnswered,
    NotFound,
    OutcomeUnknown,
    Siblings,
)
from dynamo_client.item import Entry, Item
from dynamo_client.lazy.client import ClientOptions
from dynamo_client.streams.changes import Change
from dynamo_client.streams.strong_changes import StrongChange
from dynamo_client.streams.strong_entries import StrongEntry
from dynamo_client.strong import Conflict, StrongItem, StrongWrite
from dynamo_client.sync.group import Group
from dynamo_client.sync.iterators import Changes, Entries
from dynamo_client.sync.strong import StrongTable
from dynamo_client.sync.table import Session, Table

__all__ = [
    "JSON",
    "MSGPACK",
    "RAW",
    "CannotDecode",
    "CannotEncode",
    "Change",
    "Changes",
    "Client",
    "Closed",
    "Codec",
    "Conflict",
    "CorruptData",
    "CursorTooOld",
    "Database",
    "DeadlineExceeded",
    "DynamoError",
    "Entries",
    "Entry",
    "Group",
    "IncompatiblePeer",
    "InvalidContext",
    "InvalidQuorum",
    "InvalidRequest",
    "Item",
    "KeyTooLarge",
    "NoNodeAnswered",
    "NotFound",
    "OutcomeUnknown",
    "Overloaded",
    "ProtocolViolation",
    "QuorumNotReached",
    "Session",
    "Siblings",
    "StrongChange",
    "StrongEntry",
    "StrongItem",
    "StrongTable",
    "StrongWrite",
    "Table",
    "TooManySiblings",
    "Unavailable",
    "UnknownTable",
    "ValueTooLarge",
    "Write",
    "WrongCluster",
    "connect",
]

T = TypeVar("T")
_NOT_OPEN = "the database is not open; use `with connect(...) as db`, or Client(...)"


def connect(
    *seeds: str,
    reads: Reads = "client",
    timeout_ms: float = 1000,
    codec: Codec = MSGPACK,
    cluster: str | bytes | None = None,
    connect_timeout_ms: int = 3000,
    session: bool | bytes = False,
) -> "Database":
    """A database to be opened with `with`. Arguments and errors as in `dynamo_client.connect`."""
    return Database(
        asynchronous.connect(
            *seeds,
            reads=reads,
            timeout_ms=timeout_ms,
            codec=codec,
            cluster=cluster,
            connect_timeout_ms=connect_timeout_ms,
            session=session,
        )
    )


class Database:
    """One client of one cluster, for any number of threads."""

    def __init__(self, database: asynchronous.Database) -> None:
        self._codec = database.codec
        self._connector = Connector(database)
        self._connector.refusal = _NOT_OPEN

    def __enter__(self) -> Self:
        if self._connector.refusal != _NOT_OPEN:
            raise Closed("this database was opened already; call connect again")
        self._connector.refusal = None
        try:
            self._connector.connection()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection; later calls raise Closed."""
        self._connector.refusal = "the database was closed"
        self._connector.close()

    def table(self, name: str, codec: Codec | None = None, *, strict: bool = False) -> "Table":
        """A table by its name; `strict`: as of the other client. Raises UnknownTable."""
        table = bind_table(self._connector, name, lambda db: db.table(name, codec, strict=strict))
        return Table(self._connector, table, name, codec or self._codec)

    def strong(self, name: str, codec: Codec | None = None) -> "StrongTable":
        """A strong table by its name. Raises UnknownTable, InvalidRequest."""
        table = bind_table(self._connector, name, lambda db: db.strong(name, codec))
        return StrongTable(self._connector, table, name, codec or self._codec)

    def session(self, token: bytes = b"") -> "Session":
        """Tables that read their own writes; as of the other client. Raises InvalidRequest."""
        return Session(self._connector, token, self._codec)

    def token(self) -> bytes:
        """The connection's own session, for another one. Raises InvalidRequest if it has none."""

        async def said() -> bytes:
            return self._database.token()

        return self.wait(said)

    def outcome(self, operation_id: str, *, timeout_ms: float | None = None) -> str:
        """What became of a write: `applied`, `not applied` or `unknown`."""
        return self.wait(lambda: self._database.outcome(operation_id, timeout_ms=timeout_ms))

    def status(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """The cluster in plain words and numbers."""
        return self.wait(lambda: self._database.status(timeout_ms=timeout_ms))

    def repair(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Ask every node to compare itself with all its co-owners now."""
        return self.wait(lambda: self._database.repair(timeout_ms=timeout_ms))

    def create_table(self, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
        """Have one more table, for everybody at once; as of the other client."""
        self.wait(lambda: self._database.create_table(name, timeout_ms=timeout_ms, **fields))

    def alter_table(self, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
        """Change a table's fields; as of the other client."""
        self.wait(lambda: self._database.alter_table(name, timeout_ms=timeout_ms, **fields))

    def drop_table(self, name: str, *, timeout_ms: float = 5000) -> None:
        """Remove a table and all it holds."""
        self.wait(lambda: self._database.drop_table(name, timeout_ms=timeout_ms))

    def tables(self) -> dict[str, dict[str, Any]]:
        """Every table by name, as a node knows them now."""
        return self.wait(self._database.tables)

    def ring(self) -> Ring:
        """Who holds what, as last learned."""
        return self._database.ring()

    def target(self) -> Ring | None:
        """Who holds what when the change of members that is under way ends; None without any."""
        return self._database.target()

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine in the loop's thread; an interrupt here cancels it there."""
        return self._connector.wait(make)

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine in the loop's thread. Raises Closed."""
        return self._connector.submit(make)

    def check(self) -> asyncio.AbstractEventLoop:
        """The loop, if this thread of this process may use it."""
        return self._connector.connection().check()

    @property
    def _database(self) -> asynchronous.Database:
        return self._connector.connection().database


class Client(Database):
    """A database that can be created at import time and connects on first use in each process.

    `table` and `strong` do not connect. Any request may raise UnknownTable or what opening a
    connection raises; the next one tries again.
    """

    def __init__(self, *seeds: str, **options: Unpack[ClientOptions]) -> None:
        """Validate the arguments, which are those of `connect`, without any I/O."""
        template = asynchronous.connect(*seeds, **options, session=False)
        super().__init__(template)
        self._connector = Connector(template, is_lazy=True)
        self._recreate = partial(type(self), *seeds, **options)

    def __enter__(self) -> Self:
        self._connector.connection()
        return self

    def close(self) -> None:
        """Close this process's connection. A later request connects again."""
        self._connector.close()

    def __reduce__(self) -> tuple[object, ...]:
        return self._recreate, ()
