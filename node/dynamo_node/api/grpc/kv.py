"""The servicer of `dynamo.v1.KV`; kv.proto documents its methods."""

from collections.abc import AsyncIterator

from google.protobuf.message import Message

from dynamo.config import TableConfig
from dynamo.errors import DynamoError, InvalidRequest
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.model.keys import parse_item_key
from dynamo.model.pr import TABLE_PR, parse_pr
from dynamo.records.record import OPERATION_BYTES
from dynamo.records.sessions import SessionState
from dynamo.records.touch_scope import TouchScope
from dynamo_node.api.batches import BatchService, check_item_count
from dynamo_node.api.errors import ConfirmationNeeded
from dynamo_node.api.grpc.calls import get_optional, streaming, unary
from dynamo_node.api.grpc.documents import pack_changes, render_fields
from dynamo_node.api.grpc.errors import render_failure
from dynamo_node.api.service import ApiService, ItemWrite, ReadOptions, StoredItem, WriteOptions
from dynamo_node.api.streams import Page, TableStream
from dynamo_protos import kv_pb2, kv_pb2_grpc

OUTCOMES = {
    "applied": kv_pb2.OUTCOME_APPLIED,
    "not applied": kv_pb2.OUTCOME_NOT_APPLIED,
    "unknown": kv_pb2.OUTCOME_UNKNOWN,
}


