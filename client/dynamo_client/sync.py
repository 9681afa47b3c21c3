"""The same client without await: a thread of its own runs the loop.

    with connect("127.0.0.1:7400") as db:
        cart = db.table("cart")
        cart.update("alice", lambda values: [*sum(values, []), "apples"])

One database serves any number of threads. It must not be used from the loop's own thread, nor in a
process forked after it was opened; both are told at once instead of hanging.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from types import TracebackType
from typing import Any, TypeVar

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
from dynamo_client.batches import Write
from dynamo_client.changes import Change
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
from dynamo_client.operations import Reads
from dynamo_client.strong import Conflict, StrongItem, StrongWrite
from dynamo_client.strong_changes import StrongChange
from dynamo_client.strong_entries import StrongEntry
from dynamo_client.sync_calls import result_of
from dynamo_client.sync_group import Group
from dynamo_client.sync_iterators import Changes, Entries
from dynamo_client.sync_strong import StrongTable
from dynamo_client.sync_table import Session, Table

__all__ = [
    "JSON",
    "MSGPACK",
    "RAW",
    "CannotDecode",
    "CannotEncode",
    "Change",
    "Changes",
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
        self._database = database
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._closing: asyncio.Event | None = None
        self._pid = os.getpid()
        self._closing_lock = threading.Lock()
        """What is submitted is in the loop's queue before the word to close, or not at all: in a
        loop that is past its last step it would wait for ever."""

    def __enter__(self) -> "Database":
        if self._thread is not None:
            raise Closed("this database was opened already; call connect again")
        opened: Future[None] = Future()
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._serve(opened)), name="dynamo-client", daemon=True
        )
        self._thread.start()
        opened.result()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._pid != os.getpid() or self._thread is None:
            return  # the loop runs in the parent
        with self._closing_lock:
            loop, closing, self._loop = self._loop, self._closing, None
            if loop is not None and closing is not None:
                loop.call_soon_threadsafe(closing.set)
        self._thread.join()

    def table(self, name: str, codec: Codec | None = None, *, strict: bool = False) -> "Table":
        """A table by its name; `strict`: as of the other client. Raises UnknownTable."""
        self.check()
        return Table(self, self._database.table(name, codec, strict=strict))

    def strong(self, name: str, codec: Codec | None = None) -> "StrongTable":
        """A strong table by its name. Raises UnknownTable, InvalidRequest."""
        self.check()
        return StrongTable(self, self._database.strong(name, codec))

    def session(self, token: bytes = b"") -> "Session":
        """Tables that read their own writes; as of the other client. Raises InvalidRequest."""
        self.check()
        return Session(self, self._database.session(token))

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
        self.check()
        return self._database.ring()

    def target(self) -> Ring | None:
        """Who holds what when the change of members that is under way ends; None without any."""
        self.check()
        return self._database.target()

    def wait(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine in the loop's thread; an interrupt here cancels it there."""
        return result_of(self.submit(make))

    def submit(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine in the loop's thread. Raises Closed."""
        self.check()
        coroutine = make()
        try:
            with self._closing_lock:
                return asyncio.run_coroutine_threadsafe(coroutine, self.check())
        except (RuntimeError, Closed):
            coroutine.close()
            raise Closed("the database was closed") from None

    def check(self) -> asyncio.AbstractEventLoop:
        """The loop, if this thread of this process may use it."""
        if self._pid != os.getpid():
            raise Closed("the database was opened before a fork; open one in this process")
        if self._loop is None:
            told = "was closed" if self._thread else "is not open; use `with connect(...) as db`"
            raise Closed(f"the database {told}")
        if threading.current_thread() is self._thread:
            raise Closed("the synchronous client was called from its own loop's thread")
        return self._loop

    async def _serve(self, opened: "Future[None]") -> None:
        """The thread's life: open, tell, wait for the end."""
        closing = asyncio.Event()
        try:
            async with self._database:
                self._loop, self._closing = asyncio.get_running_loop(), closing
                opened.set_result(None)
                await closing.wait()
        except BaseException as error:
            if opened.done():
                raise
            opened.set_exception(error)
