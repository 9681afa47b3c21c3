"""Exports to S3 and imports from it: starting, describing and listing them."""

import re
from importlib.util import find_spec
from uuid import UUID

from dynamo.toolkit.process.extras import format_install_line
from dynamo_ddb.clock import now_ms
from dynamo_ddb.errors import (
    DynamoDBError,
    ExportConflictException,
    ExportNotFoundException,
    ImportConflictException,
    ImportNotFoundException,
    InvalidExportTimeException,
    ValidationException,
    invalid_parameter,
)
from dynamo_ddb.jobs.runner import CANCELLED
from dynamo_ddb.jobs.store import Job, Kind, digest_token, draw_id
from dynamo_ddb.migration.bucket_export import name_directory
from dynamo_ddb.names import build_arn, parse_job_arn, parse_table_name
from dynamo_ddb.operations.backups.recovery import SKEW_MS, choose_point, require_recovery
from dynamo_ddb.operations.backups.sources import require_residency, require_source
from dynamo_ddb.operations.backups.targets import start_filling
from dynamo_ddb.operations.context import Context, Members, select

PAGE_JOBS = 25

_TOKEN_BYTES = 56
"""SDKs check that the NextToken of ListImports has at least 112 hex digits."""
_IMPORT_SUMMARY = (
    *("ImportArn", "ImportStatus", "TableArn", "S3BucketSource"),
    *("InputFormat", "StartTime", "EndTime"),
)


async def export_table_to_point_in_time(context: Context, request: Members) -> Members:
    name, id = parse_table_name(request["TableArn"]), draw_id()
    context.caller.require("admin", name)
    request = {"ExportFormat": "DYNAMODB_JSON", "ExportType": "FULL_EXPORT", **request}
    if "S3SseKmsKeyId" in request and request.get("S3SseAlgorithm") != "KMS":
        raise invalid_parameter("S3SseKmsKeyId needs the S3SseAlgorithm KMS")
    table = await require_source(context, name)
    await require_residency(context, name)
    span = require_recovery(table), now_ms() + SKEW_MS
    context.backups.buckets.require(request["S3Bucket"], name_directory(request, id))
    task: Members = {"request": request, "keys": table.definition.keys}
    if (time_s := request.get("ExportTime")) is not None:
        source = name, table.info.id
        task["point"] = await choose_point(
            context, source, span, time_s, InvalidExportTimeException
        )
    token = digest_token("export", context.caller.user, request.get("ClientToken"))
    job = await context.backups.store.add(Job("export", id, name, table.info.id, task, token))
    if job.id == id:
        await context.backups.jobs.start(job)
    elif job.task["request"] != request:
        raise ExportConflictException("The ClientToken was used with different parameters")
    return {"ExportDescription": _describe_export(job)}


async def describe_export(context: Context, request: Members) -> Members:
    job = await _require_job(context, "export", request["ExportArn"], ExportNotFoundException)
    return {"ExportDescription": _describe_export(job)}


async def list_exports(context: Context, request: Members) -> Members:
    jobs, more = await _list_jobs(context, "export", request, request.get("MaxResults", PAGE_JOBS))
    members = "ExportArn", "ExportStatus", "ExportType"
    return {"ExportSummaries": [select(_describe_export(job), members) for job in jobs], **more}


async def import_table(context: Context, request: Members) -> Members:
    creation, source = request["TableCreationParameters"], request["S3BucketSource"]
    context.caller.require("admin", creation["TableName"])
    request = {"InputCompressionType": "NONE", **request}
    options = request.get("InputFormatOptions", {}).get("Csv")
    if options and request["InputFormat"] != "CSV":
        raise invalid_parameter("InputFormatOptions.Csv needs the InputFormat CSV")
    if len(set(header := (options or {}).get("HeaderList", ()))) < len(header):
        raise invalid_parameter("HeaderList has a duplicate name")
    if request["InputFormat"] == "ION" and not (find_spec("amazon") and find_spec("amazon.ion")):
        raise ValidationException(
            f"The InputFormat ION needs amazon.ion on the gateway; {format_install_line('ion')}"
        )
    context.backups.buckets.require(source["S3Bucket"], source.get("S3KeyPrefix", ""))
    task = {"request": request, "readable": context.caller.list_readable_tables()}
    token = digest_token("import", context.caller.user, request.get("ClientToken"))
    job = Job("import", draw_id(), creation["TableName"], "", task, token)
    job, _ = await start_filling(context, job, creation)
    if job.task["request"] != request:
        raise ImportConflictException("The ClientToken was used with different parameters")
    return {"ImportTableDescription": _describe_import(job)}