class KvServicer(kv_pb2_grpc.KVServicer):
    """Parses requests, calls the API services and renders their results."""

    def __init__(self, api: ApiService) -> None:
        self.api = api
        self.batches = BatchService(api)

    @unary()
    async def Get(self, request: kv_pb2.GetRequest, timeout_ms: int) -> kv_pb2.GetResponse:
        """Read an item's siblings and context."""
        table = self.api.find_table(request.table)
        options = parse_read_options(self.api, table, request)
        item = await self.api.get(table, request.key, request.sort_key, options, timeout_ms)
        response = render_item(table, item)
        response.session = _render_session(options)
        return response

    @unary(is_write=True)
    async def Put(self, request: kv_pb2.PutRequest, timeout_ms: int) -> kv_pb2.PutResponse:
        """Replace the values that the context covers."""
        return await self._write(request, _parse_write(request, request.value), timeout_ms)

    @unary(is_write=True)
    async def Delete(self, request: kv_pb2.DeleteRequest, timeout_ms: int) -> kv_pb2.DeleteResponse:
        """Delete the values that the context covers, or without one the current values."""
        write = ItemWrite(
            request.key, request.sort_key, None, request.context, request.operation_id
        )
        response = await self._write(request, write, timeout_ms, self._parse_pr(request))
        return kv_pb2.DeleteResponse(
            context=response.context, operation_id=response.operation_id, session=response.session
        )

    @unary(is_write=True)
    async def Change(self, request: kv_pb2.ChangeRequest, timeout_ms: int) -> kv_pb2.PutResponse:
        """Update a CRDT."""
        write = _parse_write(request, pack_changes(request))._replace(retried=request.retried)
        return await self._write(request, write, timeout_ms)

    @unary()
    async def Touch(self, request: kv_pb2.TouchRequest, timeout_ms: int) -> kv_pb2.TouchResponse:
        """Extend an item's TTL, and return the item if asked to."""
        options = WriteOptions(
            get_optional(request, "w"),
            session=_parse_session(self.api, request),
            pr=self._parse_pr(request),
        )
        ttl_ms, scope = get_optional(request, "ttl_ms"), _parse_scope(request)
        arguments = request.key, request.sort_key, ttl_ms, options, timeout_ms, scope
        try:
            if request.return_item:
                table = self.api.find_writable_table(request.table)
                item = await self.api.get_and_touch(table, *arguments)
                response = kv_pb2.TouchResponse(found=item.found, item=render_item(table, item))
            else:
                response = kv_pb2.TouchResponse(
                    found=await self.api.touch(request.table, *arguments)
                )
        except ConfirmationNeeded as newer:
            response = kv_pb2.TouchResponse(confirmation=newer.operations)
        response.session = _render_session(options)
        return response

    @unary()
    async def GetOutcome(
        self, request: kv_pb2.GetOutcomeRequest, timeout_ms: int
    ) -> kv_pb2.GetOutcomeResponse:
        """Report whether a write was applied."""
        write = self.api.locate_write(
            request.operation_id, request.table, request.key, request.sort_key
        )
        outcome = await self.api.get_outcome(write, timeout_ms)
        return kv_pb2.GetOutcomeResponse(outcome=OUTCOMES[outcome])

    @unary()
    async def BatchGet(
        self, request: kv_pb2.BatchGetRequest, timeout_ms: int
    ) -> kv_pb2.BatchGetResponse:
        """Read many items, each with its own result."""
        check_item_count(len(request.items))
        table = self.api.find_table(request.table)
        options = parse_read_options(self.api, table, request)
        keys = [(item.key, item.sort_key) for item in request.items]
        results = await self.batches.get(table, keys, options, timeout_ms)
        response = kv_pb2.BatchGetResponse(session=_render_session(options))
        for result in results:
            if isinstance(result, DynamoError):
                response.results.add(failure=render_failure(result))
            else:
                response.results.add(item=render_item(table, result))
        return response

    @unary(is_write=True)
    async def BatchPut(
        self, request: kv_pb2.BatchPutRequest, timeout_ms: int
    ) -> kv_pb2.BatchPutResponse:
        """Write many items, each with its own result."""
        check_item_count(len(request.writes))
        options = WriteOptions(
            get_optional(request, "w"), request.strict, _parse_session(self.api, request)
        )
        writes = [_parse_write(write, write.value) for write in request.writes]
        results = await self.batches.put(request.table, writes, options, timeout_ms)
        response = kv_pb2.BatchPutResponse(session=_render_session(options))
        for result in results:
            if isinstance(result, DynamoError):
                response.results.add(failure=render_failure(result, operation_id=""))
            else:
                response.results.add(written=kv_pb2.PutResponse(**result._asdict()))
        return response

    @unary(is_write=True)
    async def BatchDelete(
        self, request: kv_pb2.BatchDeleteRequest, timeout_ms: int
    ) -> kv_pb2.BatchDeleteResponse:
        """Delete many items, each with its own result."""
        check_item_count(len(request.items))
        options = WriteOptions(
            get_optional(request, "w"),
            request.strict,
            _parse_session(self.api, request),
            self._parse_pr(request),
        )
        writes = [
            ItemWrite(item.key, item.sort_key, None, item.context, item.operation_id)
            for item in request.items
        ]
        results = await self.batches.delete(request.table, writes, options, timeout_ms)
        response = kv_pb2.BatchDeleteResponse(session=_render_session(options))
        for result in results:
            if isinstance(result, DynamoError):
                response.results.add(failure=render_failure(result, operation_id=""))
            else:
                response.results.add(deleted=kv_pb2.DeleteResponse(**result._asdict()))
        return response

    @streaming
    async def Query(
        self, request: kv_pb2.QueryRequest, timeout_ms: int
    ) -> AsyncIterator[kv_pb2.ItemsPage]:
        """Stream the items of one partition key in sort key order."""
        stream = TableStream(self.api, request.table, timeout_ms)
        stop, r = get_optional(request, "stop"), get_optional(request, "r")
        scan = stream.plan_query(
            request.key, request.start, stop, request.prefix, reverse=request.reverse
        )
        pr = parse_pr(stream.table, r, get_optional(request, "pr"), is_strict=False)
        async for page in stream.read_range(scan, request.after, request.limit, r, pr):
            entries = _render_entries(stream.table, page)
            yield kv_pb2.ItemsPage(items=entries, cursor=page.cursor, partial=page.is_partial)

    @streaming
    async def Scan(
        self, request: kv_pb2.ScanRequest, timeout_ms: int
    ) -> AsyncIterator[kv_pb2.ItemsPage]:
        """Stream all items of a table."""
        stream = TableStream(self.api, request.table, timeout_ms)
        r = get_optional(request, "r")
        async for page in stream.read_range(stream.plan_scan(), request.after, request.limit, r):
            yield kv_pb2.ItemsPage(items=_render_entries(stream.table, page), cursor=page.cursor)

    @streaming
    async def Watch(
        self, request: kv_pb2.WatchRequest, timeout_ms: int
    ) -> AsyncIterator[kv_pb2.ChangesPage]:
        """Stream a table's changes."""
        stream = TableStream(self.api, request.table, timeout_ms)
        async for page in stream.watch(request.cursor):
            entries = _render_entries(stream.table, page)
            yield kv_pb2.ChangesPage(items=entries, cursor=page.cursor, left=page.lag)

    def _parse_pr(
        self, request: kv_pb2.DeleteRequest | kv_pb2.BatchDeleteRequest | kv_pb2.TouchRequest
    ) -> int:
        """Return the PR of a write that reads first. Raises InvalidRequest."""
        if not request.HasField("pr"):
            return TABLE_PR
        is_strict = getattr(request, "strict", False)
        return parse_pr(self.api.find_table(request.table), None, request.pr, is_strict=is_strict)

    async def _write(
        self,
        request: kv_pb2.PutRequest | kv_pb2.DeleteRequest | kv_pb2.ChangeRequest,
        write: ItemWrite,
        timeout_ms: int,
        pr: int = TABLE_PR,
    ) -> kv_pb2.PutResponse:
        options = WriteOptions(
            get_optional(request, "w"), request.strict, _parse_session(self.api, request), pr
        )
        context, operation_id = await self.api.put(request.table, write, options, timeout_ms)
        return kv_pb2.PutResponse(
            context=context, operation_id=operation_id, session=_render_session(options)
        )


