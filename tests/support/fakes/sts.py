"""AWS STS on loopback, which answers each AssumeRole with a new session."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from fakes.s3 import read_access_key

SESSION = """<AssumeRoleResponse><AssumeRoleResult><Credentials>
<AccessKeyId>session{number}</AccessKeyId><SecretAccessKey>dummy</SecretAccessKey>
<SessionToken>dummy</SessionToken><Expiration>{expiry}</Expiration>
</Credentials></AssumeRoleResult></AssumeRoleResponse>"""
ERROR = "<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>"


class FakeSts:
    """Its sessions have the access key ids `session1`, `session2` and so on."""

    def __init__(self) -> None:
        self.sessions, self.lifetime_s = 0, 3600
        self.source_key = "first"
        """The only access key id that may assume the role."""
        self.is_down = False

    def answer(self, key: str) -> tuple[int, str]:
        if self.is_down:
            return 503, ERROR.format(code="ServiceUnavailable")
        if key != self.source_key:
            return 403, ERROR.format(code="InvalidClientTokenId")
        self.sessions += 1
        expiry = datetime.now(UTC) + timedelta(seconds=self.lifetime_s)
        return 200, SESSION.format(number=self.sessions, expiry=expiry.isoformat())


@contextmanager
def fake_sts(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeSts]:
    """Enter it after `fake_s3`, which resets the AWS settings."""
    sts = FakeSts()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            status, body = sts.answer(read_access_key(self))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body.encode())

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setenv("AWS_DEFAULT_REGION", "us-east-1")
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield sts
        finally:
            server.shutdown()
