"""A prefix in an S3 bucket. boto3 finds the endpoint, region and credentials."""

import os
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import md5
from itertools import count
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError
from botocore.exceptions import ConnectionError as ConnectError
from urllib3.exceptions import HTTPError

from dynamo.errors import InvalidRequest
from dynamo_client.backups.repository.files import (
    LocationError,
    MissingFile,
    StoredFile,
    check_size,
)

DOWNLOAD_ATTEMPTS = 5
"""botocore retries a request, with backoff, only until it has the response's headers."""
UPLOAD_PAUSES_S = (1.0, 2.0, 4.0, 8.0, 15.0)
"""Between the attempts of an upload, whose failure costs a whole backup or export. botocore alone
gives up within 3 s."""

_AFTER_DIGITS = ":"
_ARCHIVE_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
_CHECK_ACCESS = "check the bucket, AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_REMEDIES = {
    "InvalidObjectState": "restore the backup's objects from the archive first",
    "AccessDenied": "check the credentials, the bucket's policy and its Object Lock retention",
    "RequestTimeTooSkewed": "correct this machine's clock",
}


class S3Location:
    """`Location` for `s3://BUCKET/PREFIX`. The bucket must exist."""

    def __init__(self, name: str) -> None:
        self.name, self.keeps_deleted = name, False
        self._bucket, _, prefix = name.removeprefix("s3://").partition("/")
        if not self._bucket:
            raise InvalidRequest(f"{name!r} names no bucket; use s3://BUCKET/PREFIX")
        self._prefix = f"{prefix.strip('/')}/".lstrip("/")
        self._versions: dict[str, list[str]] = {}
        with self._translate_errors("open", ""):
            self._client = create_client()

    def __reduce__(self) -> tuple[object, ...]:
        return S3Location, (self.name,)

    def list_files(self) -> dict[str, StoredFile]:
        files: dict[str, StoredFile] = {}
        for page in self._list_objects(""):
            files |= page
            if max(page, default="") > _AFTER_DIGITS:  # spares listing the many chunks of the logs
                break
        return files

    def list_folder(self, folder: str) -> dict[str, StoredFile]:
        return {
            file: each for page in self._list_objects(f"{folder}/") for file, each in page.items()
        }

    def read(self, file: str) -> bytes:
        attempts = count(1)
        with self._translate_errors("read", file):
            while True:
                response = self._client.get_object(**self._address(file))
                body = response["Body"]
                check_size(self.name, file, response.get("ContentLength", 0))
                try:
                    content: bytes = body.read()
                    return content
                except (BotoCoreError, HTTPError, OSError):
                    body.close()
                    if next(attempts) == DOWNLOAD_ATTEMPTS:
                        raise

    def write(self, file: str, content: bytes) -> None:
        # Object Lock requires a checksum, and this is the one that every provider accepts.
        checksum = b64encode(md5(content, usedforsecurity=False).digest()).decode()
        with self._translate_errors("write", file):
            self._client.put_object(**self._address(file), Body=content, ContentMD5=checksum)

    def replace(self, file: str, content: bytes) -> None:
        self.write(file, content)

    def delete(self, file: str) -> None:
        with self._translate_errors("delete", file):
            response = self._client.delete_object(**self._address(file))
        self.keeps_deleted |= bool(response.get("DeleteMarker"))

    def list_deleted(self) -> dict[str, int]:
        pages = [*self._list_pages("list_object_versions")]
        versions, markers = (
            [entry for page in pages for entry in page.get(kind, ())]
            for kind in ("Versions", "DeleteMarkers")
        )
        current = {entry["Key"] for entry in versions if entry["IsLatest"]}
        sizes: dict[str, int] = {}
        self._versions = {}
        for entry in versions + markers:  # Removing a marker first would bring the file back.
            if entry["Key"] not in current:
                file = entry["Key"].removeprefix(self._prefix)
                sizes[file] = sizes.get(file, 0) + entry.get("Size", 0)
                self._versions.setdefault(file, []).append(entry["VersionId"])
        return sizes

    def purge(self, file: str) -> None:
        with self._translate_errors("delete the versions of", file):
            for version in self._versions[file]:
                self._client.delete_object(**self._address(file), VersionId=version)

    def _address(self, file: str) -> dict[str, str]:
        return {"Bucket": self._bucket, "Key": self._prefix + file}

    def _list_objects(self, start: str) -> Iterator[dict[str, StoredFile]]:
        for page in self._list_pages("list_objects_v2", start):
            yield {
                entry["Key"].removeprefix(self._prefix): StoredFile(
                    entry["Size"],
                    entry.get("StorageClass") in _ARCHIVE_CLASSES,
                    stamp=f"{entry.get('ETag', '')}{entry.get('LastModified', '')}",
                )
                for entry in page.get("Contents", ())
            }

    def _list_pages(self, operation: str, start: str = "") -> Iterator[dict[str, Any]]:
        with self._translate_errors("list", start):
            paginator = self._client.get_paginator(operation)
            yield from paginator.paginate(Bucket=self._bucket, Prefix=self._prefix + start)

    @contextmanager
    def _translate_errors(self, verb: str, file: str) -> Iterator[None]:
        try:
            yield
        except (BotoCoreError, ClientError, HTTPError, OSError, ValueError) as error:
            details = error.response.get("Error", {}) if isinstance(error, ClientError) else {}
            code = details.get("Code", "")
            raise (MissingFile if code == "NoSuchKey" else LocationError)(
                f"cannot {verb} s3://{self._bucket}/{self._prefix}{file}: {error}; "
                + _REMEDIES.get(code, _CHECK_ACCESS)
            ) from None


def create_client() -> Any:
    """Return a boto3 client with this process's AWS settings."""
    # Many S3-compatible servers lack the newer checksums, so they are sent only on request.
    checksums = {
        option: os.environ.get(f"AWS_{option.upper()}") or "when_required"
        for option in ("request_checksum_calculation", "response_checksum_validation")
    }
    config = Config(connect_timeout=10, read_timeout=30, retries={"mode": "standard"}, **checksums)
    client = boto3.Session().client("s3", config=config)
    if not os.environ.get("AWS_MAX_ATTEMPTS"):
        client.meta.events.register("needs-retry.s3.PutObject", _choose_upload_pause_s)
    return client


def _choose_upload_pause_s(
    attempts: int, response: Any, caught_exception: Exception | None, **_: Any
) -> float | None:
    """Return the pause before the next attempt, or None to leave the decision to botocore."""
    if response is None:
        is_outage = isinstance(caught_exception, ConnectError | HTTPClientError)
    else:
        is_outage = response[0].status_code in (429, 500, 502, 503, 504)
    return UPLOAD_PAUSES_S[attempts - 1] if is_outage and attempts <= len(UPLOAD_PAUSES_S) else None
