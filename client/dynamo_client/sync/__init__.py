"""The blocking client, which runs the asyncio client in the calling or a background thread.

    with connect("127.0.0.1:7400") as db:
        cart = db.table("cart")
        cart.update("alice", lambda values: [*sum(values, []), "apples"])

One database serves any number of threads or greenlets, and reconnects in a forked child. Without
`with`, it stays open until `close`, or until it and its tables are garbage-collected. `Client` also
opens its tables without connecting, so they can be created at import time.
"""

from collections.abc import Callable, Coroutine, Iterable, Sequence
from operator import methodcaller
from types import TracebackType
from typing import Any, Literal, Self, Unpack, overload
lazy import asyncio
lazy from concurrent.futures import Future

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import (
    AccessDenied,
    Code,
    CorruptData,
    CursorTooOld,
    DeadlineExceeded,
    DynamoError,
    Failure,
    IncompatiblePeer,
    InvalidCertificate,
    InvalidContext,
    InvalidQuorum,
    InvalidRequest,
    KeyTooLarge,
    Overloaded,
    PermissionDenied,
    ProtocolViolation,
    QuorumNotReached,
    RateLimited,
    TlsFailed,
    TooManySiblings,
    Unauthenticated,
    Unavailable,
    UnknownTable,
    ValueTooLarge,
    WrongCluster,
)
from dynamo.transactions.errors import (
    ConditionFailed,
    PreconditionFailed,
    SettingsDiffer,
    TableExists,
    TableNotReady,
    TokenMismatch,
    TransactionCancelled,
    TransactionConflict,
    UnknownIndex,
)
from dynamo_client._runtime.late_loading import load_before_fork
from dynamo_client.codecs import JSON, MSGPACK, RAW, Codec
from dynamo_client.errors import (
    CannotDecode,
    CannotEncode,
    CartFull,
    Closed,
    NoNodeAnswered,
    NotAnInteger,
    NotFound,
    OutcomeUnknown,
    OutOfBounds,
    Siblings,
)
from dynamo_client.item import Entry, Item
lazy from dynamo.model.ignored_settings import IgnoredSetting
lazy from dynamo.model.update_results import DELETE, KEEP
lazy from dynamo.ring import Ring
lazy from dynamo.security.access_keys import AccessKey
lazy from dynamo.transactions.schema import (
    Composite,
    Field,
    Index,
    LogInfo,
    TableInfo,
    TableRegions,
    TableSpec,
    encode_number,
)
lazy from dynamo.transactions.values import LogPage, LogRecord, Record, Written
lazy from dynamo.wire.embedded import InProcessNode
lazy from dynamo.wire.tls import Tls
lazy from dynamo_client import database as asynchronous
lazy from dynamo_client._requests.arguments import as_list
lazy from dynamo_client._requests.batch.operations import Write
lazy from dynamo_client._requests.callbacks import require_blocking
lazy from dynamo_client._requests.handles import Reads
lazy from dynamo_client._requests.ttl import Duration
lazy from dynamo_client._runtime.connector import Connector, PerConnection, bind_table, find_codec
lazy from dynamo_client.batch_writer import WritesFailed
lazy from dynamo_client.caching.read_cache import ReadCache
lazy from dynamo_client.commerce.cart_views import Cart
lazy from dynamo_client.commerce.catalog import Page
lazy from dynamo_client.commerce.logins import Login
lazy from dynamo_client.locks import LeaseLost, LockHeld
lazy from dynamo_client.merging import BlockingMerge
lazy from dynamo_client.streams.changes import Change
lazy from dynamo_client.streams.strong_changes import StrongChange
lazy from dynamo_client.streams.strong_entries import StrongEntry
lazy from dynamo_client.strong import Conflict, StrongItem, StrongWrite
lazy from dynamo_client.sync import lazy_types as lazy
lazy from dynamo_client.sync.batch_writer import BatchWriter
lazy from dynamo_client.sync.commerce import Carts, Catalog, Logins
lazy from dynamo_client.sync.group import Group
lazy from dynamo_client.sync.iterators import Changes, Entries
lazy from dynamo_client.sync.locks import Lock
lazy from dynamo_client.sync.mapping import TableMapping
lazy from dynamo_client.sync.security import Security
lazy from dynamo_client.sync.strong import StrongTable
lazy from dynamo_client.sync.table import Session, Table
lazy from dynamo_client.sync.transactional import Records, TransactionalTable
lazy from dynamo_client.sync.transactions import Action, Transaction, Transactions
lazy from dynamo_client.transactions.changes import TransactionalChange
lazy from dynamo_client.typed_values import LossyValue, typed

