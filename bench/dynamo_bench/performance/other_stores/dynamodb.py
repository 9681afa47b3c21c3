"""Adapter for a DynamoDB-compatible endpoint, such as DynamoDB local or ScyllaDB Alternator.

botocore signs the requests and aiohttp sends them. aiobotocore would do both, but each of its
releases accepts only a few older versions of botocore, which conflicts with requirements.lock.
"""

import json
from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import aiohttp

from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.performance.other_stores.adapter import (
    TIMEOUT_S,
    AdapterOptions,
    StoreAdapter,
    StoreUnavailable,
    import_client,
    wait_ready,
)

TABLE = "dynamo-bench"
REGION = "us-east-1"

Call = Callable[..., Awaitable[Any]]
"""Takes an operation's name and its request's members, and returns the response."""


async def open_store(stack: AsyncExitStack, options: AdapterOptions) -> StoreAdapter:
    if options.dynamodb is None:
        raise StoreUnavailable("name a running endpoint: --dynamodb http://HOST:PORT")
    call = await _connect(stack, options.dynamodb, options.in_flight)
    await call("ListTables")  # fail fast on a wrong endpoint or wrong credentials
    await wait_ready(partial(_ensure_table, call), options.dynamodb)

    async def get(key: bytes) -> object:
        return await call("GetItem", TableName=TABLE, Key={"key": _wrap(key)}, ConsistentRead=True)

    async def put(key: bytes, value: bytes) -> object:
        item = {"key": _wrap(key), "value": _wrap(value)}
        return await call("PutItem", TableName=TABLE, Item=item)

    return StoreAdapter(
        name="DynamoDB",
        writes="the endpoint responds; the protocol does not expose its durability",
        reads="strongly consistent",
        chosen="ConsistentRead, to match a strict dynamo-kv table",
        get=get,
        put=put,
    )


async def _connect(stack: AsyncExitStack, endpoint: str, connections: int) -> Call:
    """Return a client that never retries. It raises ConnectionError for an error response."""
    credentials = import_client("botocore.session").get_session().get_credentials()
    if credentials is None:
        raise CannotMeasure("--dynamodb needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
    signer = import_client("botocore.auth").SigV4Auth(credentials, "dynamodb", REGION)
    build_request = import_client("botocore.awsrequest").AWSRequest
    session = await stack.enter_async_context(
        aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=connections),
            timeout=aiohttp.ClientTimeout(total=TIMEOUT_S),
        )
    )

    async def call(operation: str, **members: object) -> Any:
        headers = {
            "Content-Type": "application/x-amz-json-1.0",
            "X-Amz-Target": f"DynamoDB_20120810.{operation}",
        }
        request = build_request("POST", endpoint, headers, body := json.dumps(members).encode())
        signer.add_auth(request)
        async with session.post(endpoint, data=body, headers=dict(request.headers)) as response:
            content = await response.read()
        if response.status != 200:
            raise ConnectionError(f"{operation} got status {response.status}: {content[:200]!r}")
        return json.loads(content)

    return call


def _wrap(data: bytes) -> dict[str, str]:
    return {"B": b64encode(data).decode()}


async def _ensure_table(call: Call) -> None:
    """Create the table if needed. Raises LookupError until it is active."""
    if TABLE not in (await call("ListTables"))["TableNames"]:
        await call(
            "CreateTable",
            TableName=TABLE,
            BillingMode="PAY_PER_REQUEST",
            AttributeDefinitions=[{"AttributeName": "key", "AttributeType": "B"}],
            KeySchema=[{"AttributeName": "key", "KeyType": "HASH"}],
        )
    if (await call("DescribeTable", TableName=TABLE))["Table"]["TableStatus"] != "ACTIVE":
        raise LookupError("the table is not active yet")
