"""The job of ImportTable. Unlike in DynamoDB, one invalid item fails it, and leaves no table."""

import asyncio
import io
import re
from collections.abc import Iterator, Mapping
from contextlib import closing
from tempfile import TemporaryFile
from typing import Any, NamedTuple

from dynamo.dynamodb.values import item_size
from dynamo.inputs.errors import InputError
from dynamo.inputs.json_files import read_objects
from dynamo.inputs.source import open_source
from dynamo_client import Record
from dynamo_client.backups.single_table import Batches
from dynamo_ddb.errors import DynamoDBError
from dynamo_ddb.jobs.new_tables import NewTables
from dynamo_ddb.jobs.runner import INVALID, JobFailed, Lease
from dynamo_ddb.jobs.store import Job
from dynamo_ddb.migration.bucket_export import FILES, ROOT, STARTED, SUMMARY
from dynamo_ddb.migration.buckets import OBJECTS_MAX, Bucket, BucketPolicy
from dynamo_ddb.migration.formats import read_object
from dynamo_ddb.migration.reader import ImportedItem
from dynamo_ddb.tables.catalog import Catalog
from dynamo_ddb.tables.description import describe_table
from dynamo_ddb.tables.table import Table

BATCH_BYTES = 256 << 10
"""Items that are parsed at once, and between two reports of progress."""

_EXPORT = re.compile(rf"(.*/)?{ROOT}/[^/]+/", re.DOTALL)
_MANIFEST = re.compile(rf"{STARTED}|manifest-(files|summary)\.(json|md5|checksum)")
_INCOMPLETE = "get a complete copy of the export"


class _DataObject(NamedTuple):
    key: str
    checksum: str | None = None
    item_count: int | None = None
    """Both according to an export's manifest."""


class ImportWorker:
    """Its task has the `request`, and the `readable` tables of its user, or None for all."""

    def __init__(self, catalog: Catalog, policy: BucketPolicy, tables: NewTables) -> None:
        self._catalog, self._policy, self._tables = catalog, policy, tables

    def accepts(self, job: Job) -> bool:
        source = job.task["request"]["S3BucketSource"]
        return self._policy.allows(source["S3Bucket"], source.get("S3KeyPrefix", ""))

    async def run(self, lease: Lease) -> None:
        try:
            await self._tables.fill(lease, lambda table: self._read(lease, table))
        except InputError as error:
            result = lease.job.result
            count = result.get("ProcessedItemCount", 0) + 1
            await lease.renew(result=result | {"ProcessedItemCount": count, "ErrorCount": 1})
            raise JobFailed(INVALID, str(error)) from None

    async def clean_up(self, job: Job) -> None:
        await self._tables.discard(job)

    async def _read(self, lease: Lease, table: Table) -> Batches:
        request = lease.job.task["request"]
        source = request["S3BucketSource"]
        prefix, owner = source.get("S3KeyPrefix", ""), source.get("S3BucketOwner")
        bucket = await asyncio.to_thread(self._policy.open, source["S3Bucket"], prefix, owner)
        with closing(bucket):
            objects = await self._list_objects(lease.job, bucket, prefix)
            entries = _read_entries(bucket, objects, request, table)
            count = size = 0
            while True:
                batch, batch_bytes = await asyncio.to_thread(_take_batch, entries, table)
                if not batch:
                    return
                yield batch
                count, size = count + len(batch), size + batch_bytes
                await lease.renew(result={"ProcessedItemCount": count, "ProcessedSizeBytes": size})

    async def _list_objects(self, job: Job, bucket: Bucket, prefix: str) -> list[_DataObject]:
        sizes = await asyncio.to_thread(bucket.list_objects, prefix)
        place = f"s3://{bucket.name}/{prefix}"
        if not sizes:
            raise JobFailed("S3NoSuchKey", f"{place} has no objects; check S3KeyPrefix")
        keys = [key for key in sizes if not key.endswith("/")]
        exports = sorted({_find_export(key) for key in keys})
        if len(exports) > 1:
            problem = f"{place} holds an export and other objects; name one, such as {exports[-1]}"
            raise JobFailed(INVALID, problem)
        if not any(exports):
            return [_DataObject(key) for key in keys if not _is_manifest(key)]
        export, manifests = exports[0], {}
        if self._policy.allows(bucket.name, export):
            manifests = await asyncio.to_thread(_read_manifests, bucket, export)
        await self._authorize(job, export, next(iter(manifests.get(SUMMARY, ())), {}))
        if not manifests:
            return [_DataObject(key) for key in keys if not _is_manifest(key)]
        listed = _list_data(export, manifests)
        objects = [each for each in listed if each.key.startswith(prefix)]
        if not objects:
            raise JobFailed("S3NoSuchKey", f"{place} has no data files; use {export}data/")
        for each in objects:
            if each.key not in sizes:
                raise InputError(each.key, None, f"the file is missing; {_INCOMPLETE}")
        return objects

    async def _authorize(self, job: Job, export: str, summary: Mapping[str, Any]) -> None:
        """Importing an export is reading its table, which a grant covers only while it exists."""
        if job.task["readable"] is None:
            return
        name = str(summary.get("tableArn")).rpartition("/")[2]
        table = await self._catalog.find(name) if name in job.task["readable"] else None
        if table is None or describe_table(table.info)["TableId"] != summary.get("tableId"):
            raise JobFailed(
                "AccessDenied",
                f"{export} is not a finished export of an existing table that the user may read; "
                "import it as a user with read on `*`",
            )


