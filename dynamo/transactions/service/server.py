"""Serves transactional tables to callers that have no access to the tables behind them.

Invariant: the engine skips authorization, so a request reaches it only after the caller was
admitted for every item that the request names. The service keeps nothing between requests: a node
that dies in a commit leaves what a dead client leaves.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from dynamo.errors import (
    Code,
    DynamoError,
    Failure,
    InvalidRequest,
    OutcomeUnknown,
    UnknownTable,
    ValueTooLarge,
)
from dynamo.messages.permissions import Access, Need
from dynamo.protocol import PROTOCOL_MAX, V_BOOKMARKS
from dynamo.records.expiry_times import NEVER
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.bookmarks import is_bookmark, parse_position
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.commit import CommitRequest, Target
from dynamo.transactions.engine.ranges import RecordPage
from dynamo.transactions.engine.selection import Query, Scan, check_segment
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.errors import (
    ConditionFailed,
    TableChanged,
    TransactionCancelled,
    TransactionConflict,
)
from dynamo.transactions.expiry import find_expiry_ms
from dynamo.transactions.schema import (
    LogInfo,
    TableInfo,
    TableSpec,
    check_name,
    keep_fields,
    normalize_regions,
)
from dynamo.transactions.service import requests
from dynamo.transactions.service.conditions import build_update, explain, parse_value
from dynamo.transactions.service.requests import Item, Outcome, Request, Row, encode
from dynamo.transactions.storage.bounds import BOUNDS
from dynamo.transactions.storage.layout import parse_keys
from dynamo.transactions.tables import ACTIONS_MAX, EngineTables, needs_backfill
from dynamo.transactions.values import LogPage, Record, Written

REQUEST_BYTES_MAX = 8 << 20
"""The values of one transaction. Raising it holds more memory per request."""
REPLY_BYTES_MAX = 8 << 20
"""The values of one consistent read."""
OLD_VALUES_MAX = 8
"""The old values that one write may ask for. Their size is known only after the commit."""
PAGE_BYTES = 1 << 20
"""A page ends with the item that reaches this."""
PAGE_ITEMS_MAX = 256
PAGE_FILL_MS = 20.0
"""How long a page that has items is filled from further partitions."""
OPEN_REQUESTS_MAX = 512
"""Requests in progress per node, of which one user may have half. Further ones are refused."""
GRACE_MS = 100.0
"""How long after its deadline a request is cancelled, if the engine has not ended it."""
READERS_BYTES_MAX = 4800
_YIELD_BYTES = 16 << 10
"""After decoding or encoding a value of this size, the service lets other work run."""


class Caller(Protocol):
    """Applies the grants, the rate limits and the audit log to one request."""

    @property
    def user(self) -> str:
        """The authenticated name, or an empty string."""

    def admit(self, action: str, needs: Sequence[Need]) -> None:
        """Raise AccessDenied or RateLimited unless the request may go on."""

    def may_see(self, table: str) -> bool:
        """Return whether the caller may read some part of the table."""

    def may_read_former(self, log: LogInfo) -> bool:
        """Return whether the caller may read the log of a dropped table.

        See design/transactions.md#reused-names.
        """

    def list_readers(self, table: str) -> bytes:
        """Return the `LogInfo.readers` of a table that is dropped now."""

    def scope_token(self, token: bytes) -> tuple[bytes, bytes]:
        """Return the `CommitRequest.token` and `alias` for a digest that the caller sent."""

    def record(self, action: str, result: str, table: str) -> None:
        """Add a table change to the audit log."""


class TransactionService:
    def __init__(
        self,
        get_engine: Callable[[], Engine],
        *,
        get_protocol: Callable[[], int] = lambda: PROTOCOL_MAX,
    ) -> None:
        """`get_protocol` returns the cluster's active version."""
        self._get_engine = get_engine
        self._get_protocol = get_protocol
        self._open: Counter[str] = Counter()
        self._sweeping = asyncio.Lock()

    async def serve(self, caller: Caller, request: Request, timeout_ms: float) -> Any:
        """Return the reply that the request's class names. Raises DynamoError."""
        user, engine = caller.user, self._get_engine()
        if (self._open[user] if user else 0) >= OPEN_REQUESTS_MAX // 2 or (
            self._open.total() >= OPEN_REQUESTS_MAX
        ):
            reason = "the node has too many transactional requests in progress; retry in 20 ms"
            raise Failure(Code.OVERLOADED, reason, retry_after_ms=20).error()
        self._open[user] += 1
        try:
            async with asyncio.timeout((timeout_ms + GRACE_MS) / 1000):
                deadline_ms = engine.store.now_ms() + timeout_ms
                call = _Call(engine, caller, deadline_ms, self._sweeping, self._get_protocol())
                return await call.run(request)
        except TimeoutError:
            late = Failure(Code.DEADLINE_EXCEEDED, "the request took too long; raise its timeout")
            is_mutation = isinstance(request, requests.Mutation)
            raise (OutcomeUnknown(late, "") if is_mutation else late.error()) from None
        finally:
            self._open[user] -= 1
            if not self._open[user]:
                del self._open[user]

    async def find_expires_ms(self, table: str, payload: bytes | None, timeout_ms: float) -> int:
        """Return when a value that `serve` has returned expires, or 0. Raises DynamoError."""
        if payload is None:
            return 0
        engine = self._get_engine()
        opened = await engine.catalog.open(TableRef(table), engine.store.now_ms() + timeout_ms)
        if (spec := opened.info.spec).expiry is None:
            return 0
        expiry_ms = find_expiry_ms(spec, requests.decode(payload), engine.store.wall_ms())
        return 0 if expiry_ms == NEVER else expiry_ms


