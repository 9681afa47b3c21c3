"""A prefix in an S3 bucket. boto3 finds the endpoint, region and credentials.

All retries are here, below every caller. An outage that outlasts them raises LocationOutage.

If the process has never reached the endpoint, the address may be mistyped. To report that quickly,
the process makes only three attempts, with up to 3 seconds of pauses. An upload still gets six
attempts.

If the bucket can be listed, but reading one file keeps failing with status 500 or a broken
download, the fault is in that file. After a second round of attempts, the file counts as
unreadable, and work on the other backups continues.

The statuses 408, 429, 500, 502, 503 and 504, timeouts, and refused or broken connections are
temporary failures. If S3 rejects the credentials or denies access, they are resolved again, and the
request is repeated once if that gives other keys. Any other error fails the request at once.
"""

import os
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from hashlib import md5
from io import BytesIO
from typing import Any

import botocore.session
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError, HTTPClientError
from botocore.exceptions import ConnectionError as ConnectError
from urllib3.exceptions import HTTPError

from dynamo.errors import InvalidRequest
from dynamo_client.backups.processes.parent import call_in_parent
from dynamo_client.backups.repository.aws_credentials import KeySource, SharedCredentials
from dynamo_client.backups.repository.files import (
    FILE_BYTES_MAX,
    LocationError,
    LocationOutage,
    MissingFile,
    StoredFile,
    check_size,
)

RETRY_PAUSES_S = (1.0, 2.0, 4.0, 8.0, 15.0)
"""Between the attempts of a request, whose failure costs a whole backup, restore or export.
botocore alone gives up within 3 s."""

_OUTAGE_STATUSES = (408, 429, 500, 502, 503, 504)
_OUTAGE_CODES = ("RequestTimeout", "SlowDown")
_DENIAL_STATUSES = (401, 403)
_REJECTED_KEY_CODES = (
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
)
_AFTER_DIGITS = ":"
_ARCHIVE_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
_CHECK_ACCESS = "check the bucket, AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
_REMEDIES = {
    "InvalidObjectState": "restore the backup's objects from the archive first",
    "AccessDenied": "check the credentials, the bucket's policy and its Object Lock retention",
    "RequestTimeTooSkewed": "correct this machine's clock",
}

_key_source = KeySource()
_reached_endpoints: set[str] = set()
"""The endpoints that have answered this process, and so are not mistyped."""


class _BrokenDownload(OSError):
    """The body of a response broke off in every attempt."""


