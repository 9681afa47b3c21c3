"""Connect to a cluster, open tables and run administrative requests.

async with connect("127.0.0.1:7400") as db:
    cart = db.table("cart")
    context = await cart.put("alice", ["apples"])

Methods import what reads and writes do not need, such as the transaction engine, so that programs
start quickly. tests/architecture/test_client_imports.py lists those modules.
"""

import asyncio
import os
import warnings
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from math import ceil
from types import TracebackType
from typing import Any, Literal, cast, overload

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import Code, DeadlineExceeded, Failure, InvalidRequest, Unavailable, UnknownTable
from dynamo.messages.admin.commands import AddRegion, EvictRegion, InitRegion, RemoveRegion
from dynamo.messages.kv import STATUS_REQUEST, STATUS_RESPONSE
from dynamo.messages.membership import (
    AdminResponse,
)
from dynamo.model.ignored_settings import IgnoredSetting, describe_ignored
from dynamo.model.system_tables import CATALOG, ITEMS_PREFIX, holds_rows
from dynamo.model.table_config import TableConfig
from dynamo.model.types import NodeId, TableId
from dynamo.records.operation_token import decode_operation
from dynamo.ring import Ring
from dynamo.security.access_keys import AccessKey
from dynamo.toolkit.process import real_time as time
from dynamo.toolkit.process.tasks import cancel_and_wait
from dynamo.transactions.errors import TableExists
from dynamo.transactions.storage.layout import find_store_name, name_items
from dynamo.util.addresses import format_address
from dynamo.wire.embedded import Attachment, InProcessNode
from dynamo.wire.tls import Credentials, Tls
from dynamo.wire.tracing import describe_missing_extra, is_installed
from dynamo_client._cluster.calls import CLOSED, Calls
from dynamo_client._cluster.clock import FUTURE_MS, ClusterClock
from dynamo_client._cluster.connections import ConnectionPool
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.discovery import catch_up, fetch_first_view, wait_for_dials
from dynamo_client._cluster.failover import RegionMonitor
from dynamo_client._cluster.listed_regions import check_listed_regions
from dynamo_client._cluster.regions import Regions, parse_regions
from dynamo_client._cluster.resumption import Resumption
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.seed_vote import SeedVote
from dynamo_client._cluster.seeds import EMBEDDED, Seed, parse_seeds, split_seeds
from dynamo_client._cluster.table_lookup import TableLookup
from dynamo_client._cluster.urls import find_url
from dynamo_client._cluster.view import View
from dynamo_client._requests import admin
from dynamo_client._requests.arguments import as_flag, as_timeout_ms
from dynamo_client._requests.batch.operations import BatchOperations
from dynamo_client._requests.codec_checks import check_codec, name_format
from dynamo_client._requests.contention.turn_call import TurnCall
from dynamo_client._requests.handles import READS, Reads
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client._requests.mapping_names import (
    SHORT_NAMES,
    build_ambiguity_error,
    choose_dropped_name,
    choose_mapping_name,
    find_strong_name,
)
from dynamo_client._requests.region_admin import change_regions, describe_nodes, require_unreachable
from dynamo_client._requests.ttl_renewal import TtlRenewal
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client._runtime.event_loop import find_green_selector_module
from dynamo_client._runtime.forks import ForkGuard
from dynamo_client.caching.own_writes import invalidate_table
from dynamo_client.caching.read_cache import ReadCache, check_cache
from dynamo_client.caching.reads import CachedReads
from dynamo_client.codecs import CODECS, MSGPACK, RAW, Codec
from dynamo_client.commerce.opening import OpensCommerce
from dynamo_client.errors import FORKED, OTHER_LOOP, Closed
from dynamo_client.merging import Merge, check_merge
from dynamo_client.strong import StrongTable, strong_outcome
from dynamo_client.table import InternalTable, Table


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
    """Return a database to open with `async with`. One reachable seed is enough.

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
    addresses, embedded = split_seeds(seeds)
    if embedded is not None:
        if tls or access_key or regions:
            raise InvalidRequest("an embedded store has no tls, access_key or regions; omit them")
        tls = False
    if url := find_url(addresses):
        addresses, tls = (url.seeds,), url.select_tls(tls)
        reads, codec = url.options.get("reads", reads), url.options.get("codec", codec)
        timeout_ms = url.options.get("timeout_ms", timeout_ms)
        connect_timeout_ms = url.options.get("connect_timeout_ms", connect_timeout_ms)
        cluster = url.options.get("cluster", cluster)
        access_key = url.options.get("access_key", access_key)
        regions = url.options.get("regions", regions)
    if reads not in READS:
        raise InvalidRequest(f"reads={reads!r} must be 'client' or 'server'")
    if not (tls is None or tls is False or isinstance(tls, Tls)):
        raise InvalidRequest(f"tls is a {type(tls).__name__}; pass Tls(ca, cert, key) or False")
    if tracing and not is_installed():
        raise InvalidRequest(describe_missing_extra())
    if access_key is None and tls is not False:
        access_key = os.environ.get("DYNAMO_ACCESS_KEY")
    files = Tls.from_environment() if tls is None else tls or None
    return Database(
        seeds=(EMBEDDED,) if embedded else parse_seeds(*addresses),
        reads=reads,
        timeout_ms=timeout_ms,
        codec=codec,
        cluster=_parse_fingerprint(cluster),
        connect_timeout_ms=ceil(as_timeout_ms(connect_timeout_ms, "connect_timeout_ms")),
        session=session,
        tls=files,
        access_key=_parse_access_key(access_key, has_tls=files is not None),
        tracing=tracing,
        regions=() if embedded else parse_regions(regions),
        embedded=embedded,
    )


class Database(OpensCommerce):
    """A connection to a cluster.

    Use it only in the process and the event loop that opened it. Anywhere else, its requests raise
    Closed.
    """

    def __init__(
        self,
        seeds: tuple[Seed, ...],
        reads: Reads,
        timeout_ms: float,
        codec: Codec,
        cluster: bytes,
        connect_timeout_ms: int,
        session: bool | bytes,
        tls: Tls | None = None,
        access_key: AccessKey | None = None,
        tracing: bool = False,
        regions: tuple[str, ...] = (),
        embedded: InProcessNode | None = None,
    ) -> None:
        self._regions, self._embedded = regions, embedded
        self._tls, self._access_key, self._tracing = tls, access_key, tracing
        self._seeds, self._reads, self._codec, self._cluster = seeds, reads, codec, cluster
        self._timeout_ms, self._connect_timeout_ms = timeout_ms, connect_timeout_ms
        self._stack = AsyncExitStack()
        self._creations: dict[str, asyncio.Task[None]] = {}
        self._deferred: set[str] = set()
        """Mappings whose table may be missing. Clones share the set.

        See design/clients.md#mappings-and-the-django-cache.
        """
        self._router: Router | None = None
        self._operations: BatchOperations | None = None
        self._session_option = session
        self._session: lazy.Session | None = None
        self._guard: ForkGuard | None = None
        self._transactions: lazy.Transactions | None = None

    async def __aenter__(self) -> "Database":
        if self._router is not None:
            raise Closed("this database was opened already; call connect again")
        try:
            self._router = await self._connect()
            self._lookup = TableLookup(self._router)
            self._operations = BatchOperations(self._router, self._reads)
            if self._session_option is not False:
                self._session = self.session(
                    b"" if self._session_option is True else self._session_option
                )
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._guard is None:
            return
        if self._guard.is_orphaned or kind is GeneratorExit:  # nothing can be awaited
            self._guard.abandon(CLOSED)
        elif asyncio._get_running_loop() is not self._guard.loop:
            raise Closed(OTHER_LOOP)
        else:
            await self._stack.aclose()

    @property
    def codec(self) -> Codec:
        """The codec to use if neither a table's settings nor the call that opens it name one."""
        return self._codec

    @property
    def region(self) -> str | None:
        """The region that serves this client now; None if the cluster has no regions."""
        return self._require_router().regions.current or None

    @property
    def security(self) -> "lazy.Security":
        """Users, roles, access keys, rate limits and the audit log."""
        from dynamo_client.security import Security

        return Security(self, self._require_router())

    @property
    def transactions(self) -> "lazy.Transactions":
        """Tables with multi-item transactions, secondary indexes and a change log."""
        router = self._require_router()
        if self._transactions is None:
            from dynamo_client.transactions.cluster_store import ClusterStore
            from dynamo_client.transactions.manager import Transactions
            from dynamo_client.transactions.node_transport import NodeTransport

            assert self._operations is not None, "the database is open"
            store = ClusterStore(self, router, self._operations, self._lookup)
            transport = NodeTransport(router, has_tls=self._tls is not None)
            self._transactions = Transactions(
                store,
                self.security,
                self._timeout_ms,
                transport,
                open_cache=self._open_cache,
                contention=self._operations.contention,
            )
            self._stack.push_async_callback(self._transactions._engines.close)
        return self._transactions

    async def transact[T](
        self, fn: Callable[["lazy.Transaction"], Awaitable[T]], *, timeout_ms: float | None = None
    ) -> T:
        """Run `fn` as a serializable transaction; see `Transactions.transact`.

        `fn`: reads and writes through the `Transaction` that it is given. It runs again after a
          conflict, so it must have no other side effects.
        `timeout_ms`: the time limit of each read and of each commit. Once this time has passed
          since the call began, a conflict no longer starts another run of `fn`. The default is the
          connection's timeout or 5 s, whichever is longer.
        """
        return await self.transactions.transact(fn, timeout_ms=timeout_ms)

    def clone(self) -> "Database":
        """Return an unopened database with the same options, which continues this one's session."""
        clone = Database(
            seeds=self._seeds,
            reads=self._reads,
            timeout_ms=self._timeout_ms,
            codec=self._codec,
            cluster=self._cluster,
            connect_timeout_ms=self._connect_timeout_ms,
            session=self._session_option if self._session is None else self._session.token(),
            tls=self._tls,
            tracing=self._tracing,
            access_key=self._access_key,
            regions=self._regions,
            embedded=self._embedded,
        )
        clone._deferred = self._deferred
        return clone

    async def require_table(self, name: str) -> None:
        """Raise UnknownTable unless the table exists, asking the nodes if the name is new.

        There is one exception. If the application has called `mapping(name)` on this connection, a
        missing table is created, and no error is raised.

        `name`: the table's name.
        """
        await self._create_deferred(name)
        await self._require_existing(name)

    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV] | None = None,
        *,
        strict: bool = False,
        merge: None = None,
        cache: ReadCache | None = None,
    ) -> Table[V]: ...
    @overload
    def table(
        self,
        name: str,
        codec: Codec[V, MaybeV],
        *,
        strict: bool = False,
        merge: Merge[V],
        cache: ReadCache | None = None,
    ) -> Table[V, V | None]: ...
    @overload
    def table(
        self,
        name: str,
        codec: None = None,
        *,
        strict: bool = False,
        merge: Merge,
        cache: ReadCache | None = None,
    ) -> Table[Any, Any]: ...
    def table(
        self,
        name: str,
        codec: Codec | None = None,
        *,
        strict: bool = False,
        merge: Merge | None = None,
        cache: ReadCache | None = None,
    ) -> Table[Any, Any]:
        """Open an eventually consistent table. Raises UnknownTable or InvalidRequest.

        `name`: the table's name.
        `codec`: converts values to and from bytes; by default the codec named in the table's
          settings, or else the connection's codec.
        `strict`: True to use no fallback nodes, even if the table has sloppy quorums.
        `merge`: a function that turns a list of two or more siblings into one value. Every read of
          the table then returns at most one value, and `update` passes that value or None. The
          option is allowed only on a table with the conflict rule `siblings`. With asyncio it may
          be async.
        `cache`: a `ReadCache` for `get` and `batch_get`. A read bypasses the cache if it uses a
          session, `r` or `blocking_repair`.
        """
        self._require_router()
        assert self._operations is not None, "the database is open"
        operations = self._operations if self._session is None else self._session.operations
        return self._table(operations, name, codec, strict, merge, cache)

    def strong(
        self, name: str, codec: Codec[V, MaybeV] | None = None, *, cache: ReadCache | None = None
    ) -> StrongTable[V, MaybeV]:
        """Open a table with `conflict_rule: strong`. Raises UnknownTable or InvalidRequest.

        `name`: the table's name.
        `codec`: converts values to and from bytes; by default the codec named in the table's
          settings, or else the connection's codec.
        `cache`: a `ReadCache` that serves `get` and `batch_get`, which are then not linearizable.
        """
        if not self._is_deferred(name):
            return self._open_strong(name, codec, cache)
        from dynamo_client.lazy.tables import DeferredStrongTable

        opened: StrongTable | None = None

        async def resolve() -> StrongTable:
            nonlocal opened
            if opened is None:
                await self.require_table(name)
                opened = self._open_strong(name, codec, cache)
            return opened

        table = DeferredStrongTable(name, check_codec(codec or self._codec), resolve)
        return cast("StrongTable[V, MaybeV]", table)

    def _open_strong(
        self, name: str, codec: Codec | None, cache: ReadCache | None = None
    ) -> StrongTable:
        config = self._find_table(self._find_strong_name(name), lambda known: known.is_strong)
        if not config.is_strong:  # the lookup may have found a mapping's table
            config = self.view().table(self._find_strong_name(name))
        if not config.is_strong:
            raise InvalidRequest(f"{name} is not a strong table; open it with db.table")
        self._deferred -= {name, SHORT_NAMES.get(config.name, name)}
        assert self._operations is not None, "the database is open"
        return StrongTable(
            self._operations,
            config.id,
            config.name,
            self._choose_codec(config, codec),
            self._timeout_ms,
            self._open_cache(cache, config.name, config.id),
        )

    def mapping(
        self, name: str, codec: Codec[V, MaybeV] | None = None
    ) -> "lazy.TableMapping[V, MaybeV]":
        """Return a strong table as plain values under str keys. The first write creates it.

        `name`: the table's name.
        `codec`: converts values to and from bytes, as for `strong`.
        """
        self._defer(name)
        return self._open_mapping(name, codec)

    def _open_mapping(
        self, name: str, codec: Codec[V, MaybeV] | None
    ) -> "lazy.TableMapping[V, MaybeV]":
        from dynamo_client.mapping import TableMapping

        return TableMapping(
            name,
            lambda: self._open_or_create_strong(name, codec),
            lambda: self._find_strong(name, codec),
        )

    def is_strong(self, name: str) -> bool:
        """Return whether the table must be opened with `strong`. Raises UnknownTable.

        `name`: the table's name.
        """
        return self._find_table(name, lambda _: False).is_strong

    def session(self, token: bytes = b"") -> "lazy.Session":
        """Start a session with read-your-writes and monotonic reads at any R.

        `token`: the result of an earlier session's `token()`, to resume that session.

        Raises InvalidRequest if the token is malformed.
        """
        self._require_router()
        assert self._operations is not None, "the database is open"
        from dynamo_client.session import Session

        return Session(self._operations, self._table, token)

    def token(self) -> bytes:
        """Return the token of this connection's session. Raises InvalidRequest without one."""
        self._require_router()
        if self._session is None:
            raise InvalidRequest("this connection has no session; use connect(..., session=True)")
        return self._session.token()

    async def outcome(self, operation_id: str, *, timeout_ms: float | None = None) -> str:
        """Return a write's outcome: `applied`, `not applied` (final) or `unknown`.

        The result is `unknown` if one of the item's owners is unreachable, or if the write is so
        old that the item may have forgotten its id. Raises Unavailable if no node responds,
        InvalidRequest for a malformed id.

        `operation_id`: the `operation_id` of the OutcomeUnknown that the write raised.
        `timeout_ms`: the time limit, including retries; by default the connection's.
        """
        view = self._require_router().view
        assert self._operations is not None, "the database is open"
        if not isinstance(operation_id, str):
            raise InvalidRequest(f"operation_id must be str, not {type(operation_id).__name__}")
        table, key, sort_key, operation = decode_operation(operation_id)
        if table not in view.tables and (view.restored or view.rewinds.latest_ms):
            return "unknown"
        if table not in view.tables:
            raise InvalidRequest(
                f"the operation id is for table {table}, which is not in this cluster; "
                "check the seeds and whether the table was dropped"
            )
        place = self._operations.place(table, key, sort_key)
        deadline_ms = self._operations.deadline_ms(self._choose_timeout_ms(timeout_ms))
        if place.table.is_strong:
            return await strong_outcome(self._operations, place, operation, deadline_ms)
        router = self._operations.router
        began_ms = router.calls.now_ms()
        try:
            return await self._operations.outcome(place, operation, deadline_ms)
        except DeadlineExceeded:
            # A coordinator waits for a silent owner until the deadline, so any delay is too much.
            if any(peer.progress_ms > began_ms for peer in router.links.peers.values()):
                return "unknown"
            raise

    async def ping(self, *tables: str, timeout_ms: float | None = None) -> bool:
        """Return True if the cluster can serve now, and otherwise raise Unavailable.

        The nodes that respond and are serving must make a read and a write quorum for every key.
        A node that is full, rebuilding or restoring does not count. No item is read or written.

        `tables`: the names of the tables to check; by default all.
        `timeout_ms`: how long to wait for the nodes; by default the connection's timeout.
        """
        from dynamo_client._requests.ping import require_quorums

        router, timeout_ms = self._router_for_request(), self._choose_timeout_ms(timeout_ms)
        await router.calls.wait_until_resumed(timeout_ms)

        def find_name(name: str) -> str:
            if not isinstance(name, str):
                raise InvalidRequest(f"a table name must be str, not {type(name).__name__}")
            return find_store_name(self._find_strong_name(name), router.view.by_name)

        if not all(find_name(name) in router.view.by_name for name in tables):
            await self._lookup.refresh()
        view = router.view
        named = [view.table(find_name(name)) for name in tables]
        if closed := [table.name for table in named if table.id in view.restoring]:
            raise Failure(Code.NOT_SERVING, f"{closed[0]} is being restored").error()
        await require_quorums(
            view.rings,
            named or [*view.tables.values()],
            lambda node, left_ms: self._node_status(node, STATUS_REQUEST, left_ms, ()),
            timeout_ms,
        )
        return True

    async def status(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Return the state of the ring, the tables and each node.

        {"cluster": fingerprint, "ring_epoch": …, "partitions": Q, "tables": {name: {"n": …, …}},
        "nodes": {name: {"address": …, "state": "serving" | "full" | "rebuilding" | "restoring" |
        "unreachable", …}}}

        `timeout_ms`: how long to wait for each node; by default the connection's timeout.
        """
        from dynamo.messages.diagnostics import REGIONAL_STATUS_REQUEST

        preferred = self._require_router().regions.rank(self.view())[:1]
        kind = REGIONAL_STATUS_REQUEST if preferred else STATUS_REQUEST
        nodes = await self._request_all(kind, timeout_ms, *preferred)
        view = self.view()
        return {
            "cluster": self.fingerprint(),
            "ring_epoch": view.ring.epoch,
            "partitions": view.ring.partitions,
            "tables": admin.describe_tables(self._require_router()),
            "nodes": nodes,
        }

    async def node_status(self, node: str, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Return the state of one member, as in `status`, without waiting for the others.

        `node`: the name of a node, or of one of its workers.
        `timeout_ms`: how long to wait for it; by default the connection's timeout.

        Raises InvalidRequest if `node` is not a member.
        """
        timeout_ms = self._choose_timeout_ms(timeout_ms)
        if not isinstance(node, str) or node not in self.view().rings.members:
            raise InvalidRequest(f"{node!r} is not a member; `status` lists the members")
        return await self._node_status(NodeId(node), STATUS_REQUEST, timeout_ms, ())

    async def active_protocol(self, *, timeout_ms: float | None = None) -> int:
        """Return the protocol version that the cluster uses, or 0 if no member responds.

        The version increases when you complete an upgrade with `dynamo upgrade finalize`.

        `timeout_ms`: how long to wait for each node; by default the connection's timeout.
        """
        from dynamo_client._cluster.statuses import find_active_protocol

        return find_active_protocol((await self.status(timeout_ms=timeout_ms))["nodes"])

    async def load_report(
        self, table: str | None = None, *, seconds: int = 10, wait_s: float | None = 3.0
    ) -> "lazy.LoadReport":
        """Return the load of the last 2 to 60 `seconds`, by table, key and client.

        `table`: a table's name; by default all tables that the user may read.
        `seconds`: the length of the period to report.
        `wait_s`: how many seconds the nodes may spend counting their stored items. If they do not
          finish, the totals are extrapolated. With None, the nodes start no new count.

        Raises UnknownTable, PermissionDenied, or Unavailable if no member answers.
        """
        from dynamo_client._requests import load

        return await load.fetch_load(self._router_for_request(), self.ask, table, seconds, wait_s)

    async def configure_log(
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
        from dynamo_client._requests import load

        return await load.configure_log(self._router_for_request(), self.ask, level, slow_ms, node)

    async def repair(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Start anti-entropy on every node, without waiting for it to finish.

        Returns `{node: {"in_sync": {peer: {"trees": …, "in_sync": …}}}}`; poll `status` for
        progress. An unreachable node has `state` and `reason` instead.

        `timeout_ms`: how long to wait for each node; by default the connection's timeout.
        """
        from dynamo.messages.anti_entropy import ANTI_ENTROPY_REQUEST

        return await self._request_all(ANTI_ENTROPY_REQUEST, timeout_ms)

    async def change_members(
        self, action: str, *fields: object, epoch: int | None = None, timeout_ms: float = 5000
    ) -> AdminResponse:
        """Submit a membership change (`dynamo.messages.admin.commands`).

        The response's verdict is `won` (accepted), `lost` (a concurrent change won), `open`
        (undecided), `busy` or `refused`. After `won`, data starts to move and `status` reports the
        progress.

        `action`: the kind of change, such as `join` or `leave`.
        `fields`: the arguments of that action.
        `epoch`: the ring epoch that the change was planned for; by default the latest known.
        `timeout_ms`: how long to wait for the cluster's decision.

        Raises Unavailable.
        """
        router = self._router_for_request()
        return await admin.change_members(router, action, fields, timeout_ms, epoch or 0)

    async def init_region(self, name: str, *, timeout_ms: float = 5000) -> str:
        """Make the nodes of a cluster without regions its first region. No data moves.

        Like the other region commands, it returns the decision as text. It raises InvalidRequest
        if the cluster refuses, and Unavailable without a majority.

        `name`: the region's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        return await change_regions(self._router_for_request(), InitRegion(name), timeout_ms)

    async def add_region(
        self, name: str, nodes: Iterable["lazy.NodeConfig"], *, timeout_ms: float = 5000
    ) -> str:
        """Add a region of nodes that wait to join. They are members once `target()` is None.

        `name`: the new region's name.
        `nodes`: the configuration of each of its nodes, as in cluster.yml.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        command = AddRegion(name, describe_nodes(name, nodes))
        return await change_regions(self._router_for_request(), command, timeout_ms)

    async def remove_region(self, name: str, *, timeout_ms: float = 5000) -> str:
        """Remove a region that stores no table. Stop its nodes once `target()` is None.

        `name`: the region's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        return await change_regions(self._router_for_request(), RemoveRegion(name), timeout_ms)

    async def evict_region(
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
        require_unreachable(name, self.view().rings, (await self.status())["nodes"])
        command = EvictRegion(name, force, accept_loss)
        return await change_regions(self._router_for_request(), command, timeout_ms)

    async def create_table(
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
        _refuse_transactional("create_table", fields)
        if as_flag("exist_ok", exist_ok) and await self._has_table(name, fields):
            return
        try:
            await self._change_table("create", name, fields, timeout_ms)
        except TableExists:  # perhaps another process was first
            if not (exist_ok and await self._has_table(name, fields)):
                raise
            await self._lookup.wait_for_propagation()

    async def alter_table(self, /, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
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
        _refuse_transactional("alter_table", fields)
        if isinstance(name, str) and (
            self._find_strong_name(name) != name
            or (name in self._deferred and self._choose_mapping_name(name) != name)
        ):
            raise build_ambiguity_error(name)
        await self._create_deferred(name)
        if isinstance(name, str) and name not in self.view().by_name:
            name = find_store_name(name, await self.tables())
        await self._require_room(name, fields)
        if fields.get("regions") and (owner := await self._find_owner(name)):
            move = partial(self.transactions.move_table, owner, fields.pop("regions"), wait=False)
            advice = f"the move of {owner} may not have begun; call db.transactions.move_table"
            router = self._router_for_request()
            await admin.change_transactional(router, move, as_timeout_ms(timeout_ms), advice)
            if not fields:
                return
        await self._change_table("alter", name, fields, timeout_ms)

    async def drop_table(self, name: str, *, timeout_ms: float = 5000) -> None:
        """Drop a table of any kind and delete its items in the background.

        If a plain and a transactional table share the name, only the plain one is dropped. The
        client's automatic retries never go on to drop the transactional one. A large transactional
        table may need a longer timeout. Raises UnknownTable, or the errors of `create_table`.

        `name`: the table's name.
        `timeout_ms`: how long to wait for the cluster's decision.
        """
        if isinstance(name, str):
            name = choose_dropped_name(name, self.view().by_name)
        if not await self._is_only_transactional(name):
            try:
                await self._change_table("drop", name, {}, timeout_ms)
            except UnknownTable:
                if self._find_mapping_name(name) not in self._deferred:
                    raise
            self._deferred.discard(self._find_mapping_name(name))
            invalidate_table(name)
            return
        self._deferred.discard(name)
        drop = partial(self.transactions.drop_table, name)
        advice = f"{name} may not have been dropped in time; call db.transactions.drop_table"
        router = self._router_for_request()
        await admin.change_transactional(router, drop, as_timeout_ms(timeout_ms), advice)

    async def tables(self) -> dict[str, dict[str, Any]]:
        """Fetch each table's settings by name; `settling` is true during a quorum transition."""
        router = self._router_for_request()
        await router.links.wait_for_takeover()
        await router.refresh()
        return admin.describe_tables(router)

    async def wait_for_restore(self) -> None:
        """Return when the cluster next goes back to an earlier state, by a restore or a loss.

        Run this call in a background task if your application caches data from the cluster. When it
        returns, discard that data, which may include writes that the cluster no longer has.
        """
        await self._router_for_request().restored.wait()

    def view(self) -> View:
        """Return the latest known ring, tables and limits."""
        return self._require_router().view

    def fingerprint(self) -> str:
        """Return the cluster's fingerprint in hex."""
        return self._require_router().links.cluster.hex()

    def time_ms(self) -> int:
        """Return the cluster time in ms since 1970, which no single wrong clock affects.

        Use it to compute an absolute expiry time. As long as this machine's clock agrees with the
        cluster time, the result is simply this machine's time.
        """
        router, local_ms = self._require_router(), time.time_ns() // 1_000_000
        cluster_ms = router.clock.wall_ms(router.calls.now_ms())
        return local_ms if abs(local_ms - cluster_ms) <= FUTURE_MS else cluster_ms

    def ring(self) -> Ring:
        """Return the latest known ring."""
        return self.view().ring

    def target(self) -> Ring | None:
        """Return the target ring of the membership change in progress, or None."""
        return self._require_router().view.rings.target

    async def _require_existing(self, name: str) -> None:
        if self._find_strong_name(name) not in self.view().by_name:
            self._router_for_request()
            await self._lookup.refresh()
            self.view().table(self._find_strong_name(name))

    def _find_strong_name(self, name: str) -> str:
        return find_strong_name(name, self.view().by_name)

    def _choose_mapping_name(self, name: str) -> str:
        is_embedded = self._embedded is not None
        return choose_mapping_name(name, self.view().by_name, is_embedded=is_embedded)

    def _find_mapping_name(self, name: str) -> str:
        """Return the name under which this client has opened the mapping of this table."""
        short = SHORT_NAMES.get(name, name)
        return (
            short if short in self._deferred and self._choose_mapping_name(short) == name else name
        )

    def _lacks_mapping(self, name: str) -> bool:
        return self._choose_mapping_name(name) not in self.view().by_name

    def _defer(self, name: object) -> None:
        """Let the calls that need a mapping's table create it. This works before connecting."""
        if isinstance(name, str):
            self._deferred.add(name)

    def _is_deferred(self, name: object) -> bool:
        if not (self._deferred and isinstance(name, str)):
            return False
        return self._find_mapping_name(name) in self._deferred and self._lacks_mapping(name)

    async def _create_deferred(self, name: str) -> None:
        """Create the missing table of a mapping that this client has opened."""
        if not self._is_deferred(name):
            return
        await self.tables()
        if not self._lacks_mapping(name) or self._has_transactional(name):
            self._deferred.discard(name)
        else:
            await self._open_or_create_strong(name, RAW)

    async def _open_or_create_strong(self, name: str, codec: Codec | None) -> StrongTable:
        if self._lacks_mapping(name):
            await self._create_once(name, partial(self._create_strong, name))
        return self._open_strong(name, codec)

    async def _create_once(
        self, name: str, create: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        """Let concurrent calls share one proposal of a table."""
        if name not in self._creations:
            self._creations[name] = task = asyncio.create_task(create())
            task.add_done_callback(lambda _: self._creations.pop(name))
        await asyncio.shield(self._creations[name])

    async def _resolve(self) -> "Database":
        return self

    async def _create_strong(self, name: str) -> None:
        await self.tables()
        self._require_mappable(name)
        stored = self._choose_mapping_name(name)
        await self.create_table(stored, exist_ok=True, conflict_rule="strong")

    async def _find_strong(self, name: str, codec: Codec | None) -> StrongTable | None:
        """Open a mapping's table, or return None if a majority of the nodes does not have it."""
        if self._lacks_mapping(name):
            self._router_for_request()
            await self._lookup.refresh_from_majority(self._timeout_ms)
            self._require_mappable(name)
        if self._lacks_mapping(name):
            return None
        return self._open_strong(name, codec)

    def _has_transactional(self, name: str) -> bool:
        tables = self.view().by_name
        return CATALOG in tables and name_items(name) in tables

    def _require_mappable(self, name: object) -> None:
        """Raise InvalidRequest unless a mapping may take the name."""
        if not isinstance(name, str):
            raise InvalidRequest(f"a table name must be str, not {type(name).__name__}")
        if self._lacks_mapping(name) and self._has_transactional(name):
            raise InvalidRequest(
                f"{name} is a transactional table; open it with db.transactions.table, or give "
                "the mapping another name"
            )

    async def _has_table(self, name: object, fields: dict[str, Any]) -> bool:
        """Return whether the table exists. Raises SettingsDiffer."""
        from dynamo_client._requests.existing_tables import compare_settings, require_same

        if not isinstance(name, str) or name not in await self.tables():
            return False
        require_same(name, compare_settings(self.view().table(name), fields))
        self._warn_of_ignored(name, fields)
        return True

    async def _is_only_transactional(self, name: object) -> bool:
        """Raises UnknownTable if the name may mean a plain table that is gone, as in a retry."""
        if not isinstance(name, str) or name in self.view().by_name:
            return False
        router = self._router_for_request()
        await router.refresh()
        tables = router.view.by_name
        if name in tables or not {CATALOG, name_items(name)} <= tables.keys():
            return False
        if tables[name_items(name)].id not in router.view.solely_named:
            raise UnknownTable(
                f"there is no plain table {name}, which may already be dropped; to drop the "
                "transactional table of that name, call db.transactions.drop_table"
            )
        return True

    async def _find_owner(self, items: object) -> str | None:
        """Return the transactional table whose items are in this table, if any."""
        if not (isinstance(items, str) and items.startswith(ITEMS_PREFIX)):
            return None
        names = await self.transactions.list_tables()
        return next((name for name in names if name_items(name) == items), None)

    async def _require_room(self, name: object, fields: dict[str, Any]) -> None:
        """Refuse to spread a strong table onto full disks, where its reads would fail too."""
        table = self.view().by_name.get(name) if isinstance(name, str) else None
        if table is None or not table.is_strong:
            return
        gaining = admin.list_gaining_nodes(table, fields, self.view().rings)
        nodes = (await self.status())["nodes"] if gaining else {}
        if full := [node for node in nodes if node in gaining and nodes[node]["state"] == "full"]:
            change = "move" if fields.get("regions") else "raise the N of"
            raise InvalidRequest(
                f"cannot {change} {name}: {', '.join(full)} cannot store more; make room"
            )

    async def _change_table(
        self, action: str, name: str, fields: dict[str, Any], timeout_ms: float
    ) -> None:
        await admin.change_table(self._router_for_request(), action, name, fields, timeout_ms)
        await self._lookup.wait_for_propagation()
        self._warn_of_ignored(name, fields)

    def _warn_of_ignored(self, name: str, fields: dict[str, Any]) -> None:
        table = self.view().by_name.get(name)
        if table is not None and (warning := describe_ignored(table, fields)):
            warnings.warn(warning, IgnoredSetting, stacklevel=4)

    def _find_table(self, name: str, is_expected: Callable[[TableConfig], bool]) -> TableConfig:
        """Refresh a stale view if it lacks the table, or has one that may have been replaced."""
        known = self.view().by_name.get(name)
        if known is not None and (is_expected(known) or not self._lookup.is_on_loop):
            return known
        is_current = self._lookup.refresh_if_stale()
        try:
            return self.view().table(name)
        except UnknownTable as error:
            if is_current:
                raise
            remedy = "if it is new, `await db.require_table(name)` first"
            raise UnknownTable(f"{error}; the nodes could not be asked, so {remedy}") from None

    def _choose_timeout_ms(self, timeout_ms: float | None) -> float:
        return self._timeout_ms if timeout_ms is None else as_timeout_ms(timeout_ms)

    def _choose_codec(self, table: TableConfig, codec: Codec | None) -> Codec:
        codec = check_codec(codec or (self._codec if table.codec is None else CODECS[table.codec]))
        written = name_format(codec)
        if table.codec not in (None, written) and written in ("msgpack", "json"):
            raise InvalidRequest(
                f"{table.name} records the codec {table.codec}, but {codec.name} writes "
                f"{written}; omit the codec"
            )
        return codec

    def _table(
        self,
        operations: ItemOperations,
        name: str,
        codec: Codec | None,
        strict: bool,
        merge: Merge | None,
        cache: ReadCache | None = None,
    ) -> Table:
        config = self._find_table(name, lambda known: not known.is_strong)
        codec, timeout_ms = self._choose_codec(config, codec), self._timeout_ms
        if config.is_strong:
            raise InvalidRequest(f"{name} is a strong table; open it with db.strong")
        if type(strict) is not bool:
            raise InvalidRequest(f"strict must be True or False, not {strict!r}")
        check_merge(config, merge)
        documents = config.conflict_rule == "crdt"
        kind = InternalTable if holds_rows(name) and CATALOG in self.view().by_name else Table
        return kind(
            operations,
            config.id,
            name,
            codec,
            timeout_ms,
            strict,
            documents=documents,
            is_lww=config.conflict_rule == "lww",
            merge=merge,
            has_ttl=lambda: bool(self.view().table_by_id(config.id).ttl_ms),
            renewal=TtlRenewal(self._require_router(), config.id),
            cached=self._open_cache(
                cache, config.name, config.id, strict=strict, is_crdt=documents
            ),
        )

    def _open_cache(
        self,
        cache: ReadCache | None,
        name: str,
        id: TableId | str,
        *,
        strict: bool = False,
        is_crdt: bool = False,
    ) -> CachedReads | None:
        check_cache(cache)
        if cache is None or self._session is not None:
            return None
        assert self._operations is not None, "the database is open"
        return CachedReads(cache, self, self._operations, name, id, strict=strict, is_crdt=is_crdt)

    async def _attach(self) -> Attachment | None:
        """Keep the embedded store, if there is one, running until this connection closes."""
        if self._embedded is None:
            return None
        if find_green_selector_module() is not None:
            raise InvalidRequest(
                "an embedded store needs real threads, which gevent or eventlet has patched; "
                "serve the directory with `dynamo-node up --nodes 1`"
            )
        return await self._stack.enter_async_context(self._embedded.attach())

    async def _connect(self) -> Router:
        """Connect to the seeds, fetch the cluster view and start refreshing it."""
        calls, clock = Calls(), ClusterClock()
        credentials = None if self._tls is None else Credentials(self._tls)
        links = ConnectionPool(
            calls,
            self._cluster,
            self._connect_timeout_ms,
            credentials,
            self._access_key,
            next(iter(self._regions), ""),
            await self._attach(),
        )
        if self._tracing:
            from dynamo_client._cluster.tracing import CallTracer

            calls.tracer = CallTracer(untraced=(DirectCall, TurnCall))
            links.prepare_link = calls.tracer.attach
        self._guard = ForkGuard(calls, links)
        await self._stack.enter_async_context(links)
        self._stack.callback(calls.stop, CLOSED)
        view = await fetch_first_view(self._seeds, links, calls, clock, self._connect_timeout_ms)
        router = Router(calls, links, clock, view, Regions(self._regions))
        self._stack.push_async_callback(router.close)
        if links.embedded is None or links.is_shared:  # an exclusive store pauses with its client
            self._stack.push_async_callback(Resumption(router).close)
        freshness = asyncio.get_running_loop().create_task(router.keep_fresh(), name="freshness")
        self._stack.push_async_callback(cancel_and_wait, freshness)
        monitor = RegionMonitor(router)
        self._stack.push_async_callback(monitor.close)
        await monitor.choose_region()
        vote = None
        if len(self._seeds) > 1 and not self._cluster:
            vote = SeedVote(links)
            self._stack.push_async_callback(vote.close)
        await wait_for_dials(router)
        if vote is not None and (cluster := await vote.decide()) != links.cluster:
            await self._stack.aclose()
            self._cluster = cluster
            return await self._connect()
        await catch_up(router, self._connect_timeout_ms)
        await check_listed_regions(router, self._connect_timeout_ms)
        if router.view.ring.slots != view.ring.slots:  # the first seed's regions were outdated
            await monitor.choose_region()
            await wait_for_dials(router)
        monitor.start()
        if clock.is_in_doubt and len(router.view.rings.members) > 1:
            await router.sample_clocks()
        return router

    async def _request_all(
        self, kind: int, timeout_ms: float | None, *body: object
    ) -> dict[str, Any]:
        """Return each member's response to a status-like request, by node name."""
        timeout_ms = self._choose_timeout_ms(timeout_ms)
        await self._router_for_request().calls.wait_until_resumed(timeout_ms)
        view = self.view()
        names = [node for node in view.rings.members if node in view.addresses]
        responses = await asyncio.gather(
            *(self._node_status(name, kind, timeout_ms, body) for name in names)
        )
        return {
            name: {"address": self._describe_address(view.addresses[name]), **response}
            for name, response in zip(names, responses, strict=True)
        }

    def _describe_address(self, address: tuple[str, int]) -> str:
        return format_address(*address) if self._embedded is None else "embedded"

    async def ask(
        self, node: NodeId, kind: int, wanted: int, *body: object, timeout_ms: float | None = None
    ) -> Any:
        """Send a request to one specific member and return its response, of kind `wanted`.

        Raises Unavailable, or the error that the node returns.
        """
        router = self._router_for_request()
        peer, timeout_ms = router.peer(node), timeout_ms or self._timeout_ms
        if peer is not None:
            peer = await router.relays.reach(peer, timeout_ms)
        if peer is None or peer.link is None:
            reason = "not linked" if peer is None else peer.reason or "no link yet"
            raise Failure(Code.NOT_SERVING, reason).error()
        deadline_ms = router.calls.now_ms() + timeout_ms
        return await DirectCall(router.calls, peer, kind, wanted, deadline_ms, body).fetch()

    async def _node_status(
        self, node: NodeId, kind: int, timeout_ms: float | None, body: tuple[object, ...]
    ) -> dict[str, Any]:
        try:
            response = await self.ask(node, kind, STATUS_RESPONSE, *body, timeout_ms=timeout_ms)
        except Unavailable as error:
            return {"state": "unreachable", "reason": error.failure.message}
        status: dict[str, Any] = response.status
        return status

    def _router_for_request(self) -> Router:
        router = self._require_router()
        router.calls.require_usable()
        return router

    def _reset_requests(self) -> None:
        """Repair the state that requests share, after a blocking caller was interrupted in it."""
        router = self._require_router()
        assert self._operations is not None, "the database is open"
        for part in router.calls, router.links, router.slow_nodes, self._operations._in_flight:
            part.reset()
        if self._transactions is not None:
            self._transactions._engines.replace_local()

    def _require_router(self) -> Router:
        if self._router is None:
            raise Closed("the database is not open; use `async with connect(...) as db`")
        if self._router.calls.failure == FORKED:
            raise Closed(FORKED.message)
        if self._router.calls.failure is not None:
            raise Closed("the database was closed; connect again")
        return self._router


def _refuse_transactional(call: str, fields: dict[str, Any]) -> None:
    named = sorted(fields.keys() & {"indexes", "change_log", "expiry", "metadata"})
    if named or fields.get("conflict_rule") == "transactional":
        what = named[0] if named else "that conflict rule"
        raise InvalidRequest(f"{what} is for transactional tables; call db.transactions.{call}")


def _parse_access_key(key: str | AccessKey | None, *, has_tls: bool) -> AccessKey | None:
    if not isinstance(key, str | AccessKey | None):
        raise InvalidRequest(f"access_key is a {type(key).__name__}; pass ID:SECRET as a str")
    if key and not has_tls:
        raise InvalidRequest("an access key is only sent over TLS; set DYNAMO_TLS_CA or pass tls")
    return AccessKey.parse(key) if key and isinstance(key, str) else key or None


def _parse_fingerprint(cluster: str | bytes | None) -> bytes:
    if cluster is None:
        return b""
    try:
        return bytes.fromhex(cluster) if isinstance(cluster, str) else bytes(cluster)
    except ValueError:
        raise InvalidRequest(
            f"{cluster!r} is not a cluster fingerprint; copy it from `dynamo status`"
        ) from None
