"""`db.transactions`: the catalog, transactions, change logs and maintenance."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Never, get_args

from dynamo.codecs.codec import MaybeV, V
from dynamo.errors import AccessDenied, InvalidRequest, UnknownTable, reraise_interrupt
from dynamo.model.system_tables import ITEMS_PREFIX, is_internal
from dynamo.model.transactional_regions import Regions
from dynamo.security.token_scopes import make_private
from dynamo.security.transactional import QUALIFIER, list_names, list_readers, qualify
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.commit import CommitRequest, Target
from dynamo.transactions.errors import TableExists, TransactionConflict, UnknownIndex
from dynamo.transactions.schema import (
    BackfillProgress,
    Field,
    Index,
    LogInfo,
    TableInfo,
    TableRegions,
    TableSpec,
    check_name,
    normalize_regions,
    normalize_spec,
)
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.port import Store
from dynamo.transactions.tables import ACTIONS_MAX, EngineTables, needs_backfill
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo.transactions.upkeep.maintainer import sweep_all
from dynamo.transactions.values import LogPage, Written
from dynamo.util.builtin_types import is_integer, to_builtin
from dynamo_client._requests.arguments import as_flag, as_key, as_timeout_ms
from dynamo_client._requests.callbacks import Deferred, run_deferred
from dynamo_client._requests.contention.contender import ContentionHistory
from dynamo_client._requests.existing_tables import compare_specs, require_same
from dynamo_client.caching.own_writes import CACHED_SINCE_S, invalidate_table, record_write
from dynamo_client.caching.read_cache import ReadCache
from dynamo_client.caching.reads import CachedReads
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.security import AccessLevel, Security
from dynamo_client.table import Key
from dynamo_client.transactions.attempts import TransactionAttempts
from dynamo_client.transactions.direct_grants import (
    Conversion,
    plan_conversion,
)
from dynamo_client.transactions.engines import Engines
from dynamo_client.transactions.fingerprints import compute_fingerprint
from dynamo_client.transactions.optimistic import Action, AnyTable, Transaction, require_table
from dynamo_client.transactions.remote import TABLE_CHANGE_MS, Transport
from dynamo_client.transactions.table import TransactionalTable
from dynamo_client.unsupported import TRANSACTIONAL, refuse_options

TIMEOUT_MS = 5000.0
"""The least default timeout: a write may have to wait until a dead client's intent is overdue."""
MOVE_POLL_S = 0.25

ItemName = tuple[AnyTable, Key] | tuple[AnyTable, Key, Key]


