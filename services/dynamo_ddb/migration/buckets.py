"""The S3 objects that exports and imports may use with the gateway's credentials.

See design/transactions.md#dynamodb-backups.
"""

import ipaddress
import os
import re
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import md5
from importlib.util import find_spec
from itertools import count
from typing import IO, Any
from urllib.parse import urlsplit

from dynamo.toolkit.process.extras import format_install_line
from dynamo_client import InvalidRequest
from dynamo_client.backups.single_table import LocationError, create_s3_client, find_s3_pause_s
from dynamo_ddb.backups.options import BackupOptions
from dynamo_ddb.errors import AccessDeniedException, ValidationException
from dynamo_ddb.jobs.runner import JobFailed

OBJECTS_MAX = 50_000
"""Objects of one import, as in DynamoDB."""

_BUCKET = re.compile(r"[a-zA-Z0-9][\w.-]*", re.ASCII)
_UNSAFE_KEY = re.compile(r"(^|/)\.\.?(/|$)|//|^/|[\\\x00-\x1f]")
"""Some S3 servers treat keys as paths, so these could leave an allowed prefix."""


class BucketPolicy:
    """What the operator has allowed. The backup location never is."""

    def __init__(self, options: BackupOptions) -> None:
        """Raises InvalidRequest."""
        self._allowed = tuple(map(_parse_place, options.buckets))
        self._allows_loopback = options.is_local
        location = options.location or ""
        self._backups = _parse_place(location) if location.startswith("s3://") else None
        if self._allowed and find_spec("boto3") is None:
            raise InvalidRequest(f"S3 needs boto3; {format_install_line('backup')}")

    def allows(self, bucket: str, prefix: str) -> bool:
        """Return whether all keys with this prefix may be used."""
        path = f"{bucket}/{prefix}"
        if _UNSAFE_KEY.search(prefix) or not _BUCKET.fullmatch(bucket):
            return False
        if self._backups and (path.startswith(self._backups) or self._backups.startswith(path)):
            return False
        return path.startswith(self._allowed) or (self._allows_loopback and _is_s3_on_loopback())

    def open(self, bucket: str, prefix: str, owner: str | None) -> Bucket:
        """Connect, with the AWS settings of this moment. Blocks. Raises JobFailed."""
        if not self.allows(bucket, prefix):
            raise JobFailed("S3AccessDenied", f"the gateway may not use s3://{bucket}/{prefix}")
        return Bucket(bucket, owner)

    def require(self, bucket: str, prefix: str) -> None:
        """Raise AccessDeniedException or ValidationException unless it is allowed."""
        if _UNSAFE_KEY.search(prefix):
            raise ValidationException(
                f"The S3 prefix {prefix!r} has an empty, `.` or `..` part, a backslash or a "
                "control character; choose another"
            )
        if not self.allows(bucket, prefix):
            cause = f"the gateway may not use s3://{bucket}/{prefix}"
            raise AccessDeniedException(
                f"Access denied: {cause}; start it with --allow-bucket or DYNAMO_ALLOW_BUCKETS for "
                "a place outside its backup location",
                cause=cause,
            )
        if find_spec("boto3") is None:
            raise ValidationException(f"S3 needs boto3; {format_install_line('backup')}")


class Bucket:
    """Every call blocks, and may raise JobFailed with DynamoDB's code, such as S3NoSuchBucket."""

    def __init__(self, name: str, owner: str | None) -> None:
        self.name, self._closed = name, threading.Event()
        self._address = {"Bucket": name} | ({"ExpectedBucketOwner": owner} if owner else {})
        with self._translate_errors("open", ""):
            self._client: Any = create_s3_client()

    def close(self) -> None:
        """Also end a download that is pausing in another thread."""
        self._closed.set()
        self._client.close()

    def list_objects(self, prefix: str) -> dict[str, int]:
        """Return the sizes by key."""
        sizes: dict[str, int] = {}
        with self._translate_errors("list", prefix):
            paginator = self._client.get_paginator("list_objects_v2")
            for page in paginator.paginate(**self._address, Prefix=prefix):
                sizes |= {entry["Key"]: entry["Size"] for entry in page.get("Contents", ())}
                if len(sizes) > OBJECTS_MAX:
                    problem = f"s3://{self.name}/{prefix} has over {OBJECTS_MAX:,} objects"
                    raise JobFailed("LimitExceeded", f"{problem}; combine them into larger ones")
        return sizes

    def download(self, key: str, file: IO[bytes]) -> None:
        """Copy an object to a file, which is left at its start."""
        attempts = count(1)
        with self._translate_errors("read", key):
            while True:
                body = self._client.get_object(**self._address, Key=key)["Body"]
                file.truncate(file.seek(0))
                try:
                    file.writelines(body.iter_chunks(1 << 20))
                except _list_errors():
                    body.close()  # botocore retries only until it has the response's headers
                    pause_s = find_s3_pause_s(next(attempts))
                    if pause_s is None or self._closed.wait(pause_s):
                        raise
                else:
                    file.seek(0)
                    return

    def upload(self, key: str, content: bytes, **options: str) -> str:
        """Return the new object's ETag. `options` are parameters of PutObject."""
        with self._translate_errors("write", key):
            options["ContentMD5"] = compute_checksum(content)
            response = self._client.put_object(**self._address, Key=key, Body=content, **options)
        return str(response.get("ETag", "")).strip('"')

    def delete(self, key: str) -> None:
        with self._translate_errors("delete", key):
            self._client.delete_object(**self._address, Key=key)

    @contextmanager
    def _translate_errors(self, verb: str, key: str) -> Iterator[None]:
        try:
            yield
        except _list_errors() as error:
            response = getattr(error, "response", None) or {}
            code = response.get("Error", {}).get("Code") or "Unreachable"
            problem = f"cannot {verb} s3://{self.name}/{key}: {error}"
            remedy = "check the bucket, and the gateway's AWS endpoint and credentials"
            raise JobFailed(f"S3{code}", f"{problem}; {remedy}") from None


def compute_checksum(content: bytes) -> str:
    """Return the MD5 in base64, as in DynamoDB's manifests."""
    return b64encode(md5(content, usedforsecurity=False).digest()).decode()


def _list_errors() -> tuple[type[Exception], ...]:
    from botocore.exceptions import BotoCoreError, ClientError
    from urllib3.exceptions import HTTPError

    return BotoCoreError, ClientError, HTTPError, LocationError, OSError, ValueError


def _parse_place(place: str) -> str:
    """Return `BUCKET/` or `BUCKET/PREFIX/`."""
    bucket, _, prefix = place.removeprefix("s3://").rstrip("/").partition("/")
    if not _BUCKET.fullmatch(bucket):
        raise InvalidRequest(f"{place!r} names no bucket; use BUCKET or BUCKET/PREFIX")
    return f"{bucket}/{prefix}/" if prefix else f"{bucket}/"


def _is_s3_on_loopback() -> bool:
    """Without a key in the environment, boto3 would look for one on the network."""
    is_ignored = os.getenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "").lower() == "true"
    if is_ignored or not os.getenv("AWS_ACCESS_KEY_ID"):
        return False
    with suppress(ValueError):
        url = os.getenv("AWS_ENDPOINT_URL_S3") or os.getenv("AWS_ENDPOINT_URL", "")
        host = urlsplit(url).hostname or ""
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    return False
