"""The session CRDT. Invariant: revocation is permanent and no touch is lost.

    merge(a, b) = revoked if either is, the later expiry, the earlier creation

A session id is a 128-bit secret. It is never logged and is stored only as a hash, so neither keys
nor operation ids reveal it.
"""

import hashlib
import hmac
import re
from collections.abc import Iterable
from enum import Enum
from functools import reduce
from typing import Any, NamedTuple

from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    MalformedRecord,
    NotFound,
    UnsupportedFormat,
)

TTL_MS_DEFAULT = 24 * 3600 * 1000
TTL_MS_MIN, TTL_MS_MAX = 1_000, 30 * 24 * 3600 * 1000
ID_BYTES = 16

_FORMAT = 1
_ID = re.compile(rf"[0-9a-f]{{{2 * ID_BYTES}}}")


class SessionState(Enum):
    ACTIVE = "active"
    EXPIRED = "expired"
    REVOKED = "revoked"


class Session(NamedTuple):
    """The stored session, which excludes its id."""

    user_id: str
    created_ms: int
    ttl_ms: int
    expires_ms: int
    revoked: bool = False
    generation: int = 0
    """The user's generation at creation; RevokeAll advances it."""

    def merge(self, other: Session) -> Session:
        return Session(
            max(self.user_id, other.user_id),
            min(self.created_ms, other.created_ms),
            max(self.ttl_ms, other.ttl_ms),
            max(self.expires_ms, other.expires_ms),
            self.revoked or other.revoked,
            max(self.generation, other.generation),
        )

    def state(self, now_ms: int) -> SessionState:
        if self.revoked:
            return SessionState.REVOKED
        return SessionState.ACTIVE if now_ms < self.expires_ms else SessionState.EXPIRED


def merge_sessions(sessions: Iterable[Session]) -> Session:
    """Merge siblings. Raises NotFound if there are none."""
    siblings = list(sessions)
    if not siblings:
        raise NotFound("there is no such session")
    return reduce(Session.merge, siblings)


def create_session(user_id: str, ttl_ms: int, now_ms: int) -> Session:
    """Create a session; a `ttl_ms` of 0 selects the default."""
    ttl_ms = ttl_ms or TTL_MS_DEFAULT
    if not TTL_MS_MIN <= ttl_ms <= TTL_MS_MAX:
        raise InvalidArgument(
            "ttl_ms", f"ttl_ms {ttl_ms} is not within {TTL_MS_MIN:,} to {TTL_MS_MAX:,}"
        )
    return Session(user_id, now_ms, ttl_ms, now_ms + ttl_ms)


def touch_session(session: Session, now_ms: int) -> Session:
    """Renew the TTL. Raises FailedPrecondition if the session has ended."""
    state = session.state(now_ms)
    if state is not SessionState.ACTIVE:
        raise FailedPrecondition("SESSION_ENDED", f"the session is {state.value}")
    return session._replace(expires_ms=max(session.expires_ms, now_ms + session.ttl_ms))


def apply_generation(session: Session, generation: int) -> Session:
    """Treat the session as revoked if it predates the user's current generation."""
    return session if session.generation >= generation else revoke_session(session)


def revoke_session(session: Session) -> Session:
    return session._replace(revoked=True)


def store_key(session_id: str) -> bytes:
    """Hash the session id. The error for a malformed id does not echo it."""
    if not _ID.fullmatch(session_id):
        raise InvalidArgument(
            "session_id", f"session_id must be {2 * ID_BYTES} lowercase hexadecimal digits"
        )
    return hashlib.sha256(session_id.encode()).digest()


def as_value(session: Session) -> list[Any]:
    return [_FORMAT, *session]


def from_value(value: Any) -> Session:
    try:
        format, user_id, created_ms, ttl_ms, expires_ms, is_revoked, *later = value
        numbers = (int(created_ms), int(ttl_ms), int(expires_ms))
        generation = int(later[0]) if later else 0
    except (TypeError, ValueError) as error:
        raise MalformedRecord("session", error) from error
    if format != _FORMAT:
        raise UnsupportedFormat("session", format)
    return Session(str(user_id), *numbers, bool(is_revoked), generation)


def derive_session_id(key: str, salt: bytes) -> str:
    """Derive the id from the caller's idempotency key and a stored random salt.

    Neither alone reveals the id, and reusing an expired key yields a new one.
    """
    return hmac.digest(key.encode(), salt, "sha256")[:ID_BYTES].hex()