class Transactions:
    """The transactional tables of one connection. Each request may take `timeout_ms`."""

    def __init__(
        self,
        store: Store,
        security: Security | None = None,
        timeout_ms: float = TIMEOUT_MS,
        transport: Transport | None = None,
        *,
        open_cache: Callable[[ReadCache, str, str], CachedReads | None] | None = None,
        contention: ContentionHistory | None = None,
    ) -> None:
        self.timeout_ms = max(timeout_ms, TIMEOUT_MS)
        self._engines = Engines(store, transport)
        self._security = security
        self._open_cache = open_cache
        self._contention = contention

    def _recall_table(self, name: str) -> TableInfo | None:
        """Return an entry of up to 1 s ago, if this client has one."""
        local = self._engines.find_local()
        table = local and local.engine.catalog.recall(name)
        return table.info if table else None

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
        ref = TableRef(table.name, table.id) if isinstance(table, TableInfo) else TableRef(table)
        check_name(ref.name)
        cached = None
        if cache is not None and self._open_cache is not None:
            cached = self._open_cache(
                cache, QUALIFIER + ref.name, f"{to_builtin(ref.name)}/{ref.id}"
            )
        return TransactionalTable(self, ref, MSGPACK if codec is None else codec, cached)

    async def create_table(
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
        spec = TableSpec(tuple(indexes), change_log, expiry, metadata)
        placed = () if regions is None else normalize_regions(regions)
        if as_flag("exist_ok", exist_ok) and (info := await self._find_same(name, spec, placed)):
            return info
        tables = await self._engines.choose()
        try:
            return await tables.create(name, spec, placed)
        except TableExists:  # perhaps another process was first
            if exist_ok and (info := await self._find_same(name, spec, placed)):
                return info
            raise

    async def move_table(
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
        check_name(name)
        tables = await self._engines.choose()
        await tables.move(name, normalize_regions(regions))
        while (found := await self.describe_regions(name)).is_moving and wait:
            await asyncio.sleep(MOVE_POLL_S)
        return found

    async def describe_regions(self, name: str) -> TableRegions:
        """Return where a table is kept, and whether it is moving. Raises UnknownTable.

        `name`: the table's name.
        """
        check_name(name)
        tables = await self._engines.choose()
        return await tables.describe_regions(name, self._start())

    async def describe_table(self, name: str, *, cached: bool = False) -> TableInfo:
        """Return a table's entry; with `cached`, one up to 1 s old. Raises UnknownTable.

        `name`: the table's name.
        `cached`: True to accept a recently read entry, which can save a request.
        """
        if cached and isinstance(name, str) and (info := self._recall_table(name)):
            return info
        tables = await self._engines.choose()
        return await tables.describe(name, cached, self._start())

    async def list_tables(self) -> list[str]:
        """Return the names of the transactional tables on which the user has a grant, sorted.

        During a restore of the cluster, it lists the tables that will exist afterwards.
        """
        tables = await self._engines.choose()
        return await tables.list_names(self._start())

    async def alter_table(
        self,
        name: str,
        change: Callable[[TableSpec], TableSpec | Awaitable[TableSpec]],
        *,
        wait: bool = True,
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
        tables = await self._engines.choose()
        try:
            info = await self._run_deferred(partial(tables.alter, name, Deferred(change)))
        finally:
            invalidate_table(f"{QUALIFIER}{to_builtin(name)}")  # its expiry field may have changed
        if not needs_backfill(info):
            return info
        await tables.fill(info, wait=wait)
        return await self.describe_table(name) if wait else info

    async def measure_backfill(self, name: str) -> BackfillProgress | None:
        """Return the progress of a table's backfill. Raises UnknownTable.

        A backfill visits every item after an index or a change log is added. The result is None if
        the table needs no backfill, or if no node has reported its progress yet.

        `name`: the table's name.
        """
        tables = await self._engines.choose()
        return await tables.measure_backfill(name, self._start())

    async def create_index(self, table: str, index: Index, *, wait: bool = True) -> TableInfo:
        """Add an index while the table is in use, as `alter_table` does.

        `table`: the table's name.
        `index`: the new index's name and fields.
        `wait`: False to return while the index is still being built.
        """
        return await self.alter_table(
            table, lambda spec: spec._replace(indexes=(*spec.indexes, index)), wait=wait
        )

    async def drop_index(self, table: str, index: str) -> TableInfo:
        """Remove an index; its rows are deleted in the background. Raises UnknownIndex.

        `table`: the table's name.
        `index`: the index's name.
        """

        def remove(spec: TableSpec) -> TableSpec:
            kept = tuple(each for each in spec.indexes if each.name != index)
            if kept == spec.indexes:
                raise UnknownIndex(f"{table} has no index {index!r}; see describe_table")
            return spec._replace(indexes=kept)

        tables = await self._engines.choose()
        return await tables.alter(table, remove)

    async def drop_table(
        self,
        name: str,
        *,
        check: Callable[[TableInfo], Awaitable[None] | None] | None = None,
        readers: bytes = b"",
    ) -> TableInfo:
        """Drop a table unless `check` raises. Its change log stays readable for a day.

        `name`: the table's name.
        `check`: gets the table's `TableInfo`, and may raise to prevent the drop.
        `readers`: opaque bytes that are stored in `LogInfo.readers`. A service that controls access
          to the change log can use them to record who may still read the log after the drop.

        Raises InvalidRequest if a DynamoDB table has deletion protection or recovery on.
        """
        if not isinstance(readers, bytes):
            raise InvalidRequest(f"readers must be bytes, not {type(readers).__name__}")
        tables = await self._engines.choose()
        if not readers and isinstance(tables, EngineTables):
            readers = await self._list_readers(name)
        deferred = None if check is None else Deferred(check)
        try:
            return await self._run_deferred(partial(tables.drop, name, deferred, readers))
        finally:
            invalidate_table(f"{QUALIFIER}{to_builtin(name)}")

    async def write(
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
        `fingerprint`: bytes that identify the request. Reusing a token with another fingerprint
          raises TokenMismatch. By default it covers the items, the functions' code, and the plain
          data that they use. A function that uses any other object needs one.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.
        """
        actions = list(actions)
        if not all(isinstance(action, Action) for action in actions):
            raise InvalidRequest("each action must be an Action(table, key, fn, sort_key)")
        if not isinstance(token, str | None) or not isinstance(fingerprint, bytes):
            raise InvalidRequest("token must be a str or None, and fingerprint must be bytes")
        items = [(each.table, each.key, each.sort_key) for each in actions]
        (opened, targets), deadline_ms = self._parse_items(items), self._start(timeout_ms)
        if token and not fingerprint:
            fingerprint = compute_fingerprint(targets, [each.fn for each in actions])
        updates = [table._defer(each.fn) for table, each in zip(opened, actions, strict=True)]
        request = CommitRequest(targets, updates)
        for table in {each.name: each for each in opened if each._conversion.hides_fields}.values():
            await table._require_no_fields(deadline_ms)
        if token:
            digests = map(layout.compute_digest, (as_key(token), fingerprint))
            request = CommitRequest(targets, request.updates, *digests)
        tables = await self._engines.choose()
        if token and self._engines.user:  # its first attempt may precede a grant of `admin`
            request = request._replace(alias=make_private(request.token, self._engines.user))
        write = partial(tables.write, request, deadline_ms)
        try:
            results = await self._run_deferred(write, deadline_ms)
        finally:
            for ref, key, sort_key in targets if CACHED_SINCE_S else ():
                record_write(QUALIFIER + ref.name, key, sort_key)
        if results is None:
            return None
        return [
            table._conversion.load_written(each)
            for table, each in zip(opened, results, strict=True)
        ]

    async def read(
        self, items: Iterable[ItemName], *, timeout_ms: float | None = None
    ) -> list[Any]:
        """Return the values that up to 100 (table, key[, sort key]) had at one moment.

        `items`: the items to read, with tables from `db.transactions.table`. The results have the
          same order, and None stands for a missing item.
        `timeout_ms`: the time limit; by default the connection's timeout or 5 s, whichever is
          longer.

        Raises TransactionCancelled if concurrent writes keep changing the items.
        """
        opened, targets = self._parse_items(list(items))
        tables = await self._engines.choose()
        values = await tables.read(targets, self._start(timeout_ms))
        return [table._conversion.load(each) for table, each in zip(opened, values, strict=True)]

    async def transact[T](
        self, fn: Callable[[Transaction], Awaitable[T]], *, timeout_ms: float | None = None
    ) -> T:
        """Run `fn` as a serializable transaction, again after a conflict, and return its result.

        `fn`: reads and writes through the `Transaction` that it is given. It runs again after a
          conflict, so it must have no other side effects.
        `timeout_ms`: the time limit of each read and of each commit. Once this time has passed
          since the call began, a conflict no longer starts another run of `fn`. The default is the
          connection's timeout or 5 s, whichever is longer.

        An exception from `fn` is passed on to the caller. If conflicts continue until the timeout,
        the call raises TransactionConflict. In both cases, nothing was written.
        """
        attempts = self._begin_attempts(timeout_ms)
        try:
            while True:
                transaction = Transaction(timeout_ms, self, attempts)
                try:
                    result = await fn(transaction)
                except Exception as error:
                    reraise_interrupt(error)
                    if (
                        await transaction._is_current()
                    ):  # else values that never coexisted may be why
                        raise
                else:
                    if await transaction._commit():
                        return result
                if not await attempts.wait_after_conflict(transaction._conflicted):
                    raise TransactionConflict()
        finally:
            attempts.finish()

    async def list_logs(self, table: str | None = None) -> list[LogInfo]:
        """Return the change logs of one or all tables, including those closed within a day.

        `table`: a table's name; by default all tables.
        """
        tables = await self._engines.choose()
        return await tables.list_logs(table, self._start())

    async def read_log(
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
        if not is_integer(limit) or limit < 1:
            raise InvalidRequest(f"limit must be a positive integer, got {limit!r}")
        deadline_ms = self._start(timeout_ms)
        tables = await self._engines.choose()
        return await tables.read_log(log, shard, after, limit, deadline_ms)

    async def log_position(self, log: LogInfo, shard: int) -> int:
        """Return the sequence number of a shard's newest record, or 0.

        `log`: a change log, from `TableInfo.log` or `list_logs`.
        `shard`: the shard's number, from 0 to `log.shards` - 1.
        """
        tables = await self._engines.choose()
        return await tables.find_log_end(log, shard, self._start())

    async def maintain(self, *, interval_ms: float = 30_000) -> None:
        """Sweep all tables and finish interrupted table changes, until cancelled.

        A sweep does one table's background work; see `sweep`. The nodes do this work themselves,
        so no program needs to call it.

        `interval_ms`: the time between sweeps. Lowering it makes expiry faster.
        """
        if not isinstance(interval_ms, int | float) or not interval_ms > 0:
            raise InvalidRequest(f"interval_ms must be above 0, not {interval_ms!r}")
        while True:
            await sweep_all(self._engines.renew_local().engine)
            await asyncio.sleep(interval_ms / 1000)

    async def sweep(self, table: str) -> None:
        """Do all of one table's background work now.

        That work builds new indexes, finishes interrupted transactions, publishes pending changes,
        and deletes expired items and obsolete index rows.

        `table`: the table's name.
        """
        check_name(table)
        tables = await self._engines.choose()
        await tables.sweep(table)

    async def flush(self) -> None:
        """Wait for this client's background work, such as publishing its changes."""
        await self._engines.flush(self.timeout_ms)

    async def grant(self, role: str, table: str, access: AccessLevel) -> None:
        """Let a role read, write or administer a table, but no plain table of the same name.

        A dropped table's change log stays readable for a day under the table's name. If the role
        had no grant on this name before, the call first erases such logs, so that the role cannot
        read an earlier table's data.

        `role`: the name of an existing role.
        `table`: the table's name.
        `access`: `read`, `write` or `admin`. Each includes the ones before it.
        """
        check_name(table)
        assert self._security is not None, "a connection has a security interface"
        store = self._renew_store()
        name = qualify(table, [table] if await store.find_table(table, refresh=True) else [])
        lifecycle = TableLifecycle(self._engines.renew_local().engine)
        held = (await self._security.describe())["roles"].get(role)
        if (
            held is not None
            and access in get_args(AccessLevel)
            and not _covers_log(held, table, name)
        ):
            await lifecycle.erase_former_logs(table)
        await self._security.grant(role, access, name)
        await lifecycle.create_shared()

    async def convert_grants(self, *, dry_run: bool = False) -> list[Conversion]:
        """Replace all grants on `tx` tables with grants on the transactional tables' own names.

        If the call is interrupted, repeat it.

        `dry_run`: True to return the planned conversions without applying them.
        """
        assert self._security is not None, "a connection has a security interface"
        security, store = self._security, self._renew_store()
        roles = (await security.describe())["roles"]
        granted = {grant["table"] for grants in roles.values() for grant in grants}
        if not any(map(is_internal, granted)):
            return []
        known = await self.list_tables()
        names = {*known, *granted, *(name.removeprefix(ITEMS_PREFIX) for name in granted)}
        plain = [name for name in sorted(names) if await store.find_table(name)]
        plans = plan_conversion(roles, plain, known)
        for role, added, removed in () if dry_run else plans:
            for access, table, prefix in added:
                await security.grant(role, access, table, prefix=prefix)
            # The grant on `tx-log` goes last, because it has a long table name in full.
            for access, table, prefix in sorted(removed, key=lambda one: one.table == layout.LOG):
                await security.revoke(role, access, table, prefix=prefix)
        return plans

    def use_nodes(self) -> None:
        """Make the nodes coordinate this connection's transactions, instead of the client library.

        The nodes always do so for a user who lacks the `admin` grant on all tables (`*`).
        """
        self._engines.uses_nodes = True

    async def _find_same(self, name: str, spec: TableSpec, regions: Regions) -> TableInfo | None:
        """Return the table if it is ready for use. Raises SettingsDiffer."""
        try:
            info = await self.describe_table(name)
        except UnknownTable:
            return None
        if info.state != "active":
            return None
        compared = compare_specs(info.spec, normalize_spec(spec))
        if regions:
            placed = (await self.describe_regions(name)).regions
            compared["regions"] = tuple(placed.items()), regions
        require_same(name, compared)
        return info

    def _parse_items(
        self, items: Sequence[ItemName]
    ) -> tuple[list[TransactionalTable], list[Target]]:
        if not 0 < len(items) <= ACTIONS_MAX:
            raise InvalidRequest(
                f"a transaction must have 1 to {ACTIONS_MAX} items, not {len(items)}"
            )
        tables, targets = [], []
        for item in items:
            if not isinstance(item, tuple) or len(item) not in (2, 3):
                raise InvalidRequest(f"expected (table, key[, sort key]), not {item!r:.100}")
            keys = layout.parse_keys(item[1], item[2] if len(item) == 3 else b"")
            tables.append(require_table(item[0], self))
            targets.append(Target(tables[-1]._ref, *keys))
        return tables, targets

    async def _list_readers(self, table: str) -> bytes:
        """Return who may read the table's log after a drop, as the service does."""
        if not (self._security and self._engines.user):
            return b""
        check_name(table)
        names = list_names(table, [table] if await self._renew_store().find_table(table) else [])
        with suppress(AccessDenied):
            return list_readers(await self._security.describe(), names)
        return b""

    def _renew_store(self) -> Store:
        """Return a store for lookups. No rewind before its first lookup supersedes it."""
        return self._engines.store.renew()

    def _start(self, timeout_ms: float | None = None) -> float:
        """Return the deadline of a request that starts now. Raises InvalidRequest."""
        duration_ms = self.timeout_ms if timeout_ms is None else as_timeout_ms(timeout_ms)
        return self._engines.store.now_ms() + duration_ms

    def _run_deferred[T](
        self, request: Callable[[], Awaitable[T]], deadline_ms: float | None = None
    ) -> Awaitable[T]:
        end_ms = self._start(TABLE_CHANGE_MS) if deadline_ms is None else deadline_ms
        return run_deferred(request, lambda: self._engines.store.now_ms() >= end_ms)

    def _begin_attempts(self, timeout_ms: float | None) -> TransactionAttempts:
        return TransactionAttempts(self._engines.store, self._contention, self._start(timeout_ms))


def _covers_log(grants: Iterable[dict[str, Any]], table: str, name: str) -> bool:
    prefix = layout.build_shared_key(table)
    return any(
        (grant["table"] in (layout.LOG, "*") and prefix.startswith(grant["prefix"]))
        or (grant["table"] in (name, QUALIFIER + table) and not grant["prefix"])
        for grant in grants
    )
