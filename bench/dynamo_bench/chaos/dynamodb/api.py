"""The workload's requests in DynamoDB's JSON protocol. Unlike an SDK, nothing here retries."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import aiohttp

from dynamo_bench.chaos.transactions.history import (
    EARLY,
    LATE,
    Change,
    Item,
    Shard,
    Step,
    Value,
    parse_item,
)
from dynamo_bench.chaos.transactions.workload import RETRY_S, Failed
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.dynamodb import build_key_schema

Json = dict[str, Any]

INDEX = "by-shelf"
TIMEOUT_S = 8.0
"""Above a gateway's own timeout, so it ends only requests to a paused one."""

_STREAM = {"StreamEnabled": True, "StreamViewType": "NEW_AND_OLD_IMAGES"}
_STREAM_OPERATIONS = ("DescribeStream", "GetShardIterator", "GetRecords")
_NOT_APPLIED = (
    "ServiceUnavailable",
    "ThrottlingException",
    "TransactionConflictException",
    "TransactionInProgressException",
)
_TYPES = {"id": "S", "shelf": "S", "balance": "N"}
_ACTIONS = {"keep": "ConditionCheck", "add": "Update", "put": "Put", "delete": "Delete"}


class DynamoDbGateway:
    """A `Gateway` at a loopback port. An undocumented error raises CannotMeasure."""

    hides_expired = False

    def __init__(
        self, http: aiohttp.ClientSession, port: int, sweep: Callable[[], Awaitable[None]]
    ) -> None:
        """The API has no request for a sweep, so the caller supplies one."""
        self._http, self._url, self._sweep = http, f"http://127.0.0.1:{port}/", sweep

    async def create(self, table: str) -> None:
        if table not in (await self._call("ListTables"))["TableNames"]:
            request = {
                "TableName": table,
                "BillingMode": "PAY_PER_REQUEST",
                "KeySchema": build_key_schema("id"),
                "AttributeDefinitions": _define_attributes("id"),
            }
            extras = {
                "AttributeDefinitions": _define_attributes(*_TYPES),
                "GlobalSecondaryIndexes": [_describe_index("shelf", "balance")],
                "StreamSpecification": _STREAM,
            }
            await self._call("CreateTable", **request | (extras if table == EARLY else {}))
        expiry = (await self._call("DescribeTimeToLive", TableName=table))["TimeToLiveDescription"]
        if table == EARLY and expiry["TimeToLiveStatus"] == "DISABLED":
            wanted = {"Enabled": True, "AttributeName": "expires_s"}
            await self._call("UpdateTimeToLive", TableName=table, TimeToLiveSpecification=wanted)

    async def extend(self) -> None:
        while True:
            table = await self._describe(LATE)
            if "GlobalSecondaryIndexes" not in table:
                await self._call(
                    "UpdateTable",
                    TableName=LATE,
                    AttributeDefinitions=_define_attributes("shelf"),
                    GlobalSecondaryIndexUpdates=[{"Create": _describe_index("shelf")}],
                )
            elif "LatestStreamArn" not in table:
                await self._call("UpdateTable", TableName=LATE, StreamSpecification=_STREAM)
            elif table["GlobalSecondaryIndexes"][0]["IndexStatus"] == "ACTIVE":
                stream = await self._describe_stream(table)
                if stream["StreamStatus"] == "ENABLED":
                    return
            await asyncio.sleep(RETRY_S)

    async def write(self, steps: Sequence[Step], token: str | None) -> None:
        if len(steps) == 1 and token is None:
            await self._call(f"{_ACTIONS[steps[0].effect]}Item", **_encode_step(steps[0]))
            return
        await self._call("TransactWriteItems", **encode_transaction(steps, token))

    async def read(self, items: Sequence[Item]) -> list[Value | None]:
        keys = [{"TableName": item.table, "Key": encode_key(item)} for item in items]
        if len(keys) == 1:
            found = [await self._call("GetItem", ConsistentRead=True, **keys[0])]
        else:
            gets = [{"Get": key} for key in keys]
            found = (await self._call("TransactGetItems", TransactItems=gets))["Responses"]
        return [decode_value(each["Item"]) if "Item" in each else None for each in found]

    async def query(self, table: str, shelf: str) -> list[tuple[Item, Value]]:
        return await self._read_pages(
            "Query",
            table,
            IndexName=INDEX,
            KeyConditionExpression="shelf = :shelf",
            ExpressionAttributeValues={":shelf": {"S": shelf}},
        )

    async def scan(self, table: str) -> list[tuple[Item, Value]]:
        return await self._read_pages("Scan", table, ConsistentRead=True, Limit=50)

    async def list_shards(self, table: str) -> list[Shard]:
        description = await self._describe(table)
        if "LatestStreamArn" not in description:
            return []
        shards = (await self._describe_stream(description))["Shards"]
        return [(table, f"{description['LatestStreamArn']} {each['ShardId']}") for each in shards]

    async def read_log(self, shard: Shard, after: int | None) -> list[Change]:
        table, (stream, id) = shard[0], shard[1].split()
        start = {"ShardIteratorType": "TRIM_HORIZON"}
        if after is not None:
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": str(after)}
        iterator = await self._call("GetShardIterator", StreamArn=stream, ShardId=id, **start)
        page = await self._call("GetRecords", **iterator)
        return [_decode_record(table, record) for record in page["Records"]]

    async def sweep(self) -> None:
        await self._sweep()

    async def _describe(self, table: str) -> Json:
        description: Json = (await self._call("DescribeTable", TableName=table))["Table"]
        return description

    async def _describe_stream(self, table: Json) -> Json:
        response = await self._call("DescribeStream", StreamArn=table["LatestStreamArn"])
        description: Json = response["StreamDescription"]
        return description

    async def _read_pages(
        self, operation: str, table: str, **request: Any
    ) -> list[tuple[Item, Value]]:
        found = []
        while True:
            page = await self._call(operation, TableName=table, **request)
            found += [(parse_item(table, it["id"]["S"]), decode_value(it)) for it in page["Items"]]
            if "LastEvaluatedKey" not in page:
                return found
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    async def _call(self, operation: str, **request: Any) -> Json:
        service = "DynamoDBStreams" if operation in _STREAM_OPERATIONS else "DynamoDB"
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Target": f"{service}_20120810.{operation}",
        }
        try:
            async with (
                asyncio.timeout(TIMEOUT_S),
                self._http.post(self._url, data=json.dumps(request), headers=headers) as response,
            ):
                body: Json = json.loads(await response.read())
        except aiohttp.ClientConnectorError as error:
            raise Failed("not applied", str(error)) from None
        except (aiohttp.ClientError, TimeoutError) as error:
            raise Failed("unknown", repr(error)) from None
        if response.status != 200:
            raise translate_error(operation, body)
        return body


