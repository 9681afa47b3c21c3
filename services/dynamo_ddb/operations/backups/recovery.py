"""UpdateContinuousBackups and DescribeContinuousBackups, and the times that can be restored."""

from datetime import UTC, datetime
from typing import Any

import structlog
from msgspec import UNSET
from msgspec.structs import replace

from dynamo.transactions.dynamodb.definition import Recovery, TableDefinition
from dynamo_client import CorruptData
from dynamo_client.backups.single_table import LocationError
from dynamo_ddb.backups.archiving import RECOVERY_DAYS, find_recovery_days, start_archiving
from dynamo_ddb.backups.history import LAG_MS, Period
from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import (
    ContinuousBackupsUnavailableException,
    DynamoDBError,
    PointInTimeRecoveryUnavailableException,
    ResourceNotFoundException,
    TableNotFoundException,
    ValidationException,
)
from dynamo_ddb.jobs.store import DAY_S, draw_id
from dynamo_ddb.operations.backups.sources import WAIT_S, check_location, require_table
from dynamo_ddb.operations.context import Context, Members
from dynamo_ddb.tables.table import Table

SKEW_MS = 2000
"""How far a caller's "now" may be ahead of the gateway's."""


async def update_continuous_backups(context: Context, request: Members) -> Members:
    name, setting = request["TableName"], request["PointInTimeRecoverySpecification"]
    context.caller.require("admin", name)
    is_enabled, wanted = setting["PointInTimeRecoveryEnabled"], setting.get("RecoveryPeriodInDays")
    if wanted is not None and not is_enabled:
        raise ValidationException(
            "RecoveryPeriodInDays cannot be specified when PointInTimeRecoveryEnabled is false"
        )
    table = await require_table(context, name)
    if not table.is_active:
        raise ContinuousBackupsUnavailableException(f"Table is being created or deleted: {name}")
    if is_enabled:
        await check_location(context, table, draw_id())
    replicas = await _list_replicas(context, table)
    region = context.region if context.region in replicas else ""

    def change(current: TableDefinition) -> TableDefinition:
        old = current.recovery or Recovery(now_ms(), {})
        days = {at: old.days[at] for at in ("", *replicas) if at in old.days and at != region}
        if is_enabled:
            days[region] = wanted or old.days.get(region, RECOVERY_DAYS)
        return replace(current, recovery=Recovery(old.since_ms, days) if days else UNSET)

    if is_enabled or table.definition.recovery:
        try:
            await context.catalog.change(name, change)
        except ResourceNotFoundException:
            raise TableNotFoundException(f"Table not found: {name}") from None
        await start_archiving(context.backups.jobs, has_changed=True)
    return await _describe(context, await require_table(context, name), WAIT_S)


async def describe_continuous_backups(context: Context, request: Members) -> Members:
    context.caller.require_any_key("read", request["TableName"])
    table = await require_table(context, request["TableName"])
    if find_recovery_days(table.definition) and await _is_archived_here(context, table):
        # `dynamo restore` brings back the setting without the job.
        await start_archiving(context.backups.jobs, has_changed=False)
    return await _describe(context, table, 0.0)


def require_recovery(table: Table) -> int:
    """Return the start of the table's recovery period, in ms. Raises DynamoDBError."""
    recovery, days = table.definition.recovery, find_recovery_days(table.definition)
    if not (recovery and days):
        raise PointInTimeRecoveryUnavailableException(
            f"Point in time recovery is not enabled for table '{table.name}'"
        )
    oldest_ms = now_ms() - days * DAY_S * 1000
    return max(recovery.since_ms, table.info.created_ms, oldest_ms)


async def choose_point(
    context: Context,
    table: tuple[str, str],
    span: Period,
    time_s: float | None,
    invalid: type[DynamoDBError],
) -> dict[str, Any]:
    """Return what `History.read` needs for a time within `span`; None asks for the latest.

    `table` is the name and the id. Raises `invalid`, naming the nearest time that can be restored.
    """
    (name, id), (since_ms, until_ms) = table, span
    periods = await context.backups.history.list_periods(name, since_ms, WAIT_S)
    if not periods:
        raise PointInTimeRecoveryUnavailableException(
            f"The continuous backup does not have {name} yet; retry when "
            "DescribeContinuousBackups reports a LatestRestorableDateTime"
        )
    is_advancing = now_ms() - periods[-1][1] <= LAG_MS
    if is_advancing:  # The job waits for the archive to get there.
        periods[-1] = periods[-1][0], now_ms() + (0 if time_s is None else SKEW_MS)
    periods = [(first, min(last, until_ms)) for first, last in periods if first <= until_ms]
    time_ms = round(time_s * 1000) if time_s is not None else max((0, *map(max, periods)))
    if not any(first <= time_ms <= last for first, last in periods):
        ends = [end for period in periods for end in period] or [since_ms]
        nearest_ms = min(ends, key=lambda end: abs(end - time_ms))
        raise invalid(
            f"{_format_time(time_ms)} is outside the restorable periods of {name}; the nearest "
            f"restorable time is {_format_time(min(nearest_ms, now_ms()))}"
        )
    point = {"table": name, "table_id": id, "since_ms": since_ms, "time_ms": time_ms}
    return point | {"is_latest": time_s is None and is_advancing}


async def _is_archived_here(context: Context, table: Table) -> bool:
    has_location = context.backups.library.options.location is not None
    return has_location and await context.backups.residency.allows_table(table.name)


async def _list_replicas(context: Context, table: Table) -> list[str]:
    """Return the regions after the first. A request names one by signing for it."""
    return [*(await context.catalog.transactions.describe_regions(table.name)).regions][1:]


async def _describe(context: Context, table: Table, wait_s: float) -> Members:
    description: Members = {"PointInTimeRecoveryStatus": "DISABLED"}
    has_location = context.backups.library.options.location is not None
    if recovery := table.definition.recovery:
        region = context.region if context.region in await _list_replicas(context, table) else ""
        if recovery.days.get(region, 0) > 0:
            description["PointInTimeRecoveryStatus"] = "ENABLED"
            description["RecoveryPeriodInDays"] = recovery.days[region]
            if await _is_archived_here(context, table):
                description |= await _describe_times(context, table, wait_s)
    return {
        "ContinuousBackupsDescription": {
            "ContinuousBackupsStatus": "ENABLED" if has_location or recovery else "DISABLED",
            "PointInTimeRecoveryDescription": description,
        }
    }


async def _describe_times(context: Context, table: Table, wait_s: float) -> Members:
    """Report the last period without a gap, and no times while nothing can be restored."""
    since_ms = require_recovery(table)
    try:
        periods = await context.backups.history.list_periods(table.name, since_ms, wait_s)
    except (CorruptData, LocationError) as error:
        structlog.get_logger().warning("continuous backup not readable", why=str(error))
        return {}
    if not periods:
        return {}
    return {
        "EarliestRestorableDateTime": periods[-1][0] / 1000,
        "LatestRestorableDateTime": periods[-1][1] / 1000,
    }


def _format_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(timespec="milliseconds")