async def describe_import(context: Context, request: Members) -> Members:
    job = await _require_job(context, "import", request["ImportArn"], ImportNotFoundException)
    return {"ImportTableDescription": _describe_import(job)}


async def list_imports(context: Context, request: Members) -> Members:
    jobs, more = await _list_jobs(context, "import", request, request.get("PageSize", PAGE_JOBS))
    summaries = [select(_describe_import(job), _IMPORT_SUMMARY) for job in jobs]
    return {"ImportSummaryList": summaries, **more}


async def _require_job(context: Context, kind: Kind, arn: str, missing: type[DynamoDBError]) -> Job:
    table, id = parse_job_arn(arn, kind)
    context.caller.require("read", table)
    job = await context.backups.store.find(kind, id)
    if job is None or job.table != table:
        raise missing(f"{kind.title()} not found: {arn}")
    return job


async def _list_jobs(
    context: Context, kind: Kind, request: Members, limit: int
) -> tuple[list[Job], Members]:
    """Return a page of the jobs that the caller may see, and its NextToken if there are more."""
    names, jobs = context.caller.list_readable_tables(), list[Job]()
    if "TableArn" in request:
        names = [parse_table_name(request["TableArn"])]
        context.caller.require("read", names[0])
    before = _parse_token(request["NextToken"]) if "NextToken" in request else None
    async for job in context.backups.store.list_newest(kind, before):
        if names is None or job.table in names:
            if len(jobs) == limit:
                return jobs, {"NextToken": jobs[-1].id.ljust(_TOKEN_BYTES).encode().hex()}
            jobs.append(job)
    return jobs, {}


def _parse_token(token: str) -> str:
    try:
        id = bytes.fromhex(token).decode().rstrip()
    except ValueError:
        id = ""
    if not re.fullmatch(r"[0-9]{14}-[0-9a-f]{8}", id):
        raise ValidationException("Invalid NextToken: use the one that the last page returned")
    return id


def _describe(job: Job) -> Members:
    description = job.task["request"] | job.result
    description |= {"TableArn": build_arn(job.table), "StartTime": job.started_ms / 1000}
    if job.table_id:
        description["TableId"] = str(UUID(job.table_id, version=4))
    if job.ended_ms:
        description["EndTime"] = job.ended_ms / 1000
        if job.failure is not None:
            description["FailureCode"], description["FailureMessage"] = job.failure
    return dict(description)


def _describe_status(job: Job) -> str:
    if not job.ended_ms:
        return "IN_PROGRESS"
    return "COMPLETED" if job.failure is None else "FAILED"


def _describe_export(job: Job) -> Members:
    arn = build_arn(job.table, "export", job.id)
    description = {"ExportTime": job.started_ms / 1000} | _describe(job)
    point, complete_s = job.task.get("point"), job.result.get("ExportTime")
    if point and (complete_s is None or round(complete_s * 1000) == point["time_ms"]):
        description["ExportTime"] = job.task["request"]["ExportTime"]  # Tools compare the two.
    return description | {"ExportArn": arn, "ExportStatus": _describe_status(job)}


def _describe_import(job: Job) -> Members:
    description = {"ErrorCount": 0, "ProcessedItemCount": 0, "ProcessedSizeBytes": 0}
    status = _describe_status(job)
    if job.failure is not None and job.failure[0] == CANCELLED:
        status = "CANCELLED" if job.ended_ms else "CANCELLING"
    imported = 0 if job.failure else job.result.get("ProcessedItemCount", 0)
    arn = build_arn(job.table, "import", job.id)
    own = {"ImportArn": arn, "ImportStatus": status, "ImportedItemCount": imported}
    return description | _describe(job) | own
