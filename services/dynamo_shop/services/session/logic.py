"""The session service's requests, as changes of the library's login record.

A session id is a 128-bit secret. It is never logged and is stored only as a hash, so neither keys
nor operation ids reveal it.
"""

import hashlib
import hmac
import re
from functools import reduce
from typing import Any

from dynamo_client.commerce.login_records import LoginRecord, decode_login
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    NotFound,
)
from dynamo_shop.domain.library_errors import as_shop_errors

TTL_MS_DEFAULT = 24 * 3600 * 1000
TTL_MS_MIN, TTL_MS_MAX = 1_000, 30 * 24 * 3600 * 1000
ID_BYTES = 16

_ID = re.compile(rf"[0-9a-f]{{{2 * ID_BYTES}}}")


@as_shop_errors()
def read_session(siblings: list[Any]) -> LoginRecord:
    """Merge stored values. Raises NotFound if there are none."""
    if not siblings:
        raise NotFound("there is no such session")
    return reduce(LoginRecord.merge, map(decode_login, siblings))


def create_session(user_id: str, ttl_ms: int, now_ms: int) -> LoginRecord:
    """Create a session; a `ttl_ms` of 0 selects the default."""
    ttl_ms = ttl_ms or TTL_MS_DEFAULT
    if not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise InvalidArgument(
            "ttl_ms", f"ttl_ms {ttl_ms} is not within {TTL_MS_MIN:,} to {TTL_MS_MAX:,}"
        )
    return LoginRecord(user_id, now_ms, ttl_ms, now_ms + ttl_ms)


def touch_session(session: LoginRecord, now_ms: int) -> LoginRecord:
    """Renew the TTL. Raises FailedPrecondition if the session has ended."""
    if not session.is_active(now_ms):
        state = "revoked" if session.revoked else "expired"
        raise FailedPrecondition("SESSION_ENDED", f"the session is {state}")
    return session._replace(expires_ms=max(session.expires_ms, now_ms + session.ttl_ms))


def store_key(session_id: str) -> bytes:
    """Hash the session id. The error for a malformed id does not echo it."""
    if not _ID.fullmatch(session_id):
        raise InvalidArgument(
            "session_id", f"session_id must be {2 * ID_BYTES} lowercase hexadecimal digits"
        )
    return hashlib.sha256(session_id.encode()).digest()


def derive_session_id(key: str, salt: bytes) -> str:
    """Derive the id from the caller's idempotency key and a stored random salt.

    Neither alone reveals the id, and reusing an expired key yields a new one.
    """
    return hmac.digest(key.encode(), salt, "sha256")[:ID_BYTES].hex()
