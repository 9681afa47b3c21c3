"""Batch reads and writes of plain tables.

Each item has its own result or error. Only an invalid batch fails as a whole.
"""

import asyncio
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import chain
from typing import Any

from dynamo.config import TableConfig
from dynamo.errors import Code, DynamoError, InvalidRequest, ValueTooLarge
from dynamo.messages.batch import (
    BATCH_BYTES_MAX,
    BATCH_GET,
    BATCH_ITEMS_MAX,
    BATCH_PUT,
    BatchGet,
    BatchPut,
    BatchResponse,
    BatchWriteFields,
    split_into_messages,
)
from dynamo.messages.kv import Failed, failed, failure_of
from dynamo.operations.bulk_pacer import weigh
from dynamo.operations.capacity import Capacity
from dynamo.operations.scheduler import ASYNCIO
from dynamo.operations.session_reads import catch_up_batch
from dynamo.records.sessions import SessionReadCheck, choose_batch_r
from dynamo_node.api.charges import run_prepaid
from dynamo_node.api.errors import to_error, to_failure
from dynamo_node.api.operation_ids import WriteId
from dynamo_node.api.service import (
    ApiService,
    ItemWrite,
    ReadOptions,
    StoredItem,
    WriteOptions,
    WriteReceipt,
    encode_quorum,
    encode_ttl,
    start_countdown,
)

IN_FLIGHT_MAX = 1024
"""Batch items in flight; more wait. The node limits each client's items, and all API callers
together are one client."""
DELETE_SLOTS = 16
"""The items that one delete counts as, since it may read a large value first. Raising it slows a
batch of deletes; lowering it lets one delay other requests more."""


class ResponseBudget:
    """Limits the bytes of values in the response to one batch read."""

    def __init__(self) -> None:
        self._sizes: dict[int, int] = {}
        self._total = 0

    def charge(self, index: int, payloads: Sequence[bytes]) -> None:
        """Count an item's values in place of its earlier ones. Raises ValueTooLarge."""
        self._total -= self._sizes.pop(index, 0)
        size = sum(map(len, payloads))
        if self._total + size > BATCH_BYTES_MAX:
            raise ValueTooLarge(
                f"the batch's values exceed {BATCH_BYTES_MAX} bytes; read this item alone"
            )
        self._sizes[index] = size
        self._total += size