__all__ = [
    "DELETE",
    "JSON",
    "KEEP",
    "MSGPACK",
    "RAW",
    "AccessDenied",
    "AccessKey",
    "Action",
    "BatchWriter",
    "CannotDecode",
    "CannotEncode",
    "Cart",
    "CartFull",
    "Carts",
    "Catalog",
    "Change",
    "Changes",
    "Client",
    "Closed",
    "Code",
    "Codec",
    "Composite",
    "ConditionFailed",
    "Conflict",
    "CorruptData",
    "CursorTooOld",
    "Database",
    "DeadlineExceeded",
    "DynamoError",
    "Entries",
    "Entry",
    "Failure",
    "Field",
    "Group",
    "IgnoredSetting",
    "IncompatiblePeer",
    "Index",
    "InvalidCertificate",
    "InvalidContext",
    "InvalidQuorum",
    "InvalidRequest",
    "Item",
    "KeyTooLarge",
    "LeaseLost",
    "Lock",
    "LockHeld",
    "LogInfo",
    "LogPage",
    "LogRecord",
    "Login",
    "Logins",
    "LossyValue",
    "NoNodeAnswered",
    "NotAnInteger",
    "NotFound",
    "OutOfBounds",
    "OutcomeUnknown",
    "Overloaded",
    "Page",
    "PermissionDenied",
    "PreconditionFailed",
    "ProtocolViolation",
    "QuorumNotReached",
    "RateLimited",
    "ReadCache",
    "Record",
    "Records",
    "Security",
    "Session",
    "SettingsDiffer",
    "Siblings",
    "StrongChange",
    "StrongEntry",
    "StrongItem",
    "StrongTable",
    "StrongWrite",
    "Table",
    "TableExists",
    "TableInfo",
    "TableMapping",
    "TableNotReady",
    "TableRegions",
    "TableSpec",
    "Tls",
    "TlsFailed",
    "TokenMismatch",
    "TooManySiblings",
    "Transaction",
    "TransactionCancelled",
    "TransactionConflict",
    "TransactionalChange",
    "TransactionalTable",
    "Transactions",
    "Unauthenticated",
    "Unavailable",
    "UnknownIndex",
    "UnknownTable",
    "ValueTooLarge",
    "Write",
    "WritesFailed",
    "Written",
    "WrongCluster",
    "connect",
    "encode_number",
    "typed",
]

load_before_fork("dynamo_client.sync.table", "dynamo_client.sync.strong")


