"""BatchGetItem and BatchWriteItem. Each item succeeds or fails by itself."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial

from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb.values import Item, normalize_item
from dynamo_client import DynamoError, OutcomeUnknown, TransactionConflict, Unavailable
from dynamo_ddb.errors import ValidationException
from dynamo_ddb.expressions import parse_expressions
from dynamo_ddb.memory import SMALL_BYTES
from dynamo_ddb.operations import writes
from dynamo_ddb.operations.capacity import ConsumedCapacity
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.operations.reads import (
    Read,
    estimate_read_bytes,
    has_duplicates,
    measure_items,
    read_all,
)
from dynamo_ddb.operations.throttling import MaximumExceeded
from dynamo_ddb.shapes.model import (
    OBJECT,
    ListOf,
    Unnamed,
    add_violation,
    build_violation_error,
    validate,
)
from dynamo_ddb.tables.table import Table

GETS_MAX = 100
WRITES_MAX = 25
RESPONSE_BYTES_MAX = 16 << 20
"""Further keys are returned as unprocessed."""
CONCURRENT_GETS = 25
"""Unless a table's items are small. Raising it shortens large batches, and lets one request hold
more items beyond the limit."""

_Unprocessed = DynamoError | MaximumExceeded


async def batch_get_item(context: Context, request: Members) -> Members:
    tables = _get_request_items(request, "BatchGetItem")
    for name, entry in tables.items():
        shape = Unnamed(ListOf(OBJECT, 1, GETS_MAX), f"RequestItems.{name[:255]}.member.Keys")
        validate(shape, entry["Keys"])
    if sum(len(entry["Keys"]) for entry in tables.values()) > GETS_MAX:
        raise ValidationException("Too many items requested for the BatchGetItem call")
    sources: list[tuple[str, Members]] = []
    reads: list[Read] = []
    for name, entry in tables.items():
        keys = await context.compute(_normalize_keys, entry["Keys"])
        projection = (await context.compute(parse_expressions, "GetItem", entry)).projection
        select = None if projection is None else projection.apply
        table = await context.open_table(name, "read")
        is_consistent = entry.get("ConsistentRead", False)
        reads += [Read(table, table.encode_key(key), select, is_consistent) for key in keys]
        sources += [(name, key) for key in keys]
    _check_actions(context, reads)

    found: Members = {name: [] for name in tables}
    unprocessed: Members = {}
    capacity = ConsumedCapacity.requested(request)
    estimate = estimate_read_bytes(reads)
    async with context.catalog.read_memory.reserve(estimate):
        at_once = GETS_MAX if estimate <= SMALL_BYTES else CONCURRENT_GETS
        results = await _read_until_full(reads, at_once)
    for position, (read, (name, key)) in enumerate(zip(reads, sources, strict=True)):
        if position < len(results) and not isinstance(item := results[position], _Unprocessed):
            found[name] += read.describe(item).values()
            if capacity:
                capacity.add_get(read.table, item, read.is_consistent)
            continue
        unprocessed.setdefault(name, {**tables[name], "Keys": []})["Keys"].append(key)
    response: Members = {"Responses": found, "UnprocessedKeys": unprocessed}
    if capacity:
        response["ConsumedCapacity"] = capacity.describe()
    return response


async def batch_write_item(context: Context, request: Members) -> Members:
    tables = _get_request_items(request, "BatchWriteItem")
    if not all(1 <= len(entries) <= WRITES_MAX for entries in tables.values()):
        violations: list[str] = []
        rule = (
            "Map value must satisfy constraint: [Member must have length less than or equal to "
            f"{WRITES_MAX}, Member must have length greater than or equal to 1]"
        )
        add_violation(violations, tables, "requestItems", rule)
        raise build_violation_error(violations)
    sources = [(name, entry) for name, entries in tables.items() for entry in entries]
    if len(sources) > WRITES_MAX:
        raise ValidationException("Too many items requested for the BatchWriteItem call")
    builders = [(name, await context.compute(_parse_write, entry)) for name, entry in sources]
    planned = [build(await context.open_table(name, "write")) for name, build in builders]
    _check_actions(context, planned)

    results = _keep_unprocessed(await writes.run_unconditional(planned))
    done = []
    unprocessed: Members = {}
    for write, (name, entry), result in zip(planned, sources, results, strict=True):
        if isinstance(result, _Unprocessed):
            unprocessed.setdefault(name, []).append(entry)
        else:
            done.append((write, result))
    described = await offload.compute(writes.describe_writes, request, done)
    return {"UnprocessedItems": unprocessed, **described}


async def _read_until_full(reads: Sequence[Read], at_once: int) -> list[Item | _Unprocessed | None]:
    """Return the results of as many of the first reads as fit in a response."""
    results: list[Item | _Unprocessed | None] = []
    total = 0
    while wave := reads[len(results) : len(results) + at_once]:
        items = _keep_unprocessed(await read_all(wave), may_all_fail=bool(results))
        for item, size in zip(items, await measure_items(wave, items), strict=True):
            if (total := total + size) > RESPONSE_BYTES_MAX:
                return results
            results.append(item)
    return results


def _get_request_items(request: Members, operation: str) -> Members:
    tables: Members | None = request.get("RequestItems")
    if not tables:
        raise ValidationException(f"The requestItems parameter is required for {operation}")
    return tables


def _normalize_keys(keys: list[object]) -> list[Item]:
    return [normalize_item(key) for key in keys]


def _parse_write(entry: Members) -> Callable[[Table], writes.Write]:
    if len(entry) != 1:
        raise ValidationException(
            "A WriteRequest must contain exactly one of PutRequest and DeleteRequest"
        )
    if "PutRequest" in entry:
        return partial(writes.build_put, item=normalize_item(entry["PutRequest"]["Item"]))
    return partial(writes.build_delete, key=normalize_item(entry["DeleteRequest"]["Key"]))


def _check_actions(context: Context, actions: Sequence[Read | writes.Write]) -> None:
    if has_duplicates(actions):
        raise ValidationException("Provided list of item keys contains duplicates")
    for action in actions:
        action.authorize(context.caller)


def _keep_unprocessed[T](
    outcomes: Iterable[T | BaseException], *, may_all_fail: bool = False
) -> list[T | _Unprocessed]:
    """Return each result, or the error of a call that was not applied and may be repeated.

    Raises any other error.
    """
    results: list[T | _Unprocessed] = []
    refusals = []
    for result in outcomes:
        if isinstance(result, BaseException):
            if isinstance(result, OutcomeUnknown) or not isinstance(
                result, Unavailable | TransactionConflict | MaximumExceeded
            ):
                raise result
            if not isinstance(result, TransactionConflict):
                refusals.append(result)
        results.append(result)
    if len(refusals) == len(results) and not may_all_fail:
        raise refusals[0]
    return results
