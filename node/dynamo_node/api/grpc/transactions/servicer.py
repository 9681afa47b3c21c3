"""Translates the calls into requests of `TransactionService`."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from msgspec.structs import replace

from dynamo.coordination.state import DEADLINE_MS_MAX
from dynamo.errors import CannotDecode, Code, DeadlineExceeded, Failure, InvalidRequest, Unavailable
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.transactional_regions import Regions
from dynamo.operations.change_timeout import limit_table_change
from dynamo.operations.table_changes import UNDECIDED
from dynamo.security.principals import Credentials
from dynamo.transactions.errors import ConditionFailed, TransactionConflict
from dynamo.transactions.service import requests
from dynamo.transactions.service.conditions import COMPARISONS_MAX
from dynamo.transactions.service.server import (
    PAGE_ITEMS_MAX,
    REQUEST_BYTES_MAX,
    TransactionService,
    admit_select,
    admit_write,
    check_count,
    check_old_values,
    check_size,
)
from dynamo.transactions.service.wire import build_error
from dynamo.transactions.storage.bounds import BOUNDS
from dynamo.transactions.storage.envelope import pack
from dynamo.transactions.storage.layout import KEY_BYTES_MAX, compute_digest, name_items
from dynamo_node.api.callers import CURRENT_SESSION
from dynamo_node.api.grpc.calls import check_region_count, get_optional, unary
from dynamo_node.api.grpc.transactions.definitions import parse_spec, render_log, render_table
from dynamo_node.api.grpc.transactions.page_tokens import encode_token, parse_token
from dynamo_node.api.grpc.transactions.values import ValueConverter, check_path
from dynamo_node.api.service import ApiService, start_countdown
from dynamo_node.transactions.callers import SingleRequestCaller
from dynamo_protos import transactions_pb2 as pb
from dynamo_protos import transactions_pb2_grpc

TIMEOUT_MS = 5000
"""The default: a write may have to wait until a dead node's intent is overdue."""

_OPERATORS: dict[int, Any] = dict(enumerate(("eq", "ne", "lt", "le", "gt", "ge"), 1))
_REASONS = {
    "": pb.TxActionResult.REASON_UNSPECIFIED,
    ConditionFailed.kind: pb.TxActionResult.REASON_CONDITION_FAILED,
    TransactionConflict.kind: pb.TxActionResult.REASON_CONFLICT,
}


