"""Password hashing with argon2id, off the event loop, and throttling of guesses."""

import asyncio
import secrets
import unicodedata
from collections.abc import Callable
from typing import Any

from argon2 import PasswordHasher
from argon2.exceptions import VerifyMismatchError

from dynamo_shop.domain.errors import Busy, FailedPrecondition, InvalidArgument
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

ATTEMPTS = TableSpec("shop_login_attempt", "strong", {"ttl": "1d"})
"""SHA-256 of the email address -> [attempts since the last success, time of the last one].
`mails` also counts emails here, under text keys."""

PASSWORD_CHARS_MIN, PASSWORD_CHARS_MAX = 10, 256
ATTEMPTS_MAX, THROTTLE_MS = 10, 60_000
"""After this many wrong passwords, an address gets one attempt per THROTTLE_MS."""
HASH_CONCURRENCY, HASHES_WAITING_MAX = 2, 64
"""Each running hash uses a core and 19 MiB."""

_HASHER = PasswordHasher(time_cost=2, memory_cost=19 * 1024, parallelism=1)
"""The minimum that OWASP recommends."""


class Passwords:
    def __init__(self, host: ServiceHost) -> None:
        self._attempts, self._wall_ms = host.tables.strong(ATTEMPTS.name), host.wall_ms
        self._slots, self._waiting = asyncio.Semaphore(HASH_CONCURRENCY), 0

    async def hash(self, field: str, password: str) -> str:
        """Hash a new password. Raises InvalidArgument for `field`, or Busy."""
        if not PASSWORD_CHARS_MIN <= len(password) <= PASSWORD_CHARS_MAX:
            allowed = f"{PASSWORD_CHARS_MIN} to {PASSWORD_CHARS_MAX} characters"
            raise InvalidArgument(field, f"{field} must have {allowed}")
        return await self._run(lambda: _HASHER.hash(_normalize(password)))

    async def verify(
        self, email_hash: bytes, password_hash: str, password: str, deadline: Deadline
    ) -> None:
        """Raise FailedPrecondition unless the password matches.

        The attempt is counted first, so concurrent guesses cannot exceed the limit. An empty
        `password_hash` (no account) takes as long and fails in the same way.
        """
        await self._attempts.update(email_hash, self._count, timeout_ms=deadline.left_ms())
        if not await self._run(lambda: _matches(password_hash, password)):
            raise FailedPrecondition("BAD_CREDENTIALS", "the email address or password is wrong")
        await self.forget_attempts(email_hash, deadline)

    async def forget_attempts(self, email_hash: bytes, deadline: Deadline) -> None:
        await self._attempts.delete(email_hash, timeout_ms=deadline.left_ms())

    def _count(self, value: Any) -> list[int]:
        (attempts, last_ms), now_ms = value or (0, 0), self._wall_ms()
        if attempts >= ATTEMPTS_MAX and now_ms < last_ms + THROTTLE_MS:
            raise FailedPrecondition("THROTTLED", "too many wrong passwords; retry in a minute")
        return [attempts + 1, now_ms]

    async def _run[Result](self, work: Callable[[], Result]) -> Result:
        if self._waiting >= HASHES_WAITING_MAX:
            raise Busy(f"{HASHES_WAITING_MAX} passwords are being checked; retry later")
        self._waiting += 1
        try:
            async with self._slots:
                return await asyncio.to_thread(work)
        finally:
            self._waiting -= 1


def _matches(password_hash: str, password: str) -> bool:
    if not password_hash or len(password) > PASSWORD_CHARS_MAX:
        _HASHER.hash(secrets.token_bytes())
        return False
    try:
        return _HASHER.verify(password_hash, _normalize(password))
    except VerifyMismatchError:
        return False


def _normalize(password: str) -> str:
    """Keyboards encode the same accented letter in different ways."""
    return unicodedata.normalize("NFKC", password)
