"""The methods of `EngineTables` on the nodes' transaction service.

An update function cannot be sent. The client runs it on the value that it has read, and commits the
result on the condition that the item still has that value; otherwise it reads again.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from dynamo.codecs.values import MSGPACK, encode_value
from dynamo.errors import InvalidRequest, Unavailable, reraise_interrupt
from dynamo.model.transactional_regions import Regions
from dynamo.operations.key_locks import KeyLocks
from dynamo.transactions.dynamodb.stored_items import Checked
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.commit import CommitRequest, Target
from dynamo.transactions.engine.ranges import RecordPage
from dynamo.transactions.engine.registers import ItemBackoff
from dynamo.transactions.engine.selection import Query, Scan
from dynamo.transactions.errors import (
    ConditionFailed,
    TableChanged,
    TransactionCancelled,
    TransactionConflict,
)
from dynamo.transactions.schema import (
    BackfillProgress,
    LogInfo,
    TableInfo,
    TableRegions,
    TableSpec,
    check_name,
    normalize_spec,
)
from dynamo.transactions.service import requests
from dynamo.transactions.service.requests import Change, Item, Outcome, Reason, decode, encode
from dynamo.transactions.service.wire import build_error
from dynamo.transactions.storage.port import Store
from dynamo.transactions.tables import needs_backfill
from dynamo.transactions.upkeep.backfill import check_progress
from dynamo.transactions.values import (
    KEEP,
    LogPage,
    Record,
    Replace,
    Unchecked,
    Update,
    Written,
    WrittenWithoutOld,
)
from dynamo_client.transactions.remote_commit import RemoteCommit

TABLE_CHANGE_MS = 120_000.0
"""The time for creating, altering or dropping a table, and for starting a sweep."""
BACKFILL_POLL_S = 0.2
_NO_ETAG = b"none"
"""No item has this etag."""


class Transport(Protocol):
    may_be_needed: bool
    """False if `is_needed` never holds."""
    user: str
    """The connection's user as the last `is_needed` found it, or "" without one."""

    async def is_needed(self) -> bool:
        """Return whether to use the service instead of the client's own engine."""

    async def call(self, request: requests.Request, reply_type: Any, deadline_ms: float) -> Any:
        """Return the service's reply. Raises DynamoError."""


class _Proposal(NamedTuple):
    """The change that an update function asks for, or the error with which it refuses `old`."""

    change: Change
    old: bytes | None
    error: Exception | None = None


