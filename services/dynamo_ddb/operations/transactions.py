"""TransactWriteItems and TransactGetItems, and the execution that ExecuteTransaction shares."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from hashlib import sha256
from itertools import batched

import msgspec

from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb.errors import EmptyKey
from dynamo.transactions.dynamodb.stored_items import Computed
from dynamo.transactions.dynamodb.values import Item, item_size, normalize_item
from dynamo.transactions.dynamodb.values.size import SizeBudget
from dynamo_client import Action, DynamoError, TransactionCancelled, TransactionConflict
from dynamo_ddb.errors import DynamoDBError, TransactionCanceledException, ValidationException
from dynamo_ddb.expressions import parse_expressions
from dynamo_ddb.operations import throttling, writes
from dynamo_ddb.operations.batches import CONCURRENT_GETS
from dynamo_ddb.operations.capacity import ConsumedCapacity
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.operations.failures import describe_failure
from dynamo_ddb.operations.reads import Read, estimate_read_bytes, has_duplicates, measure_items
from dynamo_ddb.operations.writes import Write
from dynamo_ddb.tables.table import Table

TRANSACTION_BYTES_MAX = 4 << 20
_TOO_LARGE = "Transaction payload size cannot exceed 4MB"


async def transact_write_items(context: Context, request: Members) -> Members:
    builders: list[Callable[[], Write]] = []
    budget = SizeBudget(TRANSACTION_BYTES_MAX, _TOO_LARGE)
    for entry in request["TransactItems"]:
        if len(entry) != 1:
            raise ValidationException(
                "TransactItems can only contain one of Check, Put, Update or Delete"
            )
        ((kind, action),) = entry.items()
        item = await context.compute(normalize_item, action["Item" if kind == "Put" else "Key"])
        expressions = await context.compute(
            parse_expressions, "UpdateItem" if kind == "Update" else "DeleteItem", action
        )
        guard = writes.build_guard(expressions.condition, action)
        is_check = kind == "ConditionCheck"
        table = await context.open_table(action["TableName"], "read" if is_check else "write")
        budget.charge(await context.compute(item_size, item))
        if kind == "Update":
            await context.compute(
                normalize_item, action.get("ExpressionAttributeValues", {}), budget
            )
            builders.append(partial(writes.build_update, table, item, expressions.update, guard))
        else:
            builders.append(partial(_BUILDERS[kind], table, item, guard))
    return await write_atomically(context, request, _build_all(builders))


async def transact_get_items(context: Context, request: Members) -> Members:
    builders: list[Callable[[], Read]] = []
    for entry in request["TransactItems"]:
        key = await context.compute(normalize_item, entry["Get"]["Key"])
        expressions = await context.compute(parse_expressions, "GetItem", entry["Get"])
        projection = expressions.projection
        select = None if projection is None else projection.apply
        table = await context.open_table(entry["Get"]["TableName"], "read")
        builders.append(partial(_build_read, table, key, select))
    return await read_atomically(context, request, _build_all(builders))


async def write_atomically(context: Context, request: Members, planned: Sequence[Write]) -> Members:
    """Apply all the writes or none. Raises TransactionCanceledException."""
    _check_actions(context, planned)
    throttling.admit_actions([write.table for write in planned], "Write", 2)
    actions = [
        Action(write.table.store, write.stored_key[0], Computed(write.compute), write.stored_key[1])
        for write in planned
    ]
    token, fingerprint = None, b""
    if "ClientRequestToken" in request:
        token = f"{context.caller.user}/{request['ClientRequestToken']}"
        fingerprint = await context.compute(_compute_fingerprint, request)
    try:
        results = await context.catalog.transactions.write(
            actions, token=token, fingerprint=fingerprint
        )
    except TransactionCancelled as error:
        raise _build_cancellation(error.reasons) from None
    if results is not None:
        done = list(zip(planned, results, strict=True))
        for write, written in done:
            if write.table.limits:
                await throttling.charge_write(write.table, written, 2)
        return await offload.compute(
            partial(writes.describe_writes, request, done, is_transaction=True)
        )
    if capacity := ConsumedCapacity.requested(
        request, is_transaction=True
    ):  # A replay costs reads.
        for write in planned:
            capacity.add_get(write.table, write.key, True)
        return {"ConsumedCapacity": capacity.describe()}
    return {}


async def read_atomically(context: Context, request: Members, reads: Sequence[Read]) -> Members:
    """Read the items as of one moment. Raises TransactionCanceledException."""
    _check_actions(context, reads)
    throttling.admit_actions([read.table for read in reads], "Read", 2)
    estimate = estimate_read_bytes(reads)
    try:
        async with context.catalog.read_memory.reserve(estimate):
            if estimate > 4 * TRANSACTION_BYTES_MAX:
                await _check_size_first(reads)
            items = await context.catalog.transactions.read(
                [(read.table.store, *read.stored_key) for read in reads]
            )
    except TransactionCancelled as error:
        raise _build_cancellation(error.reasons) from None
    except TransactionConflict as error:
        raise _build_cancellation([error] * len(reads)) from None
    sizes = await measure_items(reads, items)
    for read, size in zip(reads, sizes, strict=True):
        throttling.charge_transactional_read(read.table, size)
    check_transaction_size(sum(sizes))
    pairs = list(zip(reads, items, strict=True))
    response: Members = {"Responses": [read.describe(item) for read, item in pairs]}
    if capacity := ConsumedCapacity.requested(request, is_transaction=True):
        for read, item in pairs:
            capacity.add_get(read.table, item, True)
        response["ConsumedCapacity"] = capacity.describe()
    return response


def check_transaction_size(size: int) -> None:
    if size > TRANSACTION_BYTES_MAX:
        raise ValidationException(_TOO_LARGE)


_BUILDERS: dict[str, Callable[[Table, Item, writes.Guard | None], Write]] = {
    "Put": writes.build_put,
    "Delete": writes.build_delete,
    "ConditionCheck": writes.build_check,
}


async def _check_size_first(reads: Sequence[Read]) -> None:
    """Refuse oversized items early; the atomic read would hold them all, twice."""
    total = 0
    for wave in batched(reads, CONCURRENT_GETS, strict=False):
        items = await asyncio.gather(*(read.run() for read in wave))
        total += sum(await measure_items(wave, items))
        check_transaction_size(total)


def _compute_fingerprint(request: Members) -> bytes:
    return sha256(msgspec.json.encode(request, order="sorted")).digest()[:16]


def _build_read(table: Table, key: Item, select: Callable[[Item], Item] | None) -> Read:
    return Read(table, table.encode_key(key), select)


def _build_all[ActionT: (Read, Write)](builders: Sequence[Callable[[], ActionT]]) -> list[ActionT]:
    """The first action that does not fit its table's schema cancels the transaction."""
    actions: list[ActionT] = []
    for position, build in enumerate(builders):
        try:
            actions.append(build())
        except EmptyKey:
            raise
        except ValidationException as error:
            reasons = [error if each == position else None for each in range(len(builders))]
            raise _build_cancellation(reasons) from None
    return actions


def _check_actions(context: Context, actions: Sequence[Read | Write]) -> None:
    if has_duplicates(actions):
        raise ValidationException(
            "Transaction request cannot include multiple operations on one item"
        )
    for action in actions:
        action.authorize(context.caller)


def _build_cancellation(reasons: Sequence[BaseException | None]) -> TransactionCanceledException:
    described: list[Members] = []
    for reason in reasons:
        if reason is not None and not isinstance(reason, DynamoError | DynamoDBError):
            raise reason
        described.append({"Code": "None"} if reason is None else describe_failure(reason))
    codes = ", ".join(reason["Code"] for reason in described)
    return TransactionCanceledException(
        f"Transaction cancelled, please refer cancellation reasons for specific reasons [{codes}]",
        CancellationReasons=described,
    )