class _Call:
    def __init__(
        self,
        engine: Engine,
        caller: Caller,
        deadline_ms: float,
        sweeping: asyncio.Lock,
        protocol: int,
    ) -> None:
        self._protocol = protocol
        self._engine, self._tables = engine, EngineTables(engine)
        self._caller, self._deadline_ms, self._sweeping = caller, deadline_ms, sweeping

    async def run(self, request: Request) -> Any:
        tables, caller, deadline_ms = self._tables, self._caller, self._deadline_ms
        match request:
            case requests.Get(item):
                target = _parse_item(item, "item")
                caller.admit("get item", [Need(Access.READ, item.table, item.key)])
                return encode(await tables.get(target, deadline_ms))
            case requests.Read():
                return await self._read(request)
            case requests.Write():
                return await self._write(request)
            case requests.Select():
                return await self._select(request)
            case requests.ListLogs():
                logs = await self._list_logs(request.table)
                return [requests.convert_log(log, encode) for log in logs]
            case requests.ReadLog():
                return await self._read_log(request)
            case requests.ListTables():
                caller.admit("list tables", [])
                return [*filter(caller.may_see, await tables.list_names(deadline_ms))]
            case requests.Describe(table, cached):
                self._admit_table("describe table", Access.READ, table, key=None)
                info = await tables.describe(table, cached, deadline_ms)
                return requests.convert_info(info, encode)
            case requests.DescribeRegions(table):
                self._admit_table("describe table", Access.READ, table, key=None)
                return await tables.describe_regions(table, deadline_ms)
            case requests.MeasureBackfill(table):
                self._admit_table("describe table", Access.READ, table, key=None)
                return await tables.measure_backfill(table, deadline_ms)
            case requests.Sweep(table):
                self._admit_table("sweep table", Access.WRITE, table, cost=1)
                async with self._sweeping:  # it reads the whole table, so one runs at a time
                    return await tables.sweep(table)
            case requests.Flush():
                caller.admit("flush", [])
                with suppress(TimeoutError):
                    async with asyncio.timeout((deadline_ms - self._engine.store.now_ms()) / 1000):
                        await self._engine.background.flush()
                return None
        action = f"{type(request).__name__.lower()} transactional table"
        self._admit_table(action, Access.ADMIN, request.table)
        caller.record(action, "requested", request.table)
        try:
            info = await self._change_table(request)
        except DynamoError as error:
            caller.record(action, error.kind, request.table)
            raise
        caller.record(action, "done", request.table)
        return requests.convert_info(info, encode)

    def _admit_table(
        self, action: str, access: Access, table: str, key: bytes | None = b"", cost: int = 0
    ) -> None:
        check_name(table)
        self._caller.admit(action, [Need(access, table, key, cost)])

    async def _read(self, request: requests.Read) -> Outcome:
        check_count(len(request.items), "items")
        targets = [_parse_item(item, f"items[{at}]") for at, item in enumerate(request.items)]
        needs = [Need(Access.READ, item.table, item.key) for item in request.items]
        self._caller.admit("read items", needs)
        try:
            values = await self._tables.read(targets, self._deadline_ms)
        except TransactionCancelled as cancelled:
            return Outcome(reasons=tuple(map(explain, cancelled.reasons)))
        payloads, left = [], REPLY_BYTES_MAX
        for value in values:
            payloads.append(await _encode_and_yield(value))
            if (left := left - len(payloads[-1] or b"")) < 0:
                raise ValueTooLarge(f"items have over {REPLY_BYTES_MAX} bytes; read fewer at once")
        return Outcome(tuple(payloads))

    async def _write(self, request: requests.Write) -> Outcome:
        changes, token = request.changes, request.token
        targets = admit_write(self._caller, request)
        check_size(sum(map(measure, changes)))
        check_old_values(sum(each.returns_old for each in changes))
        updates = []
        for at, change in enumerate(changes):
            updates.append(await offload.compute(build_update, change, f"actions[{at}]"))
            if measure(change) > _YIELD_BYTES:
                await asyncio.sleep(0)
        token, alias = self._caller.scope_token(token) if token else (b"", b"")
        commit = CommitRequest(targets, updates, token, request.fingerprint, alias)
        try:
            if len(changes) == 1 and not token:
                written = [await self._tables.update(targets[0], updates[0], self._deadline_ms)]
            elif (results := await self._tables.write(commit, self._deadline_ms)) is None:
                return Outcome(is_replay=True)
            else:
                written = results
        except TransactionCancelled as cancelled:
            return Outcome(reasons=tuple(map(explain, cancelled.reasons)))
        except (ConditionFailed, TransactionConflict) as cause:
            return Outcome(reasons=(explain(cause),))
        pairs = zip(changes, written, strict=True)
        wanted = [each if change.returns_old else None for change, each in pairs]
        return Outcome(await offload.compute(_encode_old_values, wanted))

    async def _select(self, request: requests.Select) -> requests.Rows:
        selection, after = admit_select(self._caller, request), None
        if (last := request.after) is not None:
            keys = _parse_keys(last.key, last.sort_key, "after", parse=parse_position)
            after = Record(*keys, parse_value(last.value, "after"))
        ref, size = TableRef(request.table, request.table_id), _parse_limit(request.limit)
        started_ms = self._engine.store.now_ms()
        page = await self._tables.read_page(ref, selection, after, size, self._deadline_ms)
        page.check_order(last.order if last else 0)
        fields, page = page.fields, await self._fill_page(page, size, started_ms)
        rows, left = [], PAGE_BYTES
        for record in page.records[:size]:
            rows.append(Row(record.key, record.sort_key, await _encode_and_yield(record.value)))
            if (left := left - len(rows[-1].value or b"")) <= 0:
                break
        if page.following is None and len(rows) == len(page.records):
            return requests.Rows(rows, None, page.order, fields)
        end = page.records[len(rows) - 1] if rows else page.end
        assert end is not None, "only the last page has no end"
        value = encode(keep_fields(end.value, fields))
        return requests.Rows(rows, Row(*end[:2], value, page.order), page.order, fields)

    async def _fill_page(self, page: RecordPage, size: int, started_ms: float) -> RecordPage:
        """Read on until the page has an item, or half of the request's time is used."""
        now_ms, limit, more = self._engine.store.now_ms, size, page
        while page.following and len(page.records) < size:
            if page.records and now_ms() >= started_ms + PAGE_FILL_MS:
                break
            may_end = page.end and (self._protocol >= V_BOOKMARKS or not is_bookmark(page.end))
            if may_end and 2 * now_ms() >= started_ms + self._deadline_ms:
                break
            limit = size - len(page.records) if more.records else min(4 * limit, PAGE_ITEMS_MAX)
            more = await page.following(limit, self._deadline_ms)
            page = more._replace(records=page.records + more.records)
        return page

    async def _list_logs(self, table: str | None) -> list[LogInfo]:
        if table is None:
            self._caller.admit("list logs", [])
        else:
            self._admit_table("list logs", Access.READ, table, key=None)
        logs = await self._tables.list_logs(table, self._deadline_ms)
        return [log for log in logs if self._caller.may_see(log.table) and await self._owns(log)]

    async def _owns(self, log: LogInfo) -> bool:
        """Return whether the caller's grant on the name extends to this log."""
        if self._caller.may_read_former(log):
            return True
        current = await self._engine.catalog.read(log.table, self._deadline_ms)
        return current is not None and current.id == log.table_id and current.state != "deleted"

    async def _read_log(self, request: requests.ReadLog) -> LogPage:
        self._admit_table("read log", Access.READ, request.table, cost=1)
        size, deadline_ms = _parse_limit(request.limit), self._deadline_ms
        logs = await self._tables.list_logs(request.table, deadline_ms)
        log = next((each for each in logs if each.id == request.log_id), None)
        if log is None or not await self._owns(log):
            raise UnknownTable(f"{request.table} has no log {request.log_id[:64]!r}; list its logs")
        if request.from_end:
            return LogPage(
                [], await self._tables.find_log_end(log, request.shard, deadline_ms), False
            )
        page = await self._tables.read_log(log, request.shard, request.after, size, deadline_ms)
        records, left = [], PAGE_BYTES
        for record in page.records:
            old, new = await _encode_and_yield(record.old), await _encode_and_yield(record.new)
            records.append(record._replace(old=old, new=new))
            if (left := left - len(old or b"") - len(new or b"")) <= 0:
                break
        if len(records) < len(page.records):
            return LogPage(records, records[-1].sequence, False)
        return page._replace(records=records)

    async def _change_table(self, request: requests.TableChange) -> TableInfo:
        name, tables = request.table, self._tables
        if isinstance(request, requests.Drop):
            if len(request.readers) > READERS_BYTES_MAX:
                raise InvalidRequest(f"readers can have {READERS_BYTES_MAX} bytes")
            readers = request.readers or self._caller.list_readers(name)
            return await tables.drop(
                name, lambda info: _check_etag(request.etag, info.spec, info.id), readers
            )
        if isinstance(request, requests.Move):
            return await tables.move(name, normalize_regions(request.regions))
        spec = requests.convert_spec(request.spec, partial(parse_value, field="spec.metadata"))
        if isinstance(request, requests.Create):
            regions = request.regions and normalize_regions(request.regions)
            return await tables.create(name, spec, regions)
        table_id = (await tables.describe(name, False, self._deadline_ms)).id

        def replace(current: TableSpec) -> TableSpec:
            _check_etag(request.etag, current, table_id)
            return spec

        info = await tables.alter(name, replace)
        if needs_backfill(info):
            await tables.fill(info, wait=False)
        return info