def connect(
    *seeds: str | InProcessNode,
    reads: Reads = "client",
    timeout_ms: float = 1000,
    codec: Codec = MSGPACK,
    cluster: str | bytes | None = None,
    connect_timeout_ms: float = 3000,
    session: bool | bytes = False,
    tls: Tls | Literal[False] | None = None,
    access_key: str | AccessKey | None = None,
    tracing: bool = False,
    regions: str | Sequence[str] | None = None,
) -> "Database":
    """Return a database. It connects on first use, or at the start of a `with` block.

    `seeds`: HOST:PORT addresses, as separate arguments or comma-separated; or one URL, whose
      options override the arguments; or `dynamo_node.Embedded(directory)`, for a store in this
      process.
    `reads`: `"client"` to read the replicas directly, which saves a hop, or `"server"` to let a
      coordinator read them.
    `timeout_ms`: the default time limit of an operation, including its retries.
    `codec`: the codec to use if neither a table's settings nor the call that opens it name one.
    `cluster`: connect only to the cluster with this fingerprint, as reported by `status`.
    `connect_timeout_ms`: how long to wait for the seeds, and for each connection to a node.
    `session`: True to put all tables in one session, or the token of a session to resume.
    `tls`: the certificate files, or False for plaintext. By default DYNAMO_TLS_CA,
      DYNAMO_TLS_CERT and DYNAMO_TLS_KEY name them, if they are set.
    `access_key`: `ID:SECRET`, by default DYNAMO_ACCESS_KEY. An access key needs TLS. Without a key,
      the client certificate identifies the user.
    `tracing`: record reads and writes with the application's OpenTelemetry tracer provider.
    `regions`: the regions to use, in failover order; by default DYNAMO_REGIONS. Without any,
      the client prefers the region of the first seed that answers, and fails over to the
      nearest other.

    Entering the `async with` block connects, and may raise NoNodeAnswered, WrongCluster,
    IncompatiblePeer, TlsFailed, InvalidCertificate, Unauthenticated or, for a bad token or an
    unknown region, InvalidRequest.
    """
    return Database(
        asynchronous.connect(
            *seeds,
            reads=reads,
            timeout_ms=timeout_ms,
            codec=codec,
            cluster=cluster,
            connect_timeout_ms=connect_timeout_ms,
            session=session,
            tls=tls,
            tracing=tracing,
            access_key=access_key,
            regions=regions,
        )
    )


