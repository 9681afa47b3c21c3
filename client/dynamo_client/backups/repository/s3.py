"""A prefix in an S3 bucket. boto3 finds the endpoint, region and credentials."""

from collections.abc import Iterator
from contextlib import contextmanager

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from dynamo.errors import InvalidRequest
from dynamo_client.backups.repository.locations import LocationError

_CONFIG = Config(
    connect_timeout=10,
    read_timeout=30,
    retries={"mode": "standard"},
    # Many S3-compatible servers lack the newer checksums, and manifests carry their own.
    request_checksum_calculation="when_required",
    response_checksum_validation="when_required",
)


class S3Location:
    """`Location` for `s3://BUCKET/PREFIX`. The bucket must exist."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._bucket, _, prefix = name.removeprefix("s3://").partition("/")
        if not self._bucket:
            raise InvalidRequest(f"{name!r} names no bucket; use s3://BUCKET/PREFIX")
        self._prefix = f"{prefix.strip('/')}/".lstrip("/")
        with self._translate_errors("open", ""):
            self._client = boto3.Session().client("s3", config=_CONFIG)

    def list_sizes(self) -> dict[str, int]:
        with self._translate_errors("list", ""):
            paginator = self._client.get_paginator("list_objects_v2")
            return {
                entry["Key"].removeprefix(self._prefix): entry["Size"]
                for page in paginator.paginate(Bucket=self._bucket, Prefix=self._prefix)
                for entry in page.get("Contents", ())
            }

    def read(self, file: str) -> bytes:
        with self._translate_errors("read", file):
            response = self._client.get_object(Bucket=self._bucket, Key=self._prefix + file)
            content: bytes = response["Body"].read()
            return content

    def write(self, file: str, content: bytes) -> None:
        with self._translate_errors("write", file):
            self._client.put_object(Bucket=self._bucket, Key=self._prefix + file, Body=content)

    def delete(self, file: str) -> None:
        with self._translate_errors("delete", file):
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + file)

    @contextmanager
    def _translate_errors(self, verb: str, file: str) -> Iterator[None]:
        try:
            yield
        except (BotoCoreError, ClientError, ValueError) as error:
            raise LocationError(
                f"cannot {verb} s3://{self._bucket}/{self._prefix}{file}: {error}; check the "
                "bucket, AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            ) from None
