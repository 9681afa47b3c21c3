"""Run the steps of pipelined requests through the batch service or the unary handlers."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from inspect import unwrap

from dynamo.config import TableConfig
from dynamo.errors import DynamoError, InvalidRequest
from dynamo.model.pr import TABLE_PR
from dynamo.operations.capacity import Capacity
from dynamo_node.api.charges import run_prepaid
from dynamo_node.api.grpc.calls import get_optional
from dynamo_node.api.grpc.kv import KvServicer, parse_read_options, render_item
from dynamo_node.api.grpc.pipeline.ordering import Step
from dynamo_node.api.grpc.pipeline.results import Results
from dynamo_node.api.grpc.strong import StrongServicer
from dynamo_node.api.service import ItemWrite, ReadOptions, WriteOptions, needs_read, needs_stamp

SINGLES_MAX = 256
"""Unbatched operations in flight for all streams; more wait. Raising it: less room in the node for
unary calls; lowering it: slower strong and CRDT operations when owners are far apart."""

Failures = list[tuple[int, DynamoError]]
"""Errors by position in a step."""


class StepExecutor:
    """Shared by all streams. Each operation reaches the node through `ApiService.send`."""

    def __init__(self, kv: KvServicer, strong: StrongServicer) -> None:
        self._api, self._batches = kv.api, kv.batches
        self._singles = Capacity(SINGLES_MAX)
        self._handlers = {
            "get": partial(unwrap(KvServicer.Get), kv),
            "put": partial(unwrap(KvServicer.Put), kv),
            "delete": partial(unwrap(KvServicer.Delete), kv),
            "change": partial(unwrap(KvServicer.Change), kv),
            "touch": partial(unwrap(KvServicer.Touch), kv),
            "strong_get": partial(unwrap(StrongServicer.Get), strong),
            "strong_put": partial(unwrap(StrongServicer.Put), strong),
            "strong_increment": partial(unwrap(StrongServicer.Increment), strong),
            "strong_touch": partial(unwrap(StrongServicer.Touch), strong),
        }

    async def run(self, step: Step, results: Results, left_ms: Callable[[], int]) -> None:
        """Record a result or an error for each operation of the step."""
        if len(step.requests) == 1:
            await self._run_single(step, 0, results, left_ms)
        elif rest := await self._run_batch(step, results, left_ms):
            await asyncio.gather(*[self._run_single(step, at, results, left_ms) for at in rest])

    async def _run_single(
        self, step: Step, position: int, results: Results, left_ms: Callable[[], int]
    ) -> None:
        index, request = step.indexes[position], step.requests[position]
        try:
            if not step.kind:
                raise InvalidRequest("the operation is empty or unknown; set a field such as `get`")
            handler = partial(self._handlers[step.kind], request)
            results.set_response(index, step.kind, await self._singles.run(1, handler, left_ms))
        except DynamoError as error:
            results.set_error(index, request, error)

    async def _run_batch(
        self, step: Step, results: Results, left_ms: Callable[[], int]
    ) -> Sequence[int]:
        """Return the positions of the operations that need to run alone for their own result."""
        run = self._read if step.kind == "get" else self._write
        try:
            if step.kind == "delete":
                table = self._api.find_table(step.items[0][0])
                if any(
                    needs_read(table, None, each.context) or each.HasField("pr")
                    for each in step.requests
                ):
                    return range(len(step.requests))
                if any(needs_stamp(table, None, each.context) for each in step.requests):
                    return await self._delete_after_read(table, step, results, left_ms)
            failures = await run(step, results, left_ms())
        except DynamoError:  # The batch was rejected before any of it was sent.
            return range(len(step.requests))
        for position, error in failures:
            results.set_error(step.indexes[position], step.requests[position], error)
        return ()

    async def _delete_after_read(
        self, table: TableConfig, step: Step, results: Results, left_ms: Callable[[], int]
    ) -> Sequence[int]:
        """Delete the items that could be read, and return the positions of the others.

        The read is what counts against a rate limit.
        """
        keys = [item[1:] for item in step.items]
        found = await self._batches.get(table, keys, ReadOptions(pr=TABLE_PR), left_ms() // 4)
        read, rest = Step(step.kind, step.level), []
        for position, item in enumerate(found):
            if isinstance(item, DynamoError):
                rest.append(position)
            else:
                read.indexes.append(step.indexes[position])
                read.items.append(step.items[position])
                read.requests.append(step.requests[position])
        del found  # it holds the values
        if read.requests:
            for position, error in await run_prepaid(self._write(read, results, left_ms())):
                results.set_error(read.indexes[position], read.requests[position], error)
        return rest

    async def _read(self, step: Step, results: Results, timeout_ms: int) -> Failures:
        first = step.requests[0]
        table = self._api.find_table(first.table)
        keys = [item[1:] for item in step.items]
        items = await self._batches.get(
            table, keys, parse_read_options(self._api, table, first), timeout_ms
        )
        failures: Failures = []
        for position, item in enumerate(items):
            try:
                if isinstance(item, DynamoError):
                    failures.append((position, item))
                elif table.conflict_rule == "crdt":
                    results.set_response(step.indexes[position], "get", render_item(table, item))
                else:
                    results.set_item(step.indexes[position], item)
            except DynamoError as error:
                failures.append((position, error.with_traceback(None)))
        return failures

    async def _write(self, step: Step, results: Results, timeout_ms: int) -> Failures:
        first, is_put = step.requests[0], step.kind == "put"
        writes = [
            ItemWrite(
                key,
                sort_key,
                request.value if is_put else None,
                request.context,
                request.operation_id,
                get_optional(request, "ttl_ms") if is_put else None,
            )
            for (_, key, sort_key), request in zip(step.items, step.requests, strict=True)
        ]
        options = WriteOptions(get_optional(first, "w"), first.strict)
        receipts = await self._batches.put(first.table, writes, options, timeout_ms)
        failures: Failures = []
        for position, receipt in enumerate(receipts):
            if isinstance(receipt, DynamoError):
                failures.append((position, receipt))
            else:
                results.set_receipt(step.indexes[position], step.kind, receipt)
        return failures