def admit_write(caller: Caller, request: requests.Write) -> list[Target]:
    """Admit the caller and return the write's items. It needs none of the values."""
    changes, token = request.changes, request.token
    check_count(len(changes), "actions")
    if len(token) not in (0, 16) or len(request.fingerprint) not in (0, 16):
        raise InvalidRequest("token and fingerprint must be digests of 16 bytes")
    targets = [_parse_item(each.item, f"actions[{at}].item") for at, each in enumerate(changes)]
    # A token is stored, so it takes a write grant even if every action is a check.
    checks_write = bool(token) and requests.is_only_checks(changes)
    needs = [
        Need(Access.READ, each.item.table, each.item.key)
        if each.action == "check" and not checks_write
        else Need(Access.WRITE, each.item.table, each.item.key)
        for each in changes
    ]
    caller.admit("write items", needs)
    return targets


def admit_select(caller: Caller, request: requests.Select) -> Query | Scan:
    """Admit the caller and return the selection. Admission needs a key only without an index."""
    selection = _parse_selection(request)
    key = selection.key if isinstance(selection, Query) and selection.index is None else b""
    check_name(request.table)
    caller.admit("select items", [Need(Access.READ, request.table, key, 1)])
    return selection


def check_count(count: int, field: str) -> None:
    if not 0 < count <= ACTIONS_MAX:
        raise InvalidRequest(f"{field} must have 1 to {ACTIONS_MAX} elements, not {count}")


