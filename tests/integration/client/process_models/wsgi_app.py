"""A WSGI application that uses its client at import time, before gunicorn forks."""

import os
from typing import Any

from dynamo_client.sync import Client

db = Client(os.environ["SEEDS"], timeout_ms=30_000, connect_timeout_ms=30_000)
ledger = db.strong("ledger")
ledger.put("master", os.getpid())


def application(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    path = environ["PATH_INFO"]
    assert ledger.get("master").value == os.getppid()
    ledger.update(path, lambda _: path)
    start_response("200 OK", [])
    return [ledger.get(path).value.encode()]
