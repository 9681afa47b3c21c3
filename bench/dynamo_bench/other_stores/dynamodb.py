"""Any endpoint that speaks DynamoDB's protocol: ScyllaDB Alternator, DynamoDB local, Amazon's."""

from contextlib import AsyncExitStack
from typing import Any

from dynamo_bench.other_stores.peer import TIMEOUT_S, Absent, Peer, Wanted, client, until

TABLE = "dynamo-bench"
REGION = "us-east-1"


async def opened(stack: AsyncExitStack, wanted: Wanted) -> Peer:
    """Raises Absent, CannotMeasure, and what the client raises."""
    if wanted.dynamodb is None:
        raise Absent("name a running endpoint: --dynamodb http://HOST:PORT")
    session, config = client("aiobotocore.session"), client("aiobotocore.config")
    how = config.AioConfig(
        max_pool_connections=wanted.in_flight,
        connect_timeout=TIMEOUT_S,
        read_timeout=TIMEOUT_S,
        retries={"total_max_attempts": 1},
    )
    made = session.get_session().create_client(
        "dynamodb", endpoint_url=wanted.dynamodb, region_name=REGION, config=how
    )
    database = await stack.enter_async_context(made)
    await database.list_tables()  # nobody there, or no credentials: waiting would not help
    await until(lambda: _table(database), wanted.dynamodb)

    async def get(key: bytes) -> object:
        return await database.get_item(
            TableName=TABLE, Key={"key": {"B": key}}, ConsistentRead=True
        )

    async def put(key: bytes, value: bytes) -> object:
        item = {"key": {"B": key}, "value": {"B": value}}
        return await database.put_item(TableName=TABLE, Item=item)

    return Peer(
        name="DynamoDB",
        writes="the endpoint says so; its protocol tells neither of disks nor of servers",
        reads="strongly consistent",
        chosen="ConsistentRead, because ours sees every acknowledged write as well",
        get=get,
        put=put,
    )


async def _table(database: Any) -> None:
    """Let it be there, and active."""
    there = await database.list_tables()
    if TABLE not in there["TableNames"]:
        await database.create_table(
            TableName=TABLE,
            BillingMode="PAY_PER_REQUEST",
            AttributeDefinitions=[{"AttributeName": "key", "AttributeType": "B"}],
            KeySchema=[{"AttributeName": "key", "KeyType": "HASH"}],
        )
    told = await database.describe_table(TableName=TABLE)
    if told["Table"]["TableStatus"] != "ACTIVE":
        raise LookupError("the table is not active yet")