def _parse_scope(request: kv_pb2.TouchRequest) -> TouchScope | None:
    started_ms, confirmation = request.started_ms, request.confirmation
    if len(confirmation) % OPERATION_BYTES:
        raise InvalidRequest("confirmation is malformed; pass the one from a TouchResponse")
    if confirmation and not started_ms:
        raise InvalidRequest("a confirmation needs started_ms; repeat that of the first request")
    # A write in the same millisecond may be the later one.
    return TouchScope((started_ms << LOGICAL_BITS) - 1, confirmation) if started_ms else None


def _parse_session(api: ApiService, request: Message) -> SessionState | None:
    token = get_optional(request, "session")
    return None if token is None else api.open_session(token)


def parse_read_options(
    api: ApiService, table: TableConfig, request: kv_pb2.GetRequest | kv_pb2.BatchGetRequest
) -> ReadOptions:
    """Return a read's consistency. Raises InvalidRequest."""
    r = get_optional(request, "r")
    pr = TABLE_PR
    if request.HasField("pr"):
        pr = parse_pr(table, r, request.pr, is_strict=request.strict or request.blocking_repair)
    return ReadOptions(r, request.strict, request.blocking_repair, _parse_session(api, request), pr)


def _parse_write(
    request: kv_pb2.PutRequest | kv_pb2.ChangeRequest | kv_pb2.BatchWrite, payload: bytes
) -> ItemWrite:
    ttl_ms = get_optional(request, "ttl_ms")
    return ItemWrite(
        request.key, request.sort_key, payload, request.context, request.operation_id, ttl_ms
    )


def _render_session(options: ReadOptions | WriteOptions) -> bytes:
    return b"" if options.session is None else options.session.token()


def render_item(table: TableConfig, item: StoredItem) -> kv_pb2.GetResponse:
    """Return an item's values, or its fields if it is a CRDT."""
    payloads, context, expires_ms, is_partial = item
    found = bool(payloads)
    if table.conflict_rule == "crdt":
        fields = render_fields(payloads)
        response = kv_pb2.GetResponse(found=found, fields=fields, context=context)
    else:
        response = kv_pb2.GetResponse(found=found, values=payloads, context=context)
    if expires_ms and found:
        response.expires_ms = expires_ms
    if is_partial:
        response.partial = True
    return response


def _render_entries(table: TableConfig, page: Page) -> list[kv_pb2.Entry]:
    entries = []
    for (item_key, payloads, context), expires_ms in zip(page.items, page.expiries_ms, strict=True):
        *_, key, sort_key = parse_item_key(item_key)
        entry = kv_pb2.Entry(key=key, sort_key=sort_key)
        if payloads and expires_ms:
            entry.expires_ms = expires_ms
        if table.is_strong:
            entry.number = int.from_bytes(context, "big")
            entry.version = entry.number if payloads else 0
        else:
            entry.context = context
        if table.conflict_rule == "crdt":
            entry.fields.extend(render_fields(payloads))
        else:
            entry.values.extend(payloads)
        entries.append(entry)
    return entries
