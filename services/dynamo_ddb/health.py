"""Whether a gateway can serve, as `/health` reports it (design/security.md#health-checks)."""

import asyncio

from dynamo_client import Database, DynamoError, Overloaded, UnknownTable

PROBED_TABLES = ("health-probe-1", "health-probe-2", "health-probe-3", "health-probe-4")
"""Several names, so that the loss of one partition does not take every gateway out of service."""


async def find_health_problem(database: Database) -> str:
    """Look up tables in the catalog, as every request does. Return why that fails, or ""."""
    if database.view().restoring and await _is_restoring(database):
        return ""  # No gateway could do better, and only one in service can tell callers to retry.
    problems = await asyncio.gather(*(_look_up(database, name) for name in PROBED_TABLES))
    return problems[0] if all(problems) else ""


async def _is_restoring(database: Database) -> bool:
    try:
        states = [node["state"] for node in (await database.status())["nodes"].values()]
    except DynamoError:
        return False
    return 2 * states.count("restoring") > len(states)


async def _look_up(database: Database, name: str) -> str:
    try:
        await database.transactions.describe_table(name)
    except UnknownTable, Overloaded:  # Another gateway would meet the same overload.
        return ""
    except DynamoError as error:
        return str(error) or type(error).__name__
    return ""