class BatchService:
    """Splits the batches of all callers into sub-batches for the node."""

    def __init__(self, api: ApiService) -> None:
        self._api = api
        self._slots = Capacity(IN_FLIGHT_MAX)

    async def get(
        self,
        table: TableConfig,
        keys: Sequence[tuple[bytes, bytes]],
        options: ReadOptions,
        timeout_ms: int,
    ) -> list[StoredItem | DynamoError]:
        """Return a result for each (key, sort key)."""
        check_item_count(len(keys))
        left_ms = start_countdown(timeout_ms)
        r, strict, repair, session, pr = options
        checks = []
        if session is not None:
            checks = [SessionReadCheck(session, (table.id, *key), table, r) for key in keys]
        r = encode_quorum("r", choose_batch_r(checks, r), table)
        batch = BatchGet(BATCH_GET, 0, timeout_ms, 0, table.id, tuple(keys), r, strict, repair, pr)
        budget = ResponseBudget()
        results: list[StoredItem | DynamoError] = []
        for index, response in enumerate(await self._send_all(batch, [0] * len(keys), left_ms)):
            try:
                if isinstance(response, Failed):
                    raise to_error(failure_of(response))
                budget.charge(index, response.payloads)
                results.append(StoredItem.of(response))
            except DynamoError as error:
                results.append(error.with_traceback(None))  # Its frames retain the values.

        async def reread(index: int, r: int) -> StoredItem:
            item = await self._api.get(
                table, *keys[index], ReadOptions(r, strict, repair), left_ms()
            )
            budget.charge(index, item.payloads)
            return item

        if checks:
            await run_prepaid(catch_up_batch(ASYNCIO, results, checks, reread, left_ms))
        return results

    async def put(
        self, table_name: str, writes: Sequence[ItemWrite], options: WriteOptions, timeout_ms: int
    ) -> list[WriteReceipt | DynamoError]:
        """Return a result for each write."""
        table, w = self._check_batch(table_name, writes, options)
        if table.conflict_rule == "crdt":
            raise InvalidRequest(
                f"{table.name} has documents, which a batch cannot write; use Change"
            )
        left_ms = start_countdown(timeout_ms)
        results: dict[int, WriteReceipt | DynamoError] = {}
        ids: dict[int, WriteId] = {}
        for index, write in enumerate(writes):
            try:
                item = (table.id, write.key, write.sort_key)
                write_id = self._api.ids.identify(write.operation_id, item)
                ids[index] = self._api.bind_request(write_id, *write.effect)
            except InvalidRequest as error:
                results[index] = error
        rows = tuple(_encode_write(writes[index], write_id) for index, write_id in ids.items())
        batch = BatchPut(BATCH_PUT, 0, timeout_ms, 0, table.id, rows, w, options.strict)
        responses = await self._send_all(batch, [len(row[3] or b"") for row in rows], left_ms)
        too_old: list[int] = []
        for index, response in zip(ids, responses, strict=True):
            if isinstance(response, Failed):
                refusal = to_error(failure_of(response))
                results[index] = ids[index].wrap_error(refusal)
                if ids[index].restamp_after(refusal) is not None:
                    too_old.append(index)
                continue
            results[index] = WriteReceipt(response.context, ids[index].text)
            if options.session is not None:
                write = writes[index]
                item = (table.id, write.key, write.sort_key)
                options.session.used(table, is_write=True)
                options.session.wrote(item, response.context, gone=write.payload is None)

        async def put_alone(index: int) -> None:
            put = partial(self._api.put, table_name, writes[index], options)
            try:
                results[index] = await run_prepaid(self._slots.run(1, put, left_ms))
            except DynamoError as error:
                results[index] = error

        if too_old:
            await asyncio.gather(*map(put_alone, too_old))
        return [results[index] for index in range(len(writes))]

    async def delete(
        self, table_name: str, writes: Sequence[ItemWrite], options: WriteOptions, timeout_ms: int
    ) -> list[WriteReceipt | DynamoError]:
        """Return a result for each delete.

        They run as single deletes. One without a context has a keyed id, whose lookup keeps it out
        of a replication group anyway.
        """
        self._check_batch(table_name, writes, options)
        left_ms = start_countdown(timeout_ms)
        turns = asyncio.Semaphore(IN_FLIGHT_MAX // DELETE_SLOTS)  # other batches may queue between

        async def delete_one(write: ItemWrite) -> WriteReceipt | DynamoError:
            delete = partial(self._api.put, table_name, write, options)
            try:
                async with turns:
                    return await self._slots.run(DELETE_SLOTS, delete, left_ms)
            except DynamoError as error:
                return error

        return await asyncio.gather(*map(delete_one, writes))

    def _check_batch(
        self, table_name: str, writes: Sequence[ItemWrite], options: WriteOptions
    ) -> tuple[TableConfig, int]:
        """Return the table and the encoded W. Raises InvalidRequest."""
        is_repeatable = any(write.operation_id for write in writes)
        table = self._api.find_writable_table(table_name, is_repeatable=is_repeatable)
        w = encode_quorum("w", options.w, table)
        check_writes([((write.key, write.sort_key), write.payload) for write in writes])
        return table, w

    async def _send_all(
        self, batch: BatchGet | BatchPut, sizes: list[int], left_ms: Callable[[], int]
    ) -> list[Any]:
        """Return the node's response to each item, in order, after observing their timestamps."""

        async def send_slice(start: int, end: int) -> list[Any]:
            sends = [
                self._send(_select_items(batch, start + first, start + last), left_ms)
                for first, last in split_into_messages(sizes[start:end])
            ]
            parts = [await sends[0]] if len(sends) == 1 else await asyncio.gather(*sends)
            return list(chain.from_iterable(parts))

        pacer, deadline_ms = self._api.prepare_pacer(), ASYNCIO.now_ms() + left_ms()
        if isinstance(batch, BatchGet):
            responses = await pacer.read_batch(
                pacer.reads, batch.table, len(sizes), deadline_ms, send_slice, _count_bytes
            )
        else:
            responses = await pacer.run(pacer.writes, [*map(weigh, sizes)], deadline_ms, send_slice)
        stamps = [each.stamp for each in responses if not isinstance(each, Failed)]
        self._api.ids.observe_all(stamps)
        return responses

    async def _send(
        self, message: BatchGet | BatchPut, left_ms: Callable[[], int]
    ) -> Sequence[Any]:
        rows: Any = message.items if isinstance(message, BatchGet) else message.writes
        count = len(rows)
        try:
            send = partial(self._api.send, message, BatchResponse)
            return (await self._slots.run(count, send, left_ms)).answers
        except DynamoError as error:
            failure = to_failure(error)
        if failure.code != Code.PERMISSION_DENIED or failure.unknown or count == 1:
            return [failed(0, failure)] * count
        # One forbidden key denies a whole message, but each item has a result of its own.
        singles = [_select_items(message, at, at + 1) for at in range(count)]
        parts = await asyncio.gather(*[self._send(single, left_ms) for single in singles])
        return list(chain.from_iterable(parts))


def _select_items(batch: BatchGet | BatchPut, start: int, end: int) -> BatchGet | BatchPut:
    if isinstance(batch, BatchGet):
        return batch._replace(items=batch.items[start:end])
    return batch._replace(writes=batch.writes[start:end])


def check_item_count(count: int) -> None:
    """Raise InvalidRequest if a batch has too many items."""
    if count > BATCH_ITEMS_MAX:
        raise InvalidRequest(f"the batch has {count} items; send at most {BATCH_ITEMS_MAX}")


def check_writes(writes: Sequence[tuple[Hashable, bytes | None]]) -> None:
    """Raise InvalidRequest if the (item, payload) pairs exceed a limit or repeat an item."""
    check_item_count(len(writes))
    size = sum(len(payload or b"") for _, payload in writes)
    if size > BATCH_BYTES_MAX:
        raise ValueTooLarge(f"the batch has {size} bytes of values; send at most {BATCH_BYTES_MAX}")
    if len(dict(writes)) < len(writes):
        raise InvalidRequest("the batch writes an item twice; send one write per item")


def _encode_write(write: ItemWrite, write_id: WriteId) -> BatchWriteFields:
    return (
        write.key,
        write.sort_key,
        write.context or None,
        write.payload,
        write_id.operation,
        write_id.is_repeatable,
        encode_ttl(write.ttl_ms),
    )


def _count_bytes(response: Any) -> int:
    return 0 if isinstance(response, Failed) else sum(map(len, response.payloads))
