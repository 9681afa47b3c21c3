"""CreateBackup, DescribeBackup, ListBackups and DeleteBackup."""

from contextlib import suppress

from dynamo_client import CorruptData
from dynamo_ddb.auth.callers import Access
from dynamo_ddb.backups.library import Backup
from dynamo_ddb.backups.options import NO_LOCATION
from dynamo_ddb.errors import (
    AccessDeniedException,
    BackupInUseException,
    BackupNotFoundException,
    ContinuousBackupsUnavailableException,
    ValidationException,
)
from dynamo_ddb.names import parse_job_arn
from dynamo_ddb.operations.backups.sources import WAIT_S, add_backup_job, require_source
from dynamo_ddb.operations.context import Context, Members, select

_TABLE_MEMBERS = "TableName", "TableId", "TableArn", "KeySchema", "OnDemandThroughput"
_INDEX_MEMBERS = "IndexName", "KeySchema", "Projection", "OnDemandThroughput"


class DamagedBackup(ValidationException):
    """The manifest cannot be read. DynamoDB has no error for that."""

    code = "ValidationException"


async def create_backup(context: Context, request: Members) -> Members:
    context.caller.require("admin", request["TableName"])
    table = await require_source(context, request["TableName"])
    job = await add_backup_job(context, table, request["BackupName"], "USER")
    await context.backups.jobs.start(job, WAIT_S)
    job = await context.backups.store.find("backup", job.id) or job
    if job.failure is not None:
        raise ContinuousBackupsUnavailableException(f"The backup failed: {job.failure[1]}")
    stored = await context.backups.library.find(job.id) if job.ended_ms else None
    return {"BackupDetails": _describe_details(stored or Backup.from_job(job))}


async def describe_backup(context: Context, request: Members) -> Members:
    backup = await require_backup(context, request["BackupArn"], "read")
    return {"BackupDescription": _describe(backup)}


async def delete_backup(context: Context, request: Members) -> Members:
    try:
        backup = await require_backup(context, request["BackupArn"], "admin")
    except DamagedBackup:  # Nothing says whose it is.
        context.caller.require("admin", "*")
        id = parse_job_arn(request["BackupArn"], "backup")[1]
        await context.backups.library.open_archive().delete(id)
        details = {"BackupArn": request["BackupArn"], "BackupStatus": "DELETED"}
        return {"BackupDescription": {"BackupDetails": details}}
    if backup.source["type"] == "SYSTEM":
        raise ValidationException("A SYSTEM backup cannot be deleted; it expires after 35 days")
    for job in await context.backups.store.list_open():
        if backup.id in (job.id, job.task.get("backup")):
            state = "created" if job.id == backup.id else f"restored to {job.table}"
            raise BackupInUseException(f"Backup is being {state}: {backup.arn}")
    await context.backups.library.delete(backup)
    description = _describe(backup)
    description["BackupDetails"]["BackupStatus"] = "DELETED"
    return {"BackupDescription": description}


async def list_backups(context: Context, request: Members) -> Members:
    after, limit = "", request.get("Limit", 100)
    if "ExclusiveStartBackupArn" in request:
        after = parse_job_arn(request["ExclusiveStartBackupArn"], "backup")[1]
    if "TableName" in request:
        context.caller.require("read", request["TableName"])
    jobs = await context.backups.store.list_open("backup")  # first, so that none is missed
    by_id = {job.id: Backup.from_job(job) for job in jobs if job.failure is None}
    by_id |= {backup.id: backup for backup in await context.backups.library.list_backups()}
    found: list[Backup] = []
    for id in sorted(by_id):
        if id > after and len(found) <= limit and _matches(by_id[id], request):
            with suppress(AccessDeniedException):
                await context.backups.library.authorize(context.caller, "read", by_id[id])
                found.append(by_id[id])
    summaries = [
        select(backup.source["table"], _TABLE_MEMBERS[:3]) | _describe_details(backup)
        for backup in found[:limit]
    ]
    more = {"LastEvaluatedBackupArn": found[limit - 1].arn} if len(found) > limit else {}
    return {"BackupSummaries": summaries, **more}


async def require_backup(context: Context, arn: str, access: Access) -> Backup:
    """Return a backup that the caller may use, complete or not. Raises DynamoDBError."""
    table, id = parse_job_arn(arn, "backup")
    context.caller.require(access, table)
    library = context.backups.library
    job = await context.backups.store.find("backup", id)
    try:
        backup = await library.find(id)
    except CorruptData as error:
        raise DamagedBackup(f"The backup cannot be used: {error}") from None
    if backup is None and job is not None and not job.ended_ms and job.failure is None:
        backup = Backup.from_job(job)
    if backup is None or backup.table != table or backup.is_expired:
        reason = "" if library.options.location else f". {NO_LOCATION}"
        if job is not None and job.table == table and job.failure is not None:
            reason = f". It failed: {job.failure[1]}"
        raise BackupNotFoundException(f"Backup not found: {arn}{reason}")
    await library.authorize(context.caller, access, backup)
    return backup


def _matches(backup: Backup, request: Members) -> bool:
    time_s = backup.time_ms / 1000
    return (
        not backup.is_expired
        and request.get("TableName") in (None, backup.table)
        and request.get("BackupType", "USER") in ("ALL", backup.source["type"])
        and request.get("TimeRangeLowerBound", 0) <= time_s
        and time_s < request.get("TimeRangeUpperBound", float("inf"))
    )


def _describe_details(backup: Backup) -> Members:
    details = {
        "BackupArn": backup.arn,
        "BackupName": backup.source["name"],
        "BackupSizeBytes": backup.stored.item_bytes if backup.stored else 0,
        "BackupStatus": "AVAILABLE" if backup.stored else "CREATING",
        "BackupType": backup.source["type"],
        "BackupCreationDateTime": backup.time_ms / 1000,
    }
    if backup.expires_ms is not None:
        details["BackupExpiryDateTime"] = backup.expires_ms / 1000
    return details


def _describe(backup: Backup) -> Members:
    table, stored = backup.source["table"], backup.stored
    features: Members = {
        member: [select(index, _INDEX_MEMBERS) | _describe_units(index) for index in table[member]]
        for member in ("LocalSecondaryIndexes", "GlobalSecondaryIndexes")
        if member in table
    }
    features |= select(table, ("SSEDescription",))
    if "StreamSpecification" in table:
        features["StreamDescription"] = table["StreamSpecification"]
    if (attribute := backup.source["ttl_attribute"]) is not None:
        ttl = {"TimeToLiveStatus": "ENABLED", "AttributeName": attribute}
        features["TimeToLiveDescription"] = ttl
    return {
        "BackupDetails": _describe_details(backup),
        "SourceTableDetails": {
            **select(table, _TABLE_MEMBERS),
            **_describe_units(table),
            "TableCreationDateTime": table["CreationDateTime"],
            "BillingMode": table["BillingModeSummary"]["BillingMode"],
            "ItemCount": stored.items if stored else table["ItemCount"],
            "TableSizeBytes": stored.item_bytes if stored else table["TableSizeBytes"],
        },
        "SourceTableFeatureDetails": features,
    }


def _describe_units(owner: Members) -> Members:
    if "ProvisionedThroughput" not in owner:
        return {}
    units = "ReadCapacityUnits", "WriteCapacityUnits"
    return {"ProvisionedThroughput": select(owner["ProvisionedThroughput"], units)}