class TransactionsServicer(transactions_pb2_grpc.TransactionsServicer):
    def __init__(self, api: ApiService, service: TransactionService | None) -> None:
        self.api, self._service = api, service

    @unary(default_ms=TIMEOUT_MS)
    async def Get(self, request: pb.TxGetRequest, timeout_ms: int) -> pb.TxItem:
        payload = await self._serve(requests.Get(_parse_key(request.item)), timeout_ms)
        return await self._render_item(
            ValueConverter(), request.item.table, request.item, payload, timeout_ms
        )

    @unary(default_ms=TIMEOUT_MS)
    async def Read(self, request: pb.TxReadRequest, timeout_ms: int) -> pb.TxReadResponse:
        check_count(len(request.items), "items")
        read, values = requests.Read(tuple(map(_parse_key, request.items))), ValueConverter()
        outcome = await self._serve(read, timeout_ms)
        if outcome.reasons:
            reason = "the items kept changing until the deadline; retry in 50 ms"
            raise Failure(Code.OVERLOADED, reason, retry_after_ms=50).error()
        items = [
            await self._render_item(values, item.table, item, payload, timeout_ms)
            for item, payload in zip(request.items, outcome.values, strict=True)
        ]
        return pb.TxReadResponse(items=items)

    @unary(is_write=True, default_ms=TIMEOUT_MS)
    async def Write(self, request: pb.TxWriteRequest, timeout_ms: int) -> pb.TxWriteResponse:
        values, caller = ValueConverter(), self._open_caller()
        outline = _outline_actions(request.actions)
        token = compute_digest(request.token.encode()) if request.token else b""
        admit_write(caller, requests.Write(outline, token))
        changes = await _parse_values(values, request.actions, outline)
        write = requests.Write(changes, token, compute_digest(pack(changes)) if token else b"")
        outcome: requests.Outcome = await self._serve(write, timeout_ms, caller)
        response = pb.TxWriteResponse(committed=not outcome.reasons, replayed=outcome.is_replay)
        for at, reason in enumerate(outcome.reasons):
            if reason is not None and reason.kind not in _REASONS:
                raise build_error(reason.kind, f"actions[{at}]: {reason.message}")
            response.results.add(reason=_REASONS[reason.kind if reason else ""])
        for payload in outcome.values:
            await values.render(payload, response.results.add().old)
        return response

    @unary(default_ms=TIMEOUT_MS)
    async def Query(self, request: pb.TxQueryRequest, timeout_ms: int) -> pb.TxPage:
        values, caller, key = ValueConverter(), self._open_caller(), None
        if not request.index:  # a grant may cover only some keys
            key = await values.parse(request.key, "key", KEY_BYTES_MAX)
        admit_select(caller, requests.Select(request.table, PAGE_ITEMS_MAX, key=key))
        key = key or await values.parse(request.key, "key", KEY_BYTES_MAX)
        bounds = {
            name: await values.parse(getattr(request.bounds, name), f"bounds.{name}", KEY_BYTES_MAX)
            for name in BOUNDS
        }
        return await self._select(
            request, timeout_ms, caller, key=key, bounds=bounds, reverse=request.reverse
        )

    @unary(default_ms=TIMEOUT_MS)
    async def Scan(self, request: pb.TxScanRequest, timeout_ms: int) -> pb.TxPage:
        segments = request.segments or 1
        return await self._select(request, timeout_ms, segment=request.segment, segments=segments)

    @unary(default_ms=TIMEOUT_MS)
    async def ListLogs(
        self, request: pb.TxListLogsRequest, timeout_ms: int
    ) -> pb.TxListLogsResponse:
        logs = await self._serve(requests.ListLogs(request.table or None), timeout_ms)
        return pb.TxListLogsResponse(logs=map(render_log, logs))

    @unary(default_ms=TIMEOUT_MS)
    async def ReadLog(self, request: pb.TxReadLogRequest, timeout_ms: int) -> pb.TxLogPage:
        after, limit = get_optional(request, "after"), request.limit or PAGE_ITEMS_MAX
        read = requests.ReadLog(
            request.table, request.log_id, request.shard, after, limit, request.from_end
        )
        page, values = await self._serve(read, timeout_ms), ValueConverter()
        response = pb.TxLogPage(position=page.position, is_closed=page.is_closed)
        for record in page.records:
            added = response.records.add(**record._replace(old=None, new=None)._asdict())
            await values.render(record.old, added.old)
            await values.render(record.new, added.new)
        return response

    @unary(default_ms=TIMEOUT_MS)
    async def ListTables(
        self, request: pb.TxListTablesRequest, timeout_ms: int
    ) -> pb.TxListTablesResponse:
        return pb.TxListTablesResponse(tables=await self._serve(requests.ListTables(), timeout_ms))

    @unary(default_ms=TIMEOUT_MS)
    async def DescribeTable(
        self, request: pb.TxDescribeTableRequest, timeout_ms: int
    ) -> pb.TxTable:
        return await self._describe(requests.Describe(request.table), timeout_ms)

    @unary(is_write=True, default_ms=DEADLINE_MS_MAX)
    async def CreateTable(self, request: pb.TxCreateTableRequest, timeout_ms: int) -> pb.TxTable:
        check_region_count(request.regions)
        regions = tuple((each.name, each.replicas) for each in request.regions)
        create = requests.Create(request.table, await parse_spec(request.spec), regions)
        return await self._describe(create, timeout_ms)

    @unary(is_write=True, default_ms=DEADLINE_MS_MAX)
    async def AlterTable(self, request: pb.TxAlterTableRequest, timeout_ms: int) -> pb.TxTable:
        check_region_count(request.regions)
        if regions := tuple((each.name, each.replicas) for each in request.regions):
            if request.HasField("spec") or request.HasField("if_etag"):
                raise InvalidRequest("regions excludes spec and if_etag; send them in another call")
            return await self._describe(requests.Move(request.table, regions), timeout_ms)
        if not request.HasField("spec"):
            raise InvalidRequest("spec is missing; send the table's whole new spec")
        etag = get_optional(request, "if_etag")
        alter = requests.Alter(request.table, await parse_spec(request.spec), etag)
        return await self._describe(alter, timeout_ms)

    @unary(is_write=True, default_ms=DEADLINE_MS_MAX)
    async def DropTable(self, request: pb.TxDropTableRequest, timeout_ms: int) -> pb.TxTable:
        drop = requests.Drop(request.table, get_optional(request, "if_etag"))
        return await render_table(await self._serve(drop, timeout_ms))

    async def move_items(self, items: str, regions: Regions, timeout_ms: int) -> bool:
        """Move the transactional table whose items are in this table; False if there is none."""
        if items.startswith(ITEMS_PREFIX) and self._service is not None:
            left_ms = start_countdown(timeout_ms)
            for name in await self._serve(requests.ListTables(), timeout_ms):
                if name_items(name) == items:
                    await self._serve(requests.Move(name, regions), left_ms())
                    return True
        return False

    async def _describe(self, request: requests.Request, timeout_ms: int) -> pb.TxTable:
        """Serve a request that replies with a table, and add the table's regions."""
        table = await render_table(await self._serve(request, timeout_ms))
        if any(each.regions for each in self.api.node.tables()):
            regions, table.is_moving = await self._serve(
                requests.DescribeRegions(table.name), timeout_ms
            )
            table.regions.extend(pb.TxRegion(name=at, replicas=n) for at, n in regions.items())
        return table

    async def _select(
        self,
        request: pb.TxQueryRequest | pb.TxScanRequest,
        timeout_ms: int,
        caller: SingleRequestCaller | None = None,
        **fields: Any,
    ) -> pb.TxPage:
        limit, index = request.limit or PAGE_ITEMS_MAX, request.index or None
        select = requests.Select(request.table, limit, index=index, **fields)
        if request.page_token:
            select = replace(select, after=parse_token(request.page_token, select))
        page, values = await self._serve(select, timeout_ms, caller), ValueConverter()
        items = [
            await self._render_item(values, request.table, row, row.value, timeout_ms)
            for row in page.rows
        ]
        return pb.TxPage(
            items=items, next_page_token=page.after and encode_token(page.after, select)
        )

    async def _render_item(
        self,
        values: ValueConverter,
        table: str,
        name: pb.TxKey | requests.Row,
        payload: bytes | None,
        timeout_ms: int,
    ) -> pb.TxItem:
        assert self._service is not None, "it has returned the item"
        item = pb.TxItem(key=name.key, sort_key=name.sort_key, etag=requests.compute_etag(payload))
        item.expires_ms = await self._service.find_expires_ms(table, payload, timeout_ms)
        await values.render(payload, item.value)
        return item

    def _open_caller(self) -> SingleRequestCaller:
        self.api.check_accepting()
        guard = self.api.guard
        if self._service is None or guard is None:
            raise Failure(Code.NOT_SERVING, "this server has no transaction service").error()
        session = CURRENT_SESSION.get() or guard.open_session(Credentials())
        return SingleRequestCaller(guard, session)

    async def _serve(
        self, request: requests.Request, timeout_ms: int, caller: SingleRequestCaller | None = None
    ) -> Any:
        self.api.check_accepting()
        caller = caller or self._open_caller()
        assert self._service is not None, "a caller was opened"
        try:
            if not isinstance(request, requests.TableChange):
                return await self._service.serve(caller, request, timeout_ms)
            with self._limit_table_change(timeout_ms):
                return await self._service.serve(caller, request, timeout_ms)
        except CannotDecode as error:
            raise Failure(Code.CORRUPT_DATA, str(error)).error() from None

    @contextmanager
    def _limit_table_change(self, timeout_ms: int) -> Iterator[None]:
        """Give each step the call's remaining time, and fail as the `Tables` service does."""
        try:
            with limit_table_change(start_countdown(timeout_ms)):
                yield
        except Unavailable as error:
            failure = error.failure
            if isinstance(error, DeadlineExceeded):
                failure = failure._replace(code=Code.NOT_SERVING, message=UNDECIDED)
            raise self.api.name_absent_voters(failure).error() from None


