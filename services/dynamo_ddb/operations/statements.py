"""The PartiQL operations: ExecuteStatement, BatchExecuteStatement and ExecuteTransaction."""

import asyncio
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterator, Sequence
from functools import partial
from hashlib import sha256
from typing import Any

import msgspec

from dynamo.toolkit.process import offload
from dynamo.transactions.dynamodb.values import Item, normalize_value, value_size
from dynamo_client import DynamoError, Record
from dynamo_ddb import partiql
from dynamo_ddb.errors import (
    DeniedError,
    DuplicateItemException,
    DynamoDBError,
    ValidationException,
)
from dynamo_ddb.expressions import KeyRange, matches
from dynamo_ddb.operations import transactions, writes
from dynamo_ddb.operations.capacity import ConsumedCapacity
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.operations.failures import describe_failure
from dynamo_ddb.operations.pages import Fetch, PageSource, Start
from dynamo_ddb.operations.reads import Read, has_duplicates
from dynamo_ddb.operations.writes import Write


async def execute_statement(context: Context, request: Members) -> Members:
    source, plan = await _plan(context, request, await context.compute(_parse, request))
    capacity = ConsumedCapacity.requested(request)
    if isinstance(plan, partiql.SelectPlan) and (plan.key is None or source.index is not None):
        response = await _select_page(context, request, source, plan, capacity)
    else:
        if "NextToken" in request:
            raise ValidationException("Invalid NextToken")
        action = _build_action(source, plan, request)
        result = await _run(context, request, action, plan, capacity)
        response = {"Items": list(result.values())}
    if capacity:
        response["ConsumedCapacity"] = capacity.describe()[0]
    return response


async def batch_execute_statement(context: Context, request: Members) -> Members:
    entries, capacity = request["Statements"], ConsumedCapacity.requested(request)
    responses: list[Members] = [{} for _ in entries]
    planned: dict[int, tuple[Read | Write, partiql.Plan]] = {}
    kinds: set[bool] = set()
    context.uses_cache = False  # A statement that fails on a stale table is not repeated.

    def report(error: DynamoError | DynamoDBError) -> Members:
        if isinstance(error, DeniedError):
            context.denials += (error,)
        return describe_failure(error)

    for position, entry in enumerate(entries):
        try:
            statement = await context.compute(_parse, entry)
            kinds.add(statement.is_read)
            responses[position]["TableName"] = statement.table
            source, plan = await _plan(context, entry, statement)
            planned[position] = _build_action(source, plan, entry), plan
        except DynamoDBError as error:
            responses[position]["Error"] = report(error)
    if len(kinds) > 1:
        raise ValidationException("Read and write requests together in a batch are not supported")
    if has_duplicates(action for action, _ in planned.values()):
        raise ValidationException("Provided list of item keys contains duplicates")

    async def run(position: int) -> None:
        try:
            result = await _run(context, entries[position], *planned[position], capacity)
        except (DynamoError, DynamoDBError) as error:
            result = {"Error": report(error)}
        responses[position].update(result)

    await asyncio.gather(*map(run, planned))
    return {
        "Responses": responses,
        **({"ConsumedCapacity": capacity.describe()} if capacity else {}),
    }


async def execute_transaction(context: Context, request: Members) -> Members:
    reads: list[Read] = []
    planned: list[Write] = []
    size = 0
    for entry in request["TransactStatements"]:
        statement = await context.compute(partial(_parse, entry, in_transaction=True))
        source, plan = await _plan(context, entry, statement)
        if _get_return_values(plan) != "NONE":
            raise ValidationException("RETURNING clause is not supported in ExecuteTransaction")
        action = _build_action(source, plan, entry)
        if isinstance(action, Read):
            reads.append(action)
        else:
            planned.append(action)
            size += await context.compute(_measure_parameters, entry)
    if reads and planned:
        raise ValidationException(
            "ExecuteTransaction API does not support both read and write operations in the same "
            "request"
        )
    if reads:
        return await transactions.read_atomically(context, request, reads)
    transactions.check_transaction_size(size)
    return {"Responses": [], **await transactions.write_atomically(context, request, planned)}


def _parse(entry: Members, *, in_transaction: bool = False) -> partiql.Statement:
    statement = partiql.parse_statement(entry["Statement"], entry.get("Parameters"))
    if statement.is_check and not in_transaction:
        raise ValidationException("EXISTS can only be used in ExecuteTransaction write requests")
    return statement


def _measure_parameters(entry: Members) -> int:
    return sum(value_size(normalize_value(each)) for each in entry.get("Parameters", ()))


