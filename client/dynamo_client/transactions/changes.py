"""The iterator that `TransactionalTable.watch` returns. It polls the shards of the change log.

Invariant: the cursor holds, for each shard, a position up to which every wanted record was taken.
An item is in one shard, so its changes arrive in order.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from math import gcd
from typing import Any, Self

import msgspec

from dynamo.codecs.codec import V
from dynamo.errors import AccessDenied, CursorTooOld, InvalidRequest, Unavailable, UnknownTable
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.engine.catalog import TableRef, unknown_table
from dynamo.transactions.engine.change_log import hash_for_shard
from dynamo.transactions.errors import TableNotReady, TransactionConflict
from dynamo.transactions.expiry import find_expiry_ms
from dynamo.transactions.schema import LogInfo, TableInfo, TableSpec
from dynamo.transactions.storage.layout import shorten_key
from dynamo.transactions.tables import EngineTables
from dynamo.transactions.values import LogRecord
from dynamo_client.item import Entry
from dynamo_client.streams.group import SliceFilter
from dynamo_client.streams.waiting import ChangeSource
from dynamo_client.transactions.conversion import Conversion
from dynamo_client.transactions.records import Records
from dynamo_client.transactions.remote import RemoteTables

PAGE_RECORDS = 100
"""Records per shard and poll. Raising it saves requests in a backlog, and holds more values."""
FIRST_PAUSE_S, LAST_PAUSE_S = 0.02, 0.25
"""The pause after an idle poll doubles within these. Raising them saves reads and adds delay."""
_EXISTING = -1
"""The shard of an item that was scanned."""


class TransactionalChange(Entry[V]):
    """An item after a write. A deleted item has no values."""

    __slots__ = ("_conversion", "_old", "is_expiry", "time_ms", "version")

    def __init__(
        self, record: LogRecord, version: str, conversion: Conversion, expiry_ms: int = 0
    ) -> None:
        values = [] if record.new is None else [conversion.load(record.new)]
        super().__init__(record.key, record.sort_key, values, b"", expiry_ms)
        self._conversion, self._old = conversion, record.old
        self.version = version
        """Names the change, to recognize repeats after resuming. Empty for an existing item."""
        self.time_ms, self.is_expiry = record.time_ms, record.is_expiry

    @property
    def old(self) -> V | Any:
        """The value before the write. Raises CannotDecode.

        It is None if the write created the item, or if the item comes from the initial scan of
        `existing=True`.
        """
        return self._conversion.load(self._old)


class TransactionalChanges(ChangeSource[TransactionalChange[V]]):
    """An endless asynchronous iterator for one consumer. It can be resumed after an error."""

    def __init__(
        self,
        choose_tables: Callable[[], Awaitable[EngineTables | RemoteTables]],
        ref: TableRef,
        conversion: Conversion,
        *,
        cursor: bytes | None,
        existing: Records | None,
        start: Callable[[], float],
        wall_ms: Callable[[], int],
        patience_ms: float,
    ) -> None:
        """`existing` yields stored values, and `start` returns a new request's deadline.

        Raises InvalidRequest for a malformed cursor.
        """
        self._choose_tables, self._ref, self._conversion = choose_tables, ref, conversion
        self._start, self._patience_s = start, patience_ms / 1000
        self._wall_ms = wall_ms
        self._spec: TableSpec | None = None
        """The latest settings; None if the table was dropped before they were read."""
        self._log_id, self._taken = ("", []) if cursor is None else _parse_cursor(cursor)
        self._read, self._ends = [*self._taken], dict[int, int]()
        self._existing, self._slice = existing, SliceFilter(0, 1)
        self._buffer: deque[tuple[int, LogRecord]] = deque()
        self._has_ended = False

    @property
    def cursor(self) -> bytes | None:
        """An opaque position for `watch(cursor)`, valid in any process for 24 hours.

        It is None before `begin` and while existing items are being delivered.
        """
        if not self._log_id or self._existing is not None:
            return None
        return msgspec.msgpack.encode((self._log_id, self._taken))

    @property
    def left(self) -> int:
        """The consumer's lag: the changes that it has not taken, as of the last poll."""
        return sum(end - self._taken[shard] for shard, end in self._ends.items())

    @property
    def ready(self) -> bool:
        """Whether a change is buffered for `take`."""
        return bool(self._buffer)

    def only(self, wanted: SliceFilter) -> Self:
        """Skip the items outside a consumer group's slice. Call it before iterating."""
        self._slice = wanted
        return self

    async def begin(self) -> None:
        """Start the stream now rather than at the first iteration. No later write is missed.

        Raises InvalidRequest if the table has no change log.
        """
        if not self._log_id:
            self._log_id, self._taken = await self._retry(self._find_end, TableNotReady)
            self._read = [*self._taken]

    async def _fill(self) -> None:
        await self.begin()
        pause_s = FIRST_PAUSE_S
        while not self._buffer:
            if self._existing is not None:
                await self._retry(partial(self._copy, self._existing))
            elif not await self._retry(self._poll):
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, LAST_PAUSE_S)

    def take(self) -> TransactionalChange[V]:
        """Return the next buffered change. Raises CannotDecode, which skips that change."""
        shard, record = self._buffer.popleft()
        spec = self._spec
        expiry_ms = 0 if spec is None else find_expiry_ms(spec, record.new, self._wall_ms())
        if shard == _EXISTING:
            return TransactionalChange(record, "", self._conversion, expiry_ms)
        self._taken[shard] = record.sequence
        version = f"{self._log_id}/{shard}/{record.sequence}"
        return TransactionalChange(record, version, self._conversion, expiry_ms)

    async def _find_end(self) -> tuple[str, list[int]]:
        log, name = (await self._describe()).log, self._ref.name
        if log is None:
            raise InvalidRequest(
                f"{name} has no change log; call db.transactions.alter_table({name!r}, "
                "lambda spec: spec._replace(change_log=True))"
            )
        if log.state == "enabling":  # it may still miss changes
            raise TableNotReady(f"the change log of {name} is being enabled; raise patience_ms")
        return log.id, await self._read_ends(log, [*range(log.shards)])

    async def _copy(self, existing: Records) -> None:
        self._spec = self._spec or (await self._describe()).spec
        records = await existing.take_batch(PAGE_RECORDS)
        for key, sort_key, value in records:
            self._add(_EXISTING, LogRecord(0, key, sort_key, None, value, 0, False))
        if not records:
            self._existing = None

    async def _poll(self) -> bool:
        """Buffer the next records of each shard that has any; return whether one had."""
        self._taken = [*self._read]  # the buffer is empty, so the rest was not wanted
        log = await self._find_log()  # before the ends, which may grow until it is disabled
        common = gcd(log.shards, self._slice.slices)
        shards = [*range(self._slice.index % common, log.shards, common)]
        ends = dict(zip(shards, await self._read_ends(log, shards), strict=True))
        if any(end < self._read[shard] for shard, end in ends.items()):
            raise self._build_too_old()  # a restore has shortened the log
        self._ends = ends
        behind = [shard for shard in shards if ends[shard] > self._read[shard]]
        if not behind and log.state == "disabled":
            self._has_ended = True
            await self._describe()
            raise self._build_too_old()
        tables, deadline_ms = await self._choose_tables(), self._start()
        try:
            pages = await run_all(
                tables.read_log(log, shard, self._read[shard], PAGE_RECORDS, deadline_ms)
                for shard in behind
            )
        except CursorTooOld:
            raise self._build_too_old() from None
        if behind:
            with suppress(UnknownTable, AccessDenied):  # a dropped table's log stays readable
                info = await self._describe()
                self._spec = info.spec if info.id == log.table_id else self._spec
        for shard, page in zip(behind, pages, strict=True):
            self._read[shard], self._ends[shard] = page.position, max(page.position, ends[shard])
            for record in page.records:
                self._add(shard, record)
        return bool(behind)

    def _add(self, shard: int, record: LogRecord) -> None:
        if hash_for_shard(shorten_key(record.key)) % self._slice.slices == self._slice.index:
            self._buffer.append((shard, record))

    async def _describe(self) -> TableInfo:
        """Raises UnknownTable."""
        tables = await self._choose_tables()
        info = await tables.describe(self._ref.name, False, self._start())
        if info.state == "deleting" or self._ref.id not in (None, info.id):
            raise unknown_table(info.name)
        return info

    async def _find_log(self) -> LogInfo:
        tables = await self._choose_tables()
        for log in await tables.list_logs(self._ref.name, self._start()):
            if log.id == self._log_id and self._ref.id in (None, log.table_id):
                if log.shards != len(self._taken):
                    raise _build_invalid()
                return log
        await self._describe()
        raise self._build_too_old()

    async def _read_ends(self, log: LogInfo, shards: list[int]) -> list[int]:
        tables, deadline_ms = await self._choose_tables(), self._start()
        return await run_all(tables.find_log_end(log, shard, deadline_ms) for shard in shards)

    async def _retry[T](
        self, request: Callable[[], Awaitable[T]], *transient: type[Exception]
    ) -> T:
        clock = asyncio.get_running_loop().time
        deadline_s = 0.0  # set at the first failure, whose cause may be a pause of this process
        transient += Unavailable, TransactionConflict
        while True:
            try:
                return await request()
            except transient:
                deadline_s = deadline_s or clock() + self._patience_s
                if clock() >= deadline_s:
                    raise
            await asyncio.sleep(LAST_PAUSE_S)

    def _build_too_old(self) -> CursorTooOld:
        return CursorTooOld(
            f"the change log of {self._ref.name} does not have the changes after this cursor; "
            "watch again with existing=True"
        )


def _parse_cursor(cursor: bytes) -> tuple[str, list[int]]:
    try:
        log_id, positions = msgspec.msgpack.decode(cursor, type=tuple[str, list[int]])
    except msgspec.DecodeError, UnicodeDecodeError:
        raise _build_invalid() from None
    if not log_id or min(positions, default=-1) < 0:
        raise _build_invalid()
    return log_id, positions


def _build_invalid() -> InvalidRequest:
    return InvalidRequest("invalid cursor; pass one from a watch of this table, unchanged")