class S3Location:
    """`Location` for `s3://BUCKET/PREFIX`. The bucket must exist."""

    def __init__(self, name: str, is_reached: bool = False) -> None:
        self.name, self.keeps_deleted = name, False
        self._bucket, _, prefix = name.removeprefix("s3://").partition("/")
        if not self._bucket:
            raise InvalidRequest(f"{name!r} names no bucket; use s3://BUCKET/PREFIX")
        self._prefix = f"{prefix.strip('/')}/".lstrip("/")
        self._versions: dict[str, list[str]] = {}
        with self._translate_errors("open", ""):
            self._client = create_client()
        self._client.meta.events.register("needs-retry.s3.GetObject", _buffer_body)
        if is_reached:
            _reached_endpoints.add(self._client.meta.endpoint_url)

    def __reduce__(self) -> tuple[object, ...]:
        return S3Location, (self.name, self._client.meta.endpoint_url in _reached_endpoints)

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
        with self._translate_errors("read", file):
            try:
                return self._download(file)
            except (_BrokenDownload, ClientError) as error:
                if not _may_be_lost_object(error):
                    raise
            self._client.list_objects_v2(Bucket=self._bucket, Prefix=self._prefix + file)
        # The bucket answers. If the file still fails, it must not block the other backups.
        with self._translate_errors("read", file, is_bucket_up=True):
            return self._download(file)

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

    def _download(self, file: str) -> bytes:
        response = self._client.get_object(**self._address(file))
        check_size(self.name, file, response.get("ContentLength", 0))
        content: bytes = response["Body"].read()
        return content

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
    def _translate_errors(
        self, verb: str, file: str, *, is_bucket_up: bool = False
    ) -> Iterator[None]:
        try:
            yield
        except (BotoCoreError, ClientError, HTTPError, OSError, ValueError) as error:
            details = error.response.get("Error", {}) if isinstance(error, ClientError) else {}
            code = details.get("Code", "")
            kind: type[LocationError] = MissingFile if code == "NoSuchKey" else LocationError
            if _is_transient(error) and not (is_bucket_up and _may_be_lost_object(error)):
                kind = LocationOutage
            raise kind(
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
    session = botocore.session.get_session()
    session.register_component("data_loader", _create_loader())
    credentials = SharedCredentials(partial(call_in_parent, _read_keys))
    session.register_component("credential_provider", credentials)
    client = session.create_client("s3", config=config)
    client.meta.events.register_first("needs-retry.s3", partial(_retry_with_new_keys, credentials))
    if not os.environ.get("AWS_MAX_ATTEMPTS"):
        choose = partial(_choose_pause_s, client.meta.endpoint_url)
        client.meta.events.register_first("needs-retry.s3", choose)
    return client


def find_pause_s(attempts: int) -> float | None:
    """Return the pause after this many failed attempts, or None if there is no further one."""
    return RETRY_PAUSES_S[attempts - 1] if attempts <= len(RETRY_PAUSES_S) else None


@cache
def _create_loader() -> Any:
    """All clients share one, because it keeps the parsed service model."""
    return botocore.session.get_session().get_component("data_loader")


def _read_keys() -> Any:
    with _translate_credential_errors():
        return _key_source.read_keys()


def _replace_rejected_keys(keys: Any) -> bool:
    with _translate_credential_errors():
        return _key_source.replace_keys(keys, allows_prompt=True)


def _replace_denied_keys(keys: Any) -> bool:
    """Try for new keys, because S3 answers `AccessDenied` to a revoked session.

    A policy or Object Lock is more likely, so no MFA prompt or STS error may hide the denial.
    """
    with suppress(LocationError), _translate_credential_errors():
        return _key_source.replace_keys(keys, allows_prompt=False)
    return False


@contextmanager
def _translate_credential_errors() -> Iterator[None]:
    """Raise only DynamoError, because a pool resolves credentials for its workers."""
    try:
        yield
    except (BotoCoreError, ClientError, EOFError, OSError, RuntimeError, ValueError) as error:
        raise (LocationOutage if _is_transient(error) else LocationError)(
            f"cannot get AWS credentials: {str(error) or 'no MFA code was entered'}; check "
            "AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        ) from None


def _retry_with_new_keys(
    credentials: SharedCredentials, *, response: Any, request_dict: dict[str, Any], **_: Any
) -> float | None:
    """Return a pause of 0 if S3 has refused the request's keys and there are new ones, or None."""
    context = request_dict["context"]
    if response is None or context.get("has_new_keys"):
        return None
    if response[1].get("Error", {}).get("Code") in _REJECTED_KEY_CODES:
        replace = _replace_rejected_keys
    elif response[0].status_code in _DENIAL_STATUSES:
        replace = _replace_denied_keys
    else:
        return None
    context["has_new_keys"] = call_in_parent(partial(replace, credentials.last_keys))
    return 0.0 if context["has_new_keys"] else None


def _choose_pause_s(
    url: str,
    *,
    attempts: int,
    operation: Any,
    response: Any,
    caught_exception: Exception | None,
    **_: Any,
) -> float | None:
    """Return the pause before the next attempt, or None to leave the decision to botocore."""
    if response is None:
        # A command begins with a listing, which must fail quickly if the endpoint is mistyped.
        # An export begins with an upload, and nobody waits for it.
        may_wait = url in _reached_endpoints or operation.name == "PutObject"
        is_outage = may_wait and _is_transient(caught_exception)
    else:
        _reached_endpoints.add(url)
        is_outage = _reports_outage(response[0].status_code, response[1])
    return find_pause_s(attempts) if is_outage else None


def _buffer_body(*, attempts: int, response: Any, **_: Any) -> float | None:
    """Read a download inside botocore's retry loop, which would otherwise end at the headers.

    Return the pause before the next attempt, or None. Raises _BrokenDownload.
    """
    fields = {} if response is None else response[1]
    if "Body" not in fields or fields.get("ContentLength", 0) > FILE_BYTES_MAX:
        return None
    try:
        fields["Body"] = BytesIO(fields["Body"].read())
    except (BotoCoreError, HTTPError, OSError) as error:
        fields["Body"].close()
        if (pause_s := find_pause_s(attempts)) is None:
            raise _BrokenDownload(str(error)) from None
        return pause_s
    return None


def _is_transient(error: Exception | None) -> bool:
    if isinstance(error, ClientError):
        return _reports_outage(_read_status(error), error.response)
    return isinstance(error, ConnectError | HTTPClientError | HTTPError | _BrokenDownload)


def _reports_outage(status: int, response: dict[str, Any]) -> bool:
    return status in _OUTAGE_STATUSES or response.get("Error", {}).get("Code") in _OUTAGE_CODES


def _may_be_lost_object(error: Exception) -> bool:
    """Return whether a server that has lost one object's data could fail in this way."""
    if isinstance(error, ClientError):
        return _read_status(error) == 500
    return isinstance(error, _BrokenDownload)


def _read_status(error: ClientError) -> int:
    return int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))
