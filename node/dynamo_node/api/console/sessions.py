"""Browser sessions. The cookie holds a random token; the access key stays in this node's memory.

Every request checks the key again, so revoking it ends its sessions.
"""

import secrets
import time
from collections.abc import Callable
from hashlib import sha256

SESSIONS_MAX = 256
SESSION_S = 12 * 3600


class SessionStore:
    """Access keys by token. At `SESSIONS_MAX`, a new session ends the oldest."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._sessions: dict[bytes, tuple[str, float]] = {}

    def open(self, access_key: str) -> str:
        """Return the token of a new session."""
        if len(self._sessions) >= SESSIONS_MAX:
            del self._sessions[next(iter(self._sessions))]
        token = secrets.token_urlsafe()
        self._sessions[_digest(token)] = access_key, self._clock() + SESSION_S
        return token

    def find_key(self, token: str) -> str:
        """Return a session's access key; empty if the token is unknown or has expired."""
        access_key, expiry_s = self._sessions.get(_digest(token), ("", 0.0))
        return access_key if self._clock() < expiry_s else ""

    def close(self, token: str) -> None:
        """End a session, if it exists."""
        self._sessions.pop(_digest(token), None)


def _digest(token: str) -> bytes:
    """Looking up a hash keeps the time of a comparison from revealing a token."""
    return sha256(token.encode(errors="replace")).digest()
