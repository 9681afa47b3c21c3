"""The job of ExportTableToPointInTime. It writes DynamoDB's layout, in this order:

PREFIX/AWSDynamoDB/ID/_started
                      data/NAME.json.gz or NAME.ion.gz
                      manifest-files.json and .md5      a line for each data file
                      manifest-summary.json and .md5
"""

import asyncio
import secrets
import zlib
from base64 import b32encode
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, closing, suppress
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from dynamo.toolkit.inputs.dynamodb import FILES, STARTED, SUMMARY
from dynamo.transactions.dynamodb.definition import TableDefinition
from dynamo.transactions.dynamodb.stored_items import ItemCheck
from dynamo.transactions.dynamodb.values import Item
from dynamo_client import Record
from dynamo_client.backups.single_table import Batches
from dynamo_ddb.clock import now_ms
from dynamo_ddb.http.messages import encode_json
from dynamo_ddb.jobs.runner import JobFailed, Lease
from dynamo_ddb.jobs.store import Job
from dynamo_ddb.migration.buckets import BucketPolicy, compute_checksum
from dynamo_ddb.migration.ion_writer import encode_ion_line
from dynamo_ddb.names import build_arn
from dynamo_ddb.tables.malformed import load_or_skip

ROOT = "AWSDynamoDB"
FILE_BYTES = 16 << 20
"""The compressed size at which a data file ends. It is held in memory."""

ReadTable = Callable[[Job], AbstractAsyncContextManager[tuple[int, Batches]]]

_GZIP_FORMAT = 31
_ENCRYPTION = {"AES256": "AES256", "KMS": "aws:kms"}


def name_directory(request: Mapping[str, Any], id: str) -> str:
    """Return the prefix of all of an export's keys."""
    prefix = request.get("S3Prefix", "").strip("/")
    return f"{prefix}/{ROOT}/{id}/" if prefix else f"{ROOT}/{id}/"


class ExportWorker:
    """Its task has the `request` and, unless release 0.3.0 began it, the table's `keys`."""

    def __init__(self, policy: BucketPolicy, read: ReadTable) -> None:
        self._policy, self._read = policy, read

    def accepts(self, job: Job) -> bool:
        request = job.task["request"]
        return self._policy.allows(request["S3Bucket"], name_directory(request, job.id))

    async def run(self, lease: Lease) -> None:
        job = lease.job
        if job.result:  # Only the end of the job was not recorded.
            return
        with closing(await self._open(job)) as writer:
            await asyncio.to_thread(writer.begin)
            with lease.tolerate_lapses():
                async with self._read(job) as (time_ms, batches):
                    async for batch in lease.pace(batches):
                        await asyncio.to_thread(writer.write, batch)
                await lease.renew()
                result = await asyncio.to_thread(writer.finish, time_ms)
                await lease.renew(result=result)

    async def clean_up(self, job: Job) -> None:
        """Data files without a manifest could be taken for the whole table."""
        with suppress(JobFailed, KeyError), closing(await self._open(job)) as writer:
            await asyncio.to_thread(writer.delete_all)

    async def _open(self, job: Job) -> _ExportWriter:
        return await asyncio.to_thread(_ExportWriter, job, self._policy)


class _ExportWriter:
    """The blocking part of one attempt."""

    def __init__(self, job: Job, policy: BucketPolicy) -> None:
        self._job, self._request = job, job.task["request"]
        self._directory = name_directory(self._request, job.id)
        owner = self._request.get("S3BucketOwner")
        self._bucket = policy.open(self._request["S3Bucket"], self._directory, owner)
        is_ion = self._request["ExportFormat"] == "ION"
        self._encode = encode_ion_line if is_ion else _encode_json_line
        self._suffix = "ion" if is_ion else "json"
        self._files: list[dict[str, Any]] = []
        keys = tuple(map(tuple, job.task.get("keys", ())))
        self._check = ItemCheck(TableDefinition(keys))
        self._item_bytes = self._malformed = 0
        self._begin_file()

    def close(self) -> None:
        self._bucket.close()

    def begin(self) -> None:
        if self._job.attempt > 1:
            self.delete_all()
        self._upload(STARTED, b"")

    def delete_all(self) -> None:
        for key in sorted(self._bucket.list_objects(self._directory), reverse=True):
            self._bucket.delete(key)

    def write(self, records: list[Record]) -> None:
        for record in records:
            key = (record.key, record.sort_key) if self._check.schema.names else None
            item, size = load_or_skip(self._check, self._job.table, record.value, key)
            if item is None:
                self._malformed += 1
                continue
            self._content += self._compressor.compress(self._encode(item))
            self._count += 1
            self._item_bytes += size
            if len(self._content) >= FILE_BYTES:
                self._end_file()

    def finish(self, time_ms: int) -> dict[str, Any]:
        """Write the manifests, and return the members that they add to the description."""
        if self._count or not self._files:
            self._end_file()
        job, request = self._job, self._request
        count = sum(file["itemCount"] for file in self._files)
        self._upload_manifest(FILES, b"".join(encode_json(file) + b"\n" for file in self._files))
        summary = {
            "version": "2020-06-30",
            "exportArn": build_arn(job.table, "export", job.id),
            "startTime": _format_time(job.started_ms),
            "endTime": _format_time(now_ms()),
            "tableArn": build_arn(job.table),
            "tableId": str(UUID(job.table_id, version=4)),
            "exportTime": _format_time(time_ms),
            "s3Bucket": request["S3Bucket"],
            "s3Prefix": request.get("S3Prefix"),
            "s3SseAlgorithm": request.get("S3SseAlgorithm"),
            "s3SseKmsKeyId": request.get("S3SseKmsKeyId"),
            "manifestFilesS3Key": self._directory + FILES,
            "billedSizeBytes": self._item_bytes,
            "itemCount": count,
            "outputFormat": request["ExportFormat"],
            "exportType": "FULL_EXPORT",
        }
        if self._malformed:
            summary["malformedItemCount"] = self._malformed
        self._upload_manifest(SUMMARY, encode_json(summary))
        return {
            "ExportManifest": self._directory + SUMMARY,
            "ExportTime": time_ms / 1000,
            "BilledSizeBytes": self._item_bytes,
            "ItemCount": count,
        }

    def _begin_file(self) -> None:
        self._compressor = zlib.compressobj(wbits=_GZIP_FORMAT)
        self._content, self._count = bytearray(), 0

    def _end_file(self) -> None:
        content = bytes(self._content + self._compressor.flush())
        stem = b32encode(secrets.token_bytes(16)).decode().rstrip("=").lower()
        name = f"data/{stem}.{self._suffix}.gz"
        self._files.append(
            {
                "itemCount": self._count,
                "md5Checksum": compute_checksum(content),
                "etag": self._upload(name, content),
                "dataFileS3Key": self._directory + name,
            }
        )
        self._begin_file()

    def _upload_manifest(self, name: str, content: bytes) -> None:
        self._upload(name.replace(".json", ".md5"), compute_checksum(content).encode())
        self._upload(name, content)

    def _upload(self, name: str, content: bytes) -> str:
        options = {}
        if algorithm := self._request.get("S3SseAlgorithm"):
            options["ServerSideEncryption"] = _ENCRYPTION[algorithm]
        if key := self._request.get("S3SseKmsKeyId"):
            options["SSEKMSKeyId"] = key
        return self._bucket.upload(self._directory + name, content, **options)


def _encode_json_line(item: Item) -> bytes:
    return encode_json({"Item": item}) + b"\n"


def _format_time(time_ms: int) -> str:
    moment = datetime.fromtimestamp(time_ms // 1000, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"