class RemoteTables:
    def __init__(self, transport: Transport, clock: Store) -> None:
        self._call, self._clock, self._locks = transport.call, clock, KeyLocks()
        self._has_written = False

    async def get(self, target: Target, deadline_ms: float) -> Any:
        return decode(await self._fetch(target, deadline_ms))

    async def update(self, target: Target, fn: Update, deadline_ms: float) -> Written:
        try:
            if isinstance(fn, Replace):
                return await self._replace(target, fn.value, deadline_ms)
            written = await self.write(CommitRequest([target], [fn]), deadline_ms)
            assert written is not None, "only a token is replayed"
            return written[0]
        except TransactionCancelled as cancelled:
            cause = cancelled.reasons[0] or cancelled
        raise cause

    async def write(self, request: CommitRequest, deadline_ms: float) -> list[Written] | None:
        names = sorted(
            {(0, f"{ref.name}/".encode() + key, sort) for ref, key, sort in request.targets}
        )
        if len(names) < len(request.targets):
            raise InvalidRequest("a transaction has two actions on one item; combine them")
        async with AsyncExitStack() as locks:
            for name in names:  # spares this client its own conflicts
                left_ms = deadline_ms - self._clock.now_ms()
                await locks.enter_async_context(self._locks.take(name, left_ms))
            return await self._commit(request, deadline_ms)

    async def read(self, targets: Sequence[Target], deadline_ms: float) -> list[Any]:
        request = requests.Read(tuple(map(_name_item, targets)))
        outcome: Outcome = await self._call(request, Outcome, deadline_ms)
        if outcome.reasons:
            raise TransactionCancelled([*map(_build_reason, outcome.reasons)])
        return [*map(decode, outcome.values)]

    async def read_page(
        self,
        ref: TableRef,
        selection: Query | Scan,
        after: Record | None,
        size: int,
        deadline_ms: float,
    ) -> RecordPage:
        select: Callable[..., requests.Select] = partial(
            requests.Select, ref.name, table_id=ref.id, index=selection.index
        )
        if isinstance(selection, Scan):
            select = partial(select, segment=selection.segment, segments=selection.segments)
        else:
            pack = partial(encode_value, MSGPACK)
            bounds = {name: pack(bound) for name, bound in selection.bounds.items()}
            key, reverse = pack(selection.key), selection.reverse
            select = partial(select, key=key, bounds=bounds, reverse=reverse)

        async def read(last: requests.Row | None, size: int, deadline_ms: float) -> RecordPage:
            page = await self._call(select(size, after=last), requests.Rows, deadline_ms)
            records = [Record(row.key, row.sort_key, decode(row.value)) for row in page.rows]
            following = page.after and partial(read, page.after)
            end = None
            if page.after and not records:
                end = Record(page.after.key, page.after.sort_key, decode(page.after.value))
            return RecordPage(records, following, page.order, page.fields, end)

        value = encode(after.value) if after and selection.index is not None else None
        last = after and requests.Row(after.key, after.sort_key, value)
        return await read(last, size, deadline_ms)

    async def create(self, name: str, spec: TableSpec, regions: Regions = ()) -> TableInfo:
        check_name(name)
        return await self._change_table(requests.Create(name, _encode_spec(spec), regions))

    async def move(self, name: str, regions: Regions) -> TableInfo:
        return await self._change_table(requests.Move(name, regions))

    async def describe_regions(self, name: str, deadline_ms: float) -> TableRegions:
        request = requests.DescribeRegions(name)
        found: TableRegions = await self._call(request, TableRegions, deadline_ms)
        return found

    async def describe(self, name: str, cached: bool, deadline_ms: float) -> TableInfo:
        return requests.convert_info(await self._describe(name, cached, deadline_ms), decode)

    async def list_names(self, deadline_ms: float) -> list[str]:
        names: list[str] = await self._call(requests.ListTables(), list[str], deadline_ms)
        return names

    async def alter(self, name: str, change: Callable[[TableSpec], TableSpec]) -> TableInfo:
        return await self._change_current(
            name, lambda info, etag: requests.Alter(name, _encode_spec(change(info.spec)), etag)
        )

    async def fill(self, info: TableInfo, *, wait: bool) -> None:
        """Wait for the backfill, which the nodes run. Raises Unavailable if they cannot."""
        while wait and needs_backfill(await self._describe(info.name, False, self._start())):
            check_progress(info.name, await self.measure_backfill(info.name, self._start()))
            await asyncio.sleep(BACKFILL_POLL_S)

    async def measure_backfill(self, name: str, deadline_ms: float) -> BackfillProgress | None:
        check_name(name)
        request, reply_type = requests.MeasureBackfill(name), BackfillProgress | None
        progress: BackfillProgress | None = await self._call(request, reply_type, deadline_ms)
        return progress

    async def drop(
        self, name: str, check: Callable[[TableInfo], None] | None, readers: bytes
    ) -> TableInfo:
        def build(info: TableInfo, etag: bytes) -> requests.Drop:
            if check is not None and info.state != "deleting":
                check(info)
            return requests.Drop(name, etag, readers)

        return await self._change_current(name, build)

    async def list_logs(self, table: str | None, deadline_ms: float) -> list[LogInfo]:
        logs = await self._call(requests.ListLogs(table), list[LogInfo], deadline_ms)
        return [requests.convert_log(log, decode) for log in logs]

    async def read_log(
        self, log: LogInfo, shard: int, after: int | None, limit: int, deadline_ms: float
    ) -> LogPage:
        request = requests.ReadLog(log.table, log.id, shard, after, limit)
        page: LogPage = await self._call(request, LogPage, deadline_ms)
        records = [one._replace(old=decode(one.old), new=decode(one.new)) for one in page.records]
        return page._replace(records=records)

    async def find_log_end(self, log: LogInfo, shard: int, deadline_ms: float) -> int:
        request = requests.ReadLog(log.table, log.id, shard, from_end=True)
        page: LogPage = await self._call(request, LogPage, deadline_ms)
        return page.position

    async def sweep(self, name: str) -> None:
        await self._call(requests.Sweep(name), None, self._start())

    async def flush(self, deadline_ms: float) -> None:
        if self._has_written:
            with suppress(Unavailable):  # the other nodes finish what an unreachable one left
                await self._call(requests.Flush(), None, deadline_ms)

    async def _fetch(self, target: Target, deadline_ms: float) -> bytes | None:
        request = requests.Get(_name_item(target))
        payload: bytes | None = await self._call(request, bytes | None, deadline_ms)
        return payload

    async def _replace(self, target: Target, value: Any, deadline_ms: float) -> Written:
        new, commit = encode(value), self._begin_commit(deadline_ms)
        change = Change(_name_item(target), "put" if new else "delete", new, returns_old=True)
        with commit.keeping_outcome_open():
            outcome = await commit.send((change,), [WrittenWithoutOld(None, new)])
            if outcome.reasons:
                raise TransactionCancelled([*map(_build_reason, outcome.reasons)])
        return commit.find_replayed()[0] if outcome.is_replay else Written(outcome.values[0], new)

    async def _commit(self, request: CommitRequest, deadline_ms: float) -> list[Written] | None:
        targets, backoff = request.targets, ItemBackoff(self._clock, deadline_ms)
        commit = self._begin_commit(deadline_ms, request.token, request.fingerprint)
        with commit.keeping_outcome_open():
            while True:
                values = await run_all(self._fetch(target, deadline_ms) for target in targets)
                proposals = [*map(_propose, targets, request.updates, values, strict=False)]
                # With a token, a function may have refused the effect of its own earlier commit.
                if not commit.may_be_replayed and any(each.error for each in proposals):
                    raise TransactionCancelled([each.error for each in proposals])
                results = [
                    Written(old, old if change.action == "check" else change.value)
                    for change, old, _ in proposals
                ]
                outcome = await commit.send(tuple(each.change for each in proposals), results)
                if outcome.is_replay:
                    return None if request.token else commit.find_replayed()
                if not outcome.reasons:
                    return results
                reasons = [*map(_explain, proposals, outcome.reasons, strict=False)]
                is_final = any(not isinstance(each, TransactionConflict | None) for each in reasons)
                if is_final or any(each.error for each in proposals) or not await backoff.wait():
                    raise TransactionCancelled(reasons)

    def _begin_commit(
        self, deadline_ms: float, token: bytes = b"", fingerprint: bytes = b""
    ) -> RemoteCommit:
        async def write(request: requests.Write) -> Outcome:
            self._has_written = True
            outcome: Outcome = await self._call(request, Outcome, deadline_ms)
            return outcome

        return RemoteCommit(write, self._clock, deadline_ms, token, fingerprint)

    async def _describe(self, name: str, cached: bool, deadline_ms: float) -> TableInfo:
        check_name(name)
        info: TableInfo = await self._call(requests.Describe(name, cached), TableInfo, deadline_ms)
        return info

    async def _change_current(
        self, name: str, build: Callable[[TableInfo, bytes], requests.TableChange]
    ) -> TableInfo:
        backoff = ItemBackoff(self._clock, self._start())
        while True:
            info = await self._describe(name, False, self._start())
            etag = requests.compute_spec_etag(info.spec, info.id)
            request = build(requests.convert_info(info, decode), etag)
            try:
                return await self._change_table(request)
            except TableChanged:
                if not await backoff.wait():
                    raise

    async def _change_table(self, request: requests.TableChange) -> TableInfo:
        return requests.convert_info(await self._call(request, TableInfo, self._start()), decode)

    def _start(self) -> float:
        return self._clock.now_ms() + TABLE_CHANGE_MS


def _name_item(target: Target) -> Item:
    return Item(target.table.name, target.key, target.sort_key, target.table.id)


def _encode_spec(spec: TableSpec) -> TableSpec:
    return requests.convert_spec(normalize_spec(spec), encode)


def _propose(target: Target, fn: Update, old: bytes | None) -> _Proposal:
    item, etag = _name_item(target), requests.compute_etag(old)
    try:
        value = fn(decode(old))
        if value is KEEP:
            return _Proposal(Change(item, "check", etag=etag), old)
        new = encode(value.value if type(value) in (Checked, Unchecked) else value)
    except Exception as error:
        reraise_interrupt(error)
        return _Proposal(Change(item, "check", etag=_NO_ETAG), old, error)
    return _Proposal(Change(item, "put" if new else "delete", new, etag), old)


def _explain(proposal: _Proposal, reason: Reason | None) -> Exception | None:
    if proposal.error is None and reason and reason.kind == ConditionFailed.kind:
        return TransactionConflict()
    return proposal.error or _build_reason(reason)


def _build_reason(reason: Reason | None) -> Exception | None:
    return None if reason is None else build_error(reason.kind, reason.message)
