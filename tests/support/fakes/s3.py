"""One S3 bucket in memory, on loopback, with faults that a real server cannot be told to show."""

import os
import threading
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import md5
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from typing import Any, NamedTuple
from urllib.parse import parse_qs, unquote, urlsplit

import pytest

CUT, FLIP = "cut the body", "flip a bit of the body"
DROP = "close the connection"
PAGE_KEYS = 7
STATUSES = {"InternalError": 500, "SlowDown": 503, "Timeout": 408, "Unauthorized": 401}
STATUSES |= dict.fromkeys(("ExpiredToken", "InvalidToken", "TokenRefreshRequired"), 400)


class Version(NamedTuple):
    id: str
    content: bytes | None
    """None for a delete marker."""


class FakeS3:
    """Like a bucket with Object Lock, it refuses an upload without the right Content-MD5."""

    def __init__(self) -> None:
        self.versions: dict[str, list[Version]] = {}
        self.is_versioned = self.is_locked = False
        self.archived: set[str] = set()
        self.fault: Callable[[str, str], str | None] = lambda method, key: None
        """Returns CUT, DROP, FLIP or the code of an error for a request."""
        self.rejected_keys: dict[str, str] = {}
        """The code of the error for each access key id that is refused."""
        self._numbers, self._lock = count(), threading.Lock()

    def current(self) -> dict[str, bytes]:
        newest = {key: versions[-1].content for key, versions in self.versions.items() if versions}
        return {key: newest[key] for key in sorted(newest) if newest[key] is not None}

    def stored_ids(self) -> set[int]:
        """The numbers of the backups that take any space or have delete markers."""
        return {int(key.split("/")[-2][:6]) for key, kept in self.versions.items() if kept}

    def serve(self, request: BaseHTTPRequestHandler) -> None:
        url = urlsplit(request.path)
        key = unquote(url.path).removeprefix("/bucket").lstrip("/")
        query = {name: values[0] for name, values in parse_qs(url.query, True).items()}
        body = request.rfile.read(int(request.headers.get("Content-Length", 0)))
        fault = self.rejected_keys.get(read_access_key(request)) or self.fault(request.command, key)
        if fault == DROP:
            request.close_connection = True
            return
        with self._lock:
            if fault not in (None, CUT, FLIP):
                status, content = _build_error(STATUSES.get(fault, 403), fault)
            elif request.command == "PUT":
                status, content = self._put(key, body, request.headers.get("Content-MD5"))
            elif request.command == "DELETE":
                status, content = self._delete(key, query.get("versionId"))
            else:
                status, content = self._get(key) if key else (200, self._list(query).encode())
        request.send_response(status)
        request.send_header("Content-Length", str(len(content)))
        if request.command == "DELETE" and self.is_versioned:
            request.send_header("x-amz-delete-marker", "true")
        request.end_headers()
        if fault == FLIP:
            content = bytes([content[0] ^ 1]) + content[1:]
        request.wfile.write(content[: len(content) // 2] if fault == CUT else content)
        request.close_connection = fault == CUT

    def _put(self, key: str, body: bytes, checksum: str | None) -> tuple[int, bytes]:
        if checksum != b64encode(md5(body).digest()).decode():
            return _build_error(400, "InvalidRequest")
        self._add(key, body)
        return 200, b""

    def _get(self, key: str) -> tuple[int, bytes]:
        if key in self.archived:
            return _build_error(403, "InvalidObjectState")
        content = self.current().get(key)
        return _build_error(404, "NoSuchKey") if content is None else (200, content)

    def _delete(self, key: str, version: str | None) -> tuple[int, bytes]:
        if version is None:
            self._add(key, None)
        elif self.is_locked and any(
            each.id == version and each.content is not None for each in self.versions[key]
        ):
            return _build_error(403, "AccessDenied")
        else:
            self.versions[key] = [each for each in self.versions[key] if each.id != version]
        return 204, b""

    def _add(self, key: str, content: bytes | None) -> None:
        kept = self.versions.get(key, []) if self.is_versioned else []
        is_stored = self.is_versioned or content is not None
        self.versions[key] = [*kept, Version(str(next(self._numbers)), content)] * is_stored

    def _list(self, query: dict[str, str]) -> str:
        current, with_versions = self.current(), "versions" in query
        after = query.get("key-marker" if with_versions else "continuation-token", "")
        keys = sorted(self.versions if with_versions else current)
        keys = [key for key in keys if key.startswith(query["prefix"]) and key > after]
        page, entries = keys[:PAGE_KEYS], []
        for key in page:
            for version in reversed(self.versions[key][0 if with_versions else -1 :]):
                kind = "DeleteMarker" if version.content is None else "Version"
                fields = _build_xml(
                    Key=key,
                    Size=len(version.content or b""),
                    ETag=md5(version.content or b"").hexdigest(),
                    VersionId=version.id,
                    IsLatest=str(version == self.versions[key][-1]).lower(),
                    StorageClass="GLACIER" if key in self.archived else "STANDARD",
                )
                entries.append(_build_xml(**{kind if with_versions else "Contents": fields}))
        if page != keys:
            last = page[-1]
            entries += _build_xml(NextContinuationToken=last, NextKeyMarker=last)
        entries += _build_xml(IsTruncated=str(page != keys).lower())
        return _build_xml(ListResult="".join(entries))


def read_access_key(request: BaseHTTPRequestHandler) -> str:
    """Return the id of the access key that signed a request."""
    return request.headers.get("Authorization", "").partition("Credential=")[2].partition("/")[0]


def point_boto3_at(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace all AWS settings with a loopback endpoint and dummy keys."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test-secret",
        "AWS_EC2_METADATA_DISABLED": "true",
        "NO_PROXY": "127.0.0.1",
    }.items():
        monkeypatch.setenv(name, value)


@contextmanager
def fake_s3(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeS3]:
    """Serve `s3://bucket`."""
    bucket = FakeS3()

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def serve(self) -> None:
            bucket.serve(self)

        do_GET = do_PUT = do_DELETE = serve

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        point_boto3_at(server.server_port, monkeypatch)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield bucket
        finally:
            server.shutdown()


def _build_xml(**fields: object) -> str:
    return "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())


def _build_error(status: int, code: str) -> tuple[int, bytes]:
    return status, _build_xml(Error=_build_xml(Code=code, Message=code)).encode()