def translate_error(operation: str, body: Json) -> Exception:
    kind, message = body["__type"].rpartition("#")[2], f"{operation}: {body}"
    if kind == "ConditionalCheckFailedException":
        return Failed("rejected", message, [0])
    if kind == "TransactionCanceledException":
        codes = [reason["Code"] for reason in body["CancellationReasons"]]
        false_tests = [at for at, code in enumerate(codes) if code == "ConditionalCheckFailed"]
        return Failed("rejected" if false_tests else "not applied", message, false_tests)
    if kind == "InternalServerError":
        return Failed("unknown", message)
    # A table change that is repeated after a lost response may meet its own effect.
    if kind in _NOT_APPLIED or operation in ("CreateTable", "UpdateTable", "UpdateTimeToLive"):
        return Failed("not applied", message)
    return CannotMeasure(f"the gateway returned an unexpected error for {message}")


def encode_transaction(steps: Sequence[Step], token: str | None) -> Json:
    """Return the members of a TransactWriteItems request."""
    actions = [{_ACTIONS[step.effect]: _encode_step(step)} for step in steps]
    return {"TransactItems": actions} | ({} if token is None else {"ClientRequestToken": token})


def _encode_step(step: Step) -> Json:
    request: Json = {"TableName": step.item.table}
    values: Json = {} if step.operand is None else {":operand": {"N": str(step.operand)}}
    request["ConditionExpression"] = {
        "equals": "attribute_not_exists(id)",
        "written by": "trail[0] = :operand",
        "covers": "balance >= :operand",
    }[step.test]
    attributes = {} if step.value is None else encode_value(step.value)
    if step.effect == "put":
        request["Item"] = encode_key(step.item) | attributes
    else:
        request["Key"] = encode_key(step.item)
    if step.effect == "add":
        values |= {f":{name}": attributes[name] for name in ("trail", "balance", "shelf")}
        request["UpdateExpression"] = (
            "SET trail = list_append(trail, :trail), shelf = :shelf ADD balance :balance"
        )
    return request | ({"ExpressionAttributeValues": values} if values else {})


def encode_key(item: Item) -> Json:
    return {"id": {"S": item.key}}


def encode_value(value: Value) -> Json:
    return {
        "trail": {"L": [{"N": str(id)} for id in value.trail]},
        "balance": {"N": str(value.balance)},
        "shelf": {"S": value.shelf},
        "expires_s": {"N": str(value.expires_s)},
    }


def decode_value(item: Json) -> Value:
    trail = tuple(int(id["N"]) for id in item["trail"]["L"])
    return Value(trail, int(item["balance"]["N"]), item["shelf"]["S"], int(item["expires_s"]["N"]))


def _decode_record(table: str, record: Json) -> Change:
    change = record["dynamodb"]
    old, new = (
        decode_value(change[name]) if name in change else None for name in ("OldImage", "NewImage")
    )
    item = parse_item(table, change["Keys"]["id"]["S"])
    return Change(int(change["SequenceNumber"]), item, old, new, "userIdentity" in record)


def _define_attributes(*names: str) -> list[Json]:
    return [{"AttributeName": name, "AttributeType": _TYPES[name]} for name in names]


def _describe_index(*names: str) -> Json:
    keys = build_key_schema(*names)
    return {"IndexName": INDEX, "KeySchema": keys, "Projection": {"ProjectionType": "ALL"}}
