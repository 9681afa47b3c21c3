"""The response to GET /health."""

import json
from collections.abc import Callable, Mapping
from http import HTTPStatus

Checks = Mapping[str, Callable[[], bool]]
"""The health checks, by their names in `?check=`."""
NOT_FOUND = "not found; use /console, /metrics or /health\n"


def report_health(check: Callable[[], bool]) -> tuple[HTTPStatus, bytes]:
    """Run a check, and return the response's status and JSON body."""
    is_ready = bool(check())
    status = HTTPStatus.OK if is_ready else HTTPStatus.SERVICE_UNAVAILABLE
    return status, json.dumps({"ready": is_ready}).encode() + b"\n"
