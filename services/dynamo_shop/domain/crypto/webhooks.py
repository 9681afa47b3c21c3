"""Webhook signatures in the Standard Webhooks format: HMAC-SHA256 of `ID.TIMESTAMP.BODY`."""

import hmac
import re
from collections.abc import Mapping
from datetime import UTC, datetime

from standardwebhooks import Webhook

HEADERS = ("webhook-id", "webhook-timestamp", "webhook-signature")
TOLERANCE_S = 300
"""Raising it allows more clock skew, and replays for longer."""


def sign_webhook(secret: bytes, id: str, now_ms: int, body: bytes) -> dict[str, str]:
    """Return the headers to send with `body`."""
    timestamp = str(now_ms // 1000)
    return dict(zip(HEADERS, (id, timestamp, _sign(secret, id, timestamp, body)), strict=True))


def verify_webhook(secret: bytes, headers: Mapping[str, str], now_ms: int, body: bytes) -> bool:
    """Return whether the request is recent and one of its signatures matches."""
    id, timestamp, signatures = (headers.get(name, "") for name in HEADERS)
    if not secret or not re.fullmatch("[0-9]{1,12}", timestamp):
        return False
    if abs(int(timestamp) - now_ms / 1000) > TOLERANCE_S:
        return False
    expected = _sign(secret, id, timestamp, body).encode()
    return any(hmac.compare_digest(each.encode(), expected) for each in signatures.split())


def _sign(secret: bytes, id: str, timestamp: str, body: bytes) -> str:
    return Webhook(secret).sign(id, datetime.fromtimestamp(int(timestamp), UTC), body)