def check_size(size: int) -> None:
    if size > REQUEST_BYTES_MAX:
        raise ValueTooLarge(f"actions have {size} bytes or more; the limit is {REQUEST_BYTES_MAX}")


def check_old_values(count: int) -> None:
    if count > OLD_VALUES_MAX:
        raise InvalidRequest(f"at most {OLD_VALUES_MAX} actions can have return_old")


def _check_etag(etag: bytes | None, spec: TableSpec, table_id: str) -> None:
    current = requests.compute_spec_etag(requests.convert_spec(spec, encode), table_id)
    if etag not in (None, current):
        raise TableChanged("etag is not that of the table's definition; describe the table again")


def measure(change: requests.Change) -> int:
    return len(change.value or b"") + sum(len(each.value) for each in change.comparisons)


def _parse_limit(limit: int) -> int:
    if limit < 1:
        raise InvalidRequest(f"limit must be positive, not {limit}")
    return min(limit, PAGE_ITEMS_MAX)


def _parse_keys(
    key: object,
    sort_key: object,
    field: str,
    *,
    parse: Callable[[object, object], tuple[bytes, bytes]] = parse_keys,
) -> tuple[bytes, bytes]:
    try:
        return parse(key, sort_key)
    except InvalidRequest as error:
        raise type(error)(f"{field}: {error}") from None


def _parse_item(item: Item, field: str) -> Target:
    try:
        check_name(item.table)
    except InvalidRequest as error:
        raise InvalidRequest(f"{field}.table: {error}") from None
    keys = _parse_keys(item.key, item.sort_key, field)
    return Target(TableRef(item.table, item.table_id), *keys)


def _parse_selection(request: requests.Select) -> Query | Scan:
    if request.key is None:
        check_segment(request.segment, request.segments)
        return Scan(request.index, request.segment, request.segments)
    key = parse_value(request.key, "key")
    if request.index is None:
        key = _parse_keys(key, b"", "key")[0]
    if not request.bounds.keys() <= set(BOUNDS):
        raise InvalidRequest("bounds can only be gt, ge, lt, le and prefix")
    bounds = {name: parse_value(bound, name) for name, bound in request.bounds.items()}
    return Query(request.index, key, bounds, request.reverse)


def _encode_old_values(results: Sequence[Written | None]) -> tuple[bytes | None, ...]:
    return tuple(None if each is None else encode(each.old) for each in results)


async def _encode_and_yield(value: Any) -> bytes | None:
    payload = encode(value)
    if payload is not None and len(payload) > _YIELD_BYTES:
        await asyncio.sleep(0)
    return payload