async def _plan(
    context: Context, entry: Members, statement: partiql.Statement
) -> tuple[PageSource, partiql.Plan]:
    is_read = statement.is_read or statement.is_check
    table = await context.open_table(statement.table, "read" if is_read else "write")
    source = PageSource(table, statement.index, entry.get("ConsistentRead", False))
    return source, await context.compute(partiql.plan_statement, statement, source.schema)


def _build_action(source: PageSource, plan: partiql.Plan, entry: Members) -> Read | Write:
    table = source.table
    if isinstance(plan, partiql.SelectPlan):
        if plan.key is None or source.index is not None:
            raise ValidationException(
                "Select statements within a batch or a transaction must specify the table's whole "
                "primary key in the where clause"
            )
        select = partial(_select, source, plan)
        return Read(table, table.encode_key(plan.key), select, entry.get("ConsistentRead", False))
    if isinstance(plan, partiql.InsertPlan):
        return writes.build_put(table, plan.item, _require_absent)
    guard = writes.build_guard(plan.condition, entry)
    if isinstance(plan, partiql.UpdatePlan):
        return writes.build_update(table, plan.key, plan.update, guard)
    build = writes.build_delete if isinstance(plan, partiql.DeletePlan) else writes.build_check
    return build(table, plan.key, guard)


def _require_absent(old: Item | None) -> None:
    if old is not None:
        raise DuplicateItemException("Duplicate primary key exists in table")


def _get_return_values(plan: partiql.Plan) -> str:
    if isinstance(plan, partiql.UpdatePlan | partiql.DeletePlan):
        return plan.return_values
    return "NONE"


async def _run(
    context: Context,
    entry: Members,
    action: Read | Write,
    plan: partiql.Plan,
    capacity: ConsumedCapacity | None,
) -> Members:
    action.authorize(context.caller)
    if isinstance(action, Read):
        item = await action.run_within_limits()
        if capacity:
            capacity.add_get(action.table, item, entry.get("ConsistentRead", False))
        return action.describe(item)
    written = await action.run_within_limits()
    if capacity:
        old, new = await offload.compute(lambda: (written.old, written.new))
        capacity.add_write(action.table, old, new)
    attributes = await offload.compute(action.select_attributes, _get_return_values(plan), written)
    return {"Item": attributes} if attributes else {}


def _select(source: PageSource, plan: partiql.SelectPlan, item: Item) -> Item | None:
    if not matches(plan.filter, item):
        return None
    return plan.project(source.project(item) if plan.attribute_names is None else item)


async def _select_page(
    context: Context,
    request: Members,
    source: PageSource,
    plan: partiql.SelectPlan,
    capacity: ConsumedCapacity | None,
) -> Members:
    source.require_projected(plan.attribute_names or frozenset())
    limit, after = request.get("Limit"), None
    if "NextToken" in request:
        after = source.parse_start(_decode_token(request))
    if plan.ranges is None:
        source.authorize(context.caller, None)
        fetch = source.scan(context.catalog.resume_keys, after, limit)
    else:
        for keys in plan.ranges:
            source.authorize(context.caller, keys)
        fetch = _query_ranges(source, plan.ranges, plan.descending, after, limit)
    select = partial(_select, source, plan)
    page = await source.read_page(fetch, limit, select, capacity, context.catalog)
    if page.last_key is None:
        return {"Items": page.items}
    token = urlsafe_b64encode(msgspec.json.encode([_hash_statement(request), page.last_key]))
    return {"Items": page.items, "LastEvaluatedKey": page.last_key, "NextToken": token.decode()}


def _query_ranges(
    source: PageSource,
    ranges: Sequence[KeyRange],
    is_reversed: bool,
    after: Start | None,
    limit: int | None,
) -> Fetch:
    def open_ranges(after: Start | None) -> Iterator[Fetch]:
        for keys in ranges:
            if after is None or source.is_within(keys, after):
                yield source.query(keys, is_reversed, after, limit)
                after = None

    fetches = open_ranges(after)
    current = next(fetches, None)

    async def fetch(count: int) -> list[Record]:
        nonlocal current
        while current is not None:
            if records := await current(count):
                return records
            current = next(fetches, None)
        return []

    return fetch


def _decode_token(request: Members) -> Any:
    try:
        data = urlsafe_b64decode(request["NextToken"])
        statement_hash, key = msgspec.json.decode(data, type=tuple[str, dict[str, dict[str, str]]])
    except ValueError, RecursionError, msgspec.DecodeError:
        raise ValidationException("Invalid NextToken") from None
    if statement_hash != _hash_statement(request):
        raise ValidationException("NextToken does not match request")
    return key


def _hash_statement(request: Members) -> str:
    statement = request["Statement"], request.get("Parameters")
    return sha256(msgspec.json.encode(statement, order="sorted")).hexdigest()[:16]