def _parse_key(item: pb.TxKey) -> requests.Item:
    return requests.Item(item.table, item.key, item.sort_key)


def _outline_actions(actions: Sequence[pb.TxAction]) -> tuple[requests.Change, ...]:
    """Check all counts, and return the changes without their values and comparisons."""
    check_count(len(actions), "actions")
    check_old_values(sum(action.return_old for action in actions))
    return tuple(_outline_action(action, f"actions[{at}]") for at, action in enumerate(actions))


def _outline_action(action: pb.TxAction, field: str) -> requests.Change:
    if len(action.comparisons) > COMPARISONS_MAX:
        raise InvalidRequest(f"{field}.comparisons can have {COMPARISONS_MAX} elements")
    kind = action.WhichOneof("action")
    if kind is None or getattr(action, kind) is False:
        raise InvalidRequest(f"{field} needs a put, or delete or check set to true")
    for at, each in enumerate(action.comparisons):
        check_path(each.path, f"{field}.comparisons[{at}].path")
        if each.operator not in _OPERATORS:
            raise InvalidRequest(f"{field}.comparisons[{at}].operator is missing or unknown")
    return requests.Change(
        _parse_key(action.item),
        kind,
        etag=get_optional(action, "if_etag"),
        exists=get_optional(action, "if_exists"),
        returns_old=action.return_old,
    )


async def _parse_values(
    values: ValueConverter, actions: Sequence[pb.TxAction], outline: Sequence[requests.Change]
) -> tuple[requests.Change, ...]:
    """Count the elements of all values before converting one, and stop once they are too large."""
    operands = [each.value for action in actions for each in action.comparisons]
    await values.check_elements([action.put for action in actions] + operands, REQUEST_BYTES_MAX)
    changes, size = [], 0

    async def parse(message: pb.TxValue, field: str) -> bytes:
        nonlocal size
        payload = await values.parse(message, field)
        size += len(payload)
        check_size(size)
        return payload

    for at, (action, change) in enumerate(zip(actions, outline, strict=True)):
        comparisons = []
        for number, each in enumerate(action.comparisons):
            operand = await parse(each.value, f"actions[{at}].comparisons[{number}].value")
            operator = _OPERATORS[each.operator]
            comparisons.append(requests.Comparison(tuple(each.path), operator, operand))
        value = await parse(action.put, f"actions[{at}].put") if change.action == "put" else None
        changes.append(replace(change, value=value, comparisons=tuple(comparisons)))
    return tuple(changes)
