"""Read-only calls that tools such as Terraform make. They report that a feature is off."""

from dynamo_ddb.errors import PolicyNotFoundException, TableNotFoundException
from dynamo_ddb.names import parse_table_arn
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.operations.pages import PageSource
from dynamo_ddb.tables.table import Table


async def describe_endpoints(context: Context, request: Members) -> Members:
    address = context.host.decode(errors="replace")
    return {"Endpoints": [{"Address": address, "CachePeriodInMinutes": 1440}]}


async def describe_limits(context: Context, request: Members) -> Members:
    """Report DynamoDB's default quotas; capacity is not enforced."""
    return {
        "AccountMaxReadCapacityUnits": 80_000,
        "AccountMaxWriteCapacityUnits": 80_000,
        "TableMaxReadCapacityUnits": 40_000,
        "TableMaxWriteCapacityUnits": 40_000,
    }


async def describe_continuous_backups(context: Context, request: Members) -> Members:
    name = request["TableName"]
    context.caller.require_any_key("read", name)
    if await context.catalog.find(name) is None:
        raise TableNotFoundException(f"Table not found: {name}")
    return {
        "ContinuousBackupsDescription": {
            "ContinuousBackupsStatus": "DISABLED",
            "PointInTimeRecoveryDescription": {"PointInTimeRecoveryStatus": "DISABLED"},
        }
    }


async def describe_contributor_insights(context: Context, request: Members) -> Members:
    PageSource(await _require_table(context, request["TableName"]), request.get("IndexName"), False)
    return {**request, "ContributorInsightsStatus": "DISABLED"}


async def describe_kinesis_streaming_destination(context: Context, request: Members) -> Members:
    table = await _require_table(context, request["TableName"])
    return {"TableName": table.name, "KinesisDataStreamDestinations": []}


async def get_resource_policy(context: Context, request: Members) -> Members:
    arn = request["ResourceArn"]
    await _require_table(context, parse_table_arn(arn.partition("/stream/")[0]))
    raise PolicyNotFoundException(f"Resource-based policy not found for the provided ARN: {arn}")


async def _require_table(context: Context, name: str) -> Table:
    context.caller.require_any_key("read", name)
    return await context.catalog.require(name)