def _find_export(key: str) -> str:
    """Return the directory of the export that an object is part of, or an empty string."""
    match = _EXPORT.match(key)
    return match[0] if match else ""


def _is_manifest(key: str) -> bool:
    return bool(_MANIFEST.fullmatch(key.rpartition("/")[2]))


def _read_manifests(bucket: Bucket, export: str) -> dict[str, list[dict[str, Any]]]:
    manifests: dict[str, list[dict[str, Any]]] = {}
    present = bucket.list_objects(f"{export}manifest-") | bucket.list_objects(export + STARTED)
    for name in (STARTED, SUMMARY, FILES):
        if (key := export + name) in present:
            if present[key] > OBJECTS_MAX * 1024:
                raise InputError(key, None, "the file is too large for a manifest")
            bucket.download(key, content := io.BytesIO())
            try:
                with open_source(content) as source:
                    manifests[name] = [entry for _, entry in read_objects(source)]
            except InputError as error:
                raise InputError(key, error.line, error.problem) from None
    return manifests


def _list_data(export: str, manifests: Mapping[str, list[dict[str, Any]]]) -> list[_DataObject]:
    """The manifest has the keys at which the export was written, but it may have been moved."""
    if FILES not in manifests:
        raise InputError(export, None, f"it has no {FILES}, so it is unfinished; {_INCOMPLETE}")
    summary, objects = next(iter(manifests.get(SUMMARY, ())), {}), []
    if summary.get("exportType") == "INCREMENTAL_EXPORT":
        raise InputError(export, None, "an incremental export cannot be imported; use a full one")
    for entry in manifests[FILES]:
        key, count = entry.get("dataFileS3Key"), entry.get("itemCount")
        if not isinstance(key, str) or not isinstance(count, int):
            problem = f"expected dataFileS3Key and itemCount; {_INCOMPLETE}"
            raise InputError(export + FILES, None, problem)
        key = f"{export}data/{key.rpartition('/')[2]}"
        objects.append(_DataObject(key, entry.get("md5Checksum"), count))
    total = sum(each.item_count or 0 for each in objects)
    if summary.get("itemCount", total) != total:
        problem = f"it lists {total} items, but {SUMMARY} has {summary['itemCount']}"
        raise InputError(export + FILES, None, f"{problem}; {_INCOMPLETE}")
    return objects


def _read_entries(
    bucket: Bucket, objects: list[_DataObject], request: Mapping[str, Any], table: Table
) -> Iterator[ImportedItem]:
    for key, checksum, item_count in objects:
        with TemporaryFile() as file:
            if checksum not in (bucket.download(key, file), None):
                raise InputError(key, None, f"its checksum is not the manifest's; {_INCOMPLETE}")
            count = 0
            for entry in read_object(file, key, request, table.definition.attribute_types):
                count += 1
                yield entry
        if item_count not in (None, count):
            problem = f"it has {count} items, but the manifest lists {item_count}"
            raise InputError(key, None, f"{problem}; {_INCOMPLETE}")


def _take_batch(entries: Iterator[ImportedItem], table: Table) -> tuple[list[Record], int]:
    records, size = [], 0
    for entry in entries:
        item = entry.parse()
        try:
            key, sort_key = table.schema.encode(table.schema.extract_key(item))
            table.check_index_keys(item)
        except DynamoDBError as error:
            raise entry.build_error(error.message) from None
        records.append(Record(key, sort_key, item))
        if (size := size + item_size(item)) >= BATCH_BYTES:
            break
    return records, size