class Database:
    """A thread-safe connection. It is the blocking form of `dynamo_client.Database`."""

    def __init__(self, database: asynchronous.Database) -> None:
        self._codec = database.codec
        self._connector = Connector(database)
        self._was_entered = False
        self._defer = database._defer

    def __enter__(self) -> Self:
        if self._was_entered:
            raise Closed("this database was opened already; call connect again")
        self._was_entered = True
        try:
            self._connector.enter()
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
        self._connector.refusal = "the database was closed; connect again"
        self._connector.close()

    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV] | None = None,
        *,
        strict: bool = False,
        merge: None = None,
        cache: ReadCache | None = None,
    ) -> "Table[V]": ...
    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV],
        *,
        strict: bool = False,
        merge: BlockingMerge[V],
        cache: ReadCache | None = None,
    ) -> "Table[V, V | None]": ...
    @overload
    def table(
        self,
        name: str,
        codec: None = None,
        *,
        strict: bool = False,
        merge: BlockingMerge,
        cache: ReadCache | None = None,
    ) -> "Table[Any, Any]": ...
    def table(
        self,
        name: str,
        codec: Codec | None = None,
        *,
        strict: bool = False,
        merge: BlockingMerge | None = None,
        cache: ReadCache | None = None,
    ) -> "Table[Any, Any]":
        """Open an eventually consistent table. Raises UnknownTable or InvalidRequest.

        `name`: the table's name.
        `codec`: converts values to and from bytes; by default the codec named in the table's
          settings, or else the connection's codec.
        `strict`: True to use no fallback nodes, even if the table has sloppy quorums.
        `merge`: a function that turns a list of two or more siblings into one value. Every read of
          the table then returns at most one value, and `update` passes that value or None. The
          option is allowed only on a table with the conflict rule `siblings`.
        `cache`: a `ReadCache` for `get` and `batch_get`. A read bypasses the cache if it uses a
          session, `r` or `blocking_repair`.
        """
        merge = require_blocking("merge", merge)
        table: PerConnection[Any] = bind_table(
            self._connector,
            name,
            methodcaller("table", name, codec, strict=strict, merge=merge, cache=cache),
        )
        return Table(
            self._connector, table, name, find_codec(self._connector, table, codec or self._codec)
        )

    def strong(
        self, name: str, codec: Codec[V, MaybeV] | None = None, *, cache: ReadCache | None = None
    ) -> StrongTable[V, MaybeV]:
        """Open a strong table. Raises UnknownTable or InvalidRequest.

        `name`: the table's name.
        `codec`: converts values to and from bytes; by default the codec named in the table's
          settings, or else the connection's codec.
        `cache`: a `ReadCache` that serves `get` and `batch_get`, which are then not linearizable.
        """
        table = bind_table(
            self._connector, name, methodcaller("_open_strong", name, codec, cache), is_strong=True
        )
        return StrongTable(
            self._connector, table, name, find_codec(self._connector, table, codec or self._codec)
        )

    def mapping(
        self, name: str, codec: Codec[V, MaybeV] | None = None
    ) -> "lazy.TableMapping[V, MaybeV]":
        """Return a strong table as plain values under str keys. The first write creates it.

        `name`: the table's name.
        `codec`: converts values to and from bytes, as for `strong`.
        """
        from dynamo_client.sync.mapping import TableMapping

        self._defer(name)
        return TableMapping(self._connector, name, codec)

    def carts(self, name: str = "carts", **settings: Any) -> "lazy.Carts":
        """Open shopping carts. Their first request creates the table.

        `name`: the table's name.
        `settings`: further settings of a new table, such as `regions`, `n` or `ttl`.
        """
        open = methodcaller("carts", name, **settings)
        return lazy.Carts(self._connector, name, open)

    def logins(
        self,
        name: str = "logins",
        *,
        idle: Duration = "30m",
        lifetime: Duration = "30d",
        **settings: Any,
    ) -> "lazy.Logins":
        """Open logins. Their first request creates the table.

        `name`: the table's name.
        `idle`: how long a login lasts without a `find`.
        `lifetime`: how long a new login lasts at most.
        `settings`: further settings of a new table, such as `n` or `regions`. With several regions
          it is a global table, so that a sign-out is final in all of them.
        """
        open = methodcaller("logins", name, idle=idle, lifetime=lifetime, **settings)
        return lazy.Logins(self._connector, name, open)

    def catalog(
        self,
        name: str = "products",
        codec: Codec[V, MaybeV] | None = None,
        *,
        list_by: Sequence[str] = (),
        **settings: Any,
    ) -> "lazy.Catalog[V]":
        """Open a catalog. Its first request creates its two tables.

        `name`: the name of the products' table.
        `codec`: converts products to and from fields, such as `typed(Product)`; by default MSGPACK.
        `list_by`: the fields by which products can be listed. It cannot be changed later.
        `settings`: further settings of the new tables, such as `regions` or `n`.
        """
        open = methodcaller("catalog", name, codec, list_by=list_by, **settings)
        return lazy.Catalog(self._connector, name, open)

    def session(self, token: bytes = b"") -> "Session":
        """Start a session, or resume one from its token.

        `token`: the result of an earlier session's `token()`, to resume that session.

        Raises InvalidRequest if the token is malformed.
        """
        return Session(self._connector, token, self._codec)

    @property
    def region(self) -> str | None:
        """The region that serves this client now; None if the cluster has no regions."""
        return self._database.region

    @property
    def security(self) -> "lazy.Security":
        """Users, roles, access keys, rate limits and the audit log."""
        from dynamo_client.sync.security import Security

        return Security(self._connector)

    @property
    def transactions(self) -> "lazy.Transactions":
        """Tables with multi-item transactions, secondary indexes and a change log."""
        from dynamo_client.sync.transactions import Transactions

        return Transactions(self._connector)

    def transact[T](
        self, fn: Callable[["lazy.Transaction"], T], *, timeout_ms: float | None = None
    ) -> T:
        """Run `fn` in this thread as a serializable transaction, again after a conflict.

        `fn`: reads and writes through the `Transaction` that it is given. It runs again after a
          conflict, so it must have no other side effects.
        `timeout_ms`: the time limit of each read and of each commit. Once this time has passed
          since the call began, a conflict no longer starts another run of `fn`. The default is the
          connection's timeout or 5 s, whichever is longer.
        """
        return self.transactions.transact(fn, timeout_ms=timeout_ms)

    def token(self) -> bytes:
        """Return the token of this connection's session. Raises InvalidRequest without one."""

        async def read_token() -> bytes:
            return self._database.token()

        return self.wait(read_token)

    def wait[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine on the background loop; an interrupt in the caller cancels it."""
        return self._connector.wait(make)

    def submit[T](self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine in the loop's thread. Raises Closed."""
        return self._connector.connection().submit(make)

    def check(self) -> asyncio.AbstractEventLoop:
        """Return the background loop. Raises Closed if the caller cannot use it."""
        return self._connector.connection().check()

    def _confirm_time_ms(self) -> int:
        """Like `time_ms`, but ask the nodes first if this machine may have been paused."""
        time_ms = self.time_ms()  # notices a pause
        database = self._database
        router = database._require_router()
        if router.clock.jumped_ms is None:
            return time_ms
        self.wait(lambda: router.wait_for_clock(router.calls.now_ms() + database._timeout_ms))
        return self.time_ms()

    @property
    def _database(self) -> asynchronous.Database:
        return self._connector.connection().database

    # Generated below this line by tools/generate_sync.py; do not edit.

    def outcome(self, operation_id: str, *, timeout_ms: float | None = None) -> str:
        """Return a write's outcome: `applied`, `not applied` (final) or `unknown`.

        The result is `unknown` if one of the item's owners is unreachable, or if the write is so
        old that the item may have forgotten its id. Raises Unavailable if no node responds,
        InvalidRequest for a malformed id.

        `operation_id`: the `operation_id` of the OutcomeUnknown that the write raised.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        return self._connector.wait(
            lambda: self._database.outcome(operation_id, timeout_ms=timeout_ms)
        )

    def ping(self, *tables: str, timeout_ms: float | None = None) -> bool:
        """Return True if the cluster can serve now, and otherwise raise Unavailable.

        The nodes that respond and are serving must make a read and a write quorum for every key.
        A node that is full, rebuilding or restoring does not count. No item is read or written.

        `tables`: the names of the tables to check; by default all.
        `timeout_ms`: how long to wait for the nodes; by default the connection's timeout.
        """
        return self._connector.wait(lambda: self._database.ping(*tables, timeout_ms=timeout_ms))

    def status(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Return the state of the ring, the tables and each node.

        {"cluster": fingerprint, "ring_epoch": …, "partitions": Q, "tables": {name: {"n": …, …}},
        "nodes": {name: {"address": …, "state": "serving" | "full" | "rebuilding" | "restoring" |
        "unreachable", …}}}

        `timeout_ms`: how long to wait for each node; by default the connection's timeout.
        """
        return self._connector.wait(lambda: self._database.status(timeout_ms=timeout_ms))

    def node_status(self, node: str, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Return the state of one member, as in `status`, without waiting for the others.

        `node`: the name of a node, or of one of its workers.
        `timeout_ms`: how long to wait for it; by default the connection's timeout.

        Raises InvalidRequest if `node` is not a member.
        """
        return self._connector.wait(lambda: self._database.node_status(node, timeout_ms=timeout_ms))

    def active_protocol(self, *, timeout_ms: float | None = None) -> int:
        """Return the protocol version that the cluster uses, or 0 if no member responds.

        The version increases when you complete an upgrade with `dynamo upgrade finalize`.

        `timeout_ms`: how long to wait for each node; by default the connection's timeout.
        """
        return self._connector.wait(lambda: self._database.active_protocol(timeout_ms=timeout_ms))

    def load_report(
        self, table: str | None = None, *, seconds: int = 10, wait_s: float | None = 3.0
    ) -> "lazy.LoadReport":
        """Return the load of the last 2 to 60 `seconds`, by table, key and client.

        `table`: a table's name; by default all tables that the user may read.
        `seconds`: the length of the period to report.
        `wait_s`: how many seconds the nodes may spend counting their stored items. If they do not
          finish, the totals are extrapolated. With None, the nodes start no new count.

        Raises UnknownTable, PermissionDenied, or Unavailable if no member answers.
        """
        return self._connector.wait(
            lambda: self._database.load_report(table, seconds=seconds, wait_s=wait_s)
        )

    def configure_log(
        self, *, level: str | None = None, slow_ms: int | None = None, node: str | None = None
    ) -> "lazy.LoadReport":
        """Set the log `level`, or the duration from which a request is slow, until a restart.

        In the returned report, only two fields are filled in: `members` has each node's log
        settings, and `missing` lists the nodes that did not report.

        `level`: `debug`, `info` or `warning`; by default it is unchanged.
        `slow_ms`: requests that take this long are listed as slow; by default it is unchanged.
        `node`: the node to configure, with its workers; by default all nodes.

        Raises InvalidRequest, PermissionDenied, or Unavailable if no member answers.
        """
        return self._connector.wait(
            lambda: self._database.configure_log(level=level, slow_ms=slow_ms, node=node)
        )

    def repair(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Start anti-entropy on every node, without waiting for it to finish.

        Returns `{node: {"in_sync": {peer: {"trees": …, "in_sync": …}}}}`; poll `status` for
        progress. An unreachable node has `state` and `reason` instead.

        `timeout_ms`: how long to wait for each node; by default the connection's timeout.
        """
        return self._connector.wait(lambda: self._database.repair(timeout_ms=timeout_ms))

    def init_region(self, name: str, *, timeout_ms: float = 5000) -> str:
        """Make the nodes of a cluster without regions its first region. No data moves.

        Like the other region commands, it returns the decision as text. It raises InvalidRequest
        if the cluster refuses, and Unavailable without a majority.

        `name`: the region's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        return self._connector.wait(lambda: self._database.init_region(name, timeout_ms=timeout_ms))

    def add_region(
        self, name: str, nodes: Iterable["lazy.NodeConfig"], *, timeout_ms: float = 5000
    ) -> str:
        """Add a region of nodes that wait to join. They are members once `target()` is None.

        `name`: the new region's name.
        `nodes`: the configuration of each of its nodes, as in cluster.yml.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        return self._connector.wait(
            lambda: self._database.add_region(name, as_list("nodes", nodes), timeout_ms=timeout_ms)
        )

    def remove_region(self, name: str, *, timeout_ms: float = 5000) -> str:
        """Remove a region that stores no table. Stop its nodes once `target()` is None.

        `name`: the region's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        return self._connector.wait(
            lambda: self._database.remove_region(name, timeout_ms=timeout_ms)
        )

    def evict_region(
        self, name: str, force: bool = False, *, accept_loss: bool = False, timeout_ms: float = 5000
    ) -> str:
        """Permanently remove a lost region, with its members and its replicas of every table.

        `name`: the region's name.
        `force`: True to evict the region in two cases that are otherwise refused. One is that the
          cluster has two regions, and this is the older one, which decides admin commands. The
          other is that some tables are stored only in this region; those tables are then dropped.
        `accept_loss`: True to let tables lose writes that only this region had, or that only
          the new owners of a cancelled membership change have.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        return self._connector.wait(
            lambda: self._database.evict_region(
                name, force, accept_loss=accept_loss, timeout_ms=timeout_ms
            )
        )

    def create_table(
        self, /, name: str, *, exist_ok: bool = False, timeout_ms: float = 5000, **fields: Any
    ) -> None:
        """Create a table; `fields` are the table settings of cluster.yml.

        The defaults are N = 3 and R = W = 2, capped at the number of nodes. Without `regions`, the
        table is stored in the region of the node that receives the command.

        A strong or global table always reads and writes a majority of its replicas. If you give it
        another `r` or `w`, or `sloppy=True`, the call warns with IgnoredSetting.

        Raises InvalidRequest if the cluster rejects the table, and Unavailable if no majority of
        the members is reachable.

        `name`: the table's name.
        `exist_ok`: True to accept an existing table, which is left unchanged. If its conflict rule
          or any of `fields` differs, SettingsDiffer is raised. By default TableExists is raised.
        `timeout_ms`: how long to wait for the cluster's decision.
        `fields`: settings such as `conflict_rule`, `n`, `r`, `w`, `sloppy`, `ttl` and `regions`.
        """
        self._connector.wait(
            lambda: self._database.create_table(
                name, exist_ok=exist_ok, timeout_ms=timeout_ms, **fields
            )
        )

    def alter_table(self, /, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
        """Change a table's settings. Raises like `create_table`.

        After a change of N, R, W or `sloppy`, requests use the stricter of the old and the new
        setting until the table's replicas are in sync. If N changes and you give neither `r` nor
        `w`, majorities stay majorities, and other quorums rise if they would no longer overlap.

        For a transactional table, `n` applies to both its items and its indexes, and `regions`
        starts moving the table to those regions.

        `name`: the table's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        `fields`: the settings to change, as for `create_table`, except `conflict_rule`.
        """
        self._connector.wait(
            lambda: self._database.alter_table(name, timeout_ms=timeout_ms, **fields)
        )

    def drop_table(self, name: str, *, timeout_ms: float = 5000) -> None:
        """Drop a table of any kind and delete its items in the background.

        If a plain and a transactional table share the name, only the plain one is dropped. The
        client's automatic retries never go on to drop the transactional one. A large transactional
        table may need a longer timeout. Raises UnknownTable, or the errors of `create_table`.

        `name`: the table's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        self._connector.wait(lambda: self._database.drop_table(name, timeout_ms=timeout_ms))

    def tables(self) -> dict[str, dict[str, Any]]:
        """Fetch each table's settings by name; `settling` is true during a quorum transition."""
        return self._connector.wait(lambda: self._database.tables())

    def wait_for_restore(self) -> None:
        """Return when the cluster next goes back to an earlier state, by a restore or a loss.

        Run this call in a background task if your application caches data from the cluster. When it
        returns, discard that data, which may include writes that the cluster no longer has.
        """
        self._connector.wait(lambda: self._database.wait_for_restore())

    def time_ms(self) -> int:
        """Return the cluster time in ms since 1970, which no single wrong clock affects.

        Use it to compute an absolute expiry time. As long as this machine's clock agrees with the
        cluster time, the result is simply this machine's time.
        """
        return self._database.time_ms()

    def ring(self) -> Ring:
        """Return the latest known ring."""
        return self._database.ring()

    def target(self) -> Ring | None:
        """Return the target ring of the membership change in progress, or None."""
        return self._database.target()


class Client(Database):
    """A database that can be created at import time and connects on first use in each process.

    Opening a table does not connect. Any request may raise UnknownTable or what opening a
    connection raises; the next one tries again.
    """

    def __init__(
        self, *seeds: str | InProcessNode, **options: "Unpack[lazy.ClientOptions]"
    ) -> None:
        """Validate the arguments, which are those of `connect`, without any I/O."""
        template = asynchronous.connect(*seeds, **options, session=False)
        super().__init__(template)
        self._connector = Connector(template, is_lazy=True)

    def __enter__(self) -> Self:
        self._connector.enter()
        return self

    def close(self) -> None:
        """Close this process's connection. A later request connects again."""
        self._connector.close()
