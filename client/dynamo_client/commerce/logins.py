"""Logins whose end is final, on a `siblings` table.

    token = hash of the user (12 bytes) + secret (20)

    SHA-256 of a token   its LoginRecord. The item's TTL is the idle time.
    hash of a user       the user's generation, if all their logins were ever ended

Invariant: an end is a strict write, and a verified `find` is a strict read, so the two overlap. A
revoked record wins every merge, and an update replaces only what it has read. An update that began
before the end therefore leaves a sibling beside the revocation.
"""

import asyncio
import os
import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from hashlib import sha256
from typing import Any, NamedTuple

from dynamo.errors import InvalidRequest, Unavailable
from dynamo.model.table_config import parse_regions
from dynamo.model.update_results import KEEP, Keep
from dynamo_client._cluster.clock import FUTURE_MS
from dynamo_client._requests.ttl import NEVER, Duration, from_ms, parse_ttl_ms
from dynamo_client.codecs import MSGPACK
from dynamo_client.commerce.login_records import (
    LoginRecord,
    decode_login,
    encode_login,
    merge_logins,
)
from dynamo_client.commerce.tables import OwnTable, Resolve, check_text, require_overlap
from dynamo_client.database import Database
from dynamo_client.item import Item
from dynamo_client.table import Table

USER_BYTES_MAX = 1024
_USER_KEY_BYTES = 12
_SECRET_BYTES = 20
_TOKEN = re.compile(r"[A-Za-z0-9_-]{43}")
_SKEW_MS = 2 * FUTURE_MS
"""By how much the cluster times of two clients may differ."""


@dataclass(frozen=True)
class Login:
    """A login that has not ended."""

    user: str
    data: dict[str, Any]
    started_at: datetime
    verified: bool
    """False if too few owners answered to rule out a sign-out."""


class _Keys(NamedTuple):
    login: bytes
    user: bytes


class _Tables(NamedTuple):
    """One table, with the merge function of each kind of item."""

    db: Database
    logins: Table[Any, Any]
    generations: Table[Any, Any]


class Logins:
    """The logins of one table. A token is a secret, and only its hash is stored.

    `start` succeeds while any W nodes answer. The other methods need R and W of the login's owners.
    All may raise Unavailable and InvalidRequest. A token may be any text or None, such as an
    unchecked cookie.
    """

    def __init__(
        self,
        resolve: Resolve,
        name: str,
        idle: Duration,
        lifetime: Duration,
        settings: dict[str, Any],
    ) -> None:
        self.name = name
        self._lifetime_ms = _parse_duration_ms("lifetime", lifetime)
        self._idle_ms = min(_parse_duration_ms("idle", idle), self._lifetime_ms)
        is_global = len(parse_regions("regions", settings.get("regions") or ())) > 1
        quorums = {"quorum": "global"} if is_global else {"pr": 0}
        self._table = OwnTable(resolve, name, {"conflict_rule": "siblings", **quorums, **settings})

    async def start(self, user: str, data: Mapping[str, Any] | None = None) -> str:
        """Sign a user in, and return the new token.

        `user`: the user's id.
        `data`: fields to keep with the login, whose values MSGPACK can encode.
        """
        user_key = _hash_user(user)
        _check_fields(data := {} if data is None else data)
        db, logins, generations = await self._open(strict=False)
        generation = now_ms = db.time_ms()
        with suppress(Unavailable):  # it matters only just after `end_all`
            stored = await generations.get(user_key, timeout_ms=db._timeout_ms / 2)
            generation = max(generation, stored.get(0))
        ends_ms = now_ms + self._lifetime_ms
        record = LoginRecord(user, now_ms, self._idle_ms, ends_ms, generation=generation)
        token = urlsafe_b64encode(user_key + os.urandom(_SECRET_BYTES)).rstrip(b"=")
        value = encode_login(record.with_fields(data, now_ms))
        await logins.put(sha256(token).digest(), value, ttl=self._idle_ms / 1000)
        return token.decode()

    async def find(self, token: str | None, *, allow_unverified: bool = False) -> Login | None:
        """Return a token's login and start its idle time again, in one round trip; or return None.

        `token`: the result of `start`.
        `allow_unverified`: what to do if too few owners answer to rule out a sign-out. By default
          the call raises Unavailable. With True, it returns the login with `verified` false if R
          nodes answer, or one of a global table, and have a copy. Let such a user browse, not pay.
        """
        if (keys := _parse_token(token)) is None:
            return None
        db, logins, generations = await self._open(strict=True)
        timeout_ms = db._timeout_ms / 2 if allow_unverified else None
        try:
            login, generation = await asyncio.gather(
                logins.get_and_touch(keys.login, ttl=self._idle_ms / 1000, timeout_ms=timeout_ms),
                generations.get(keys.user, timeout_ms=timeout_ms),
            )
            return _show(login, generation, db.time_ms(), verified=True)
        except Unavailable as error:
            if not allow_unverified:
                raise
            failure = error
        db, logins, generations = await self._open(strict=False)
        r = 1 if db.view().table(self.name).is_global else None  # it has no fallback nodes
        login, generation = await asyncio.gather(
            logins.get(keys.login, r=r, timeout_ms=timeout_ms),
            generations.get(keys.user, r=r, timeout_ms=timeout_ms),
        )
        if not login and (login.partial or r == 1):  # the replicas that did not answer may have it
            raise failure
        return _show(login, generation, db.time_ms(), verified=False)

    async def update(self, token: str | None, /, **data: Any) -> Login | None:
        """Set fields of a login, and return it; or return None if it has ended.

        Concurrent updates of different fields all apply. For one field, the latest does.

        `token`: the result of `start`.
        `data`: the fields to set.
        """
        if (keys := _parse_token(token)) is None:
            return None
        db, logins, generations = await self._open(strict=True)
        generation = await generations.get(keys.user)

        def set_fields(value: Any) -> list[Any] | Keep:
            if value is None:
                return KEEP
            record = decode_login(value).apply_generation(generation.get(0))
            now_ms = db.time_ms()
            if not record.is_active(now_ms):
                return KEEP
            return encode_login(record.with_fields(data, now_ms))

        login = await logins.update(keys.login, set_fields, ttl="keep")
        return _show(login, generation, db.time_ms(), verified=True)

    async def end(self, token: str | None) -> None:
        """Sign out. Once this has returned, the token is invalid for good. Repeat it on error.

        `token`: the result of `start`.
        """
        if (keys := _parse_token(token)) is None:
            return
        db, logins, _ = await self._open(strict=True)
        # It is written even if the login is not found, because a fallback node may have that.
        revocation = encode_login(LoginRecord("", db.time_ms(), 0, 0, revoked=True))
        await logins.update(keys.login, lambda _: revocation, ttl=self._lifetime_ms / 1000)

    async def end_all(self, user: str) -> None:
        """End every login that a user has started so far, as after a change of password.

        `user`: the user's id.
        """
        user_key = _hash_user(user)
        db, _, generations = await self._open(strict=True)
        await generations.update(
            user_key, lambda old: max((old or 0) + 1, db.time_ms() + _SKEW_MS), ttl=NEVER
        )

    async def _open(self, *, strict: bool) -> _Tables:
        db, config = await self._table.open()
        require_overlap(config)
        if len(config.regions) > 1 and not config.is_global:
            raise InvalidRequest(
                f"{self.name} has a quorum in each region, so a sign-out would not be final in the "
                "others; use a table with quorum=global, or one in a single region"
            )
        return _Tables(
            db,
            db.table(self.name, MSGPACK, strict=strict, merge=merge_logins),
            db.table(self.name, MSGPACK, strict=strict, merge=max),
        )

    def __repr__(self) -> str:
        return f"Logins({self.name!r})"


def _show(login: Item[Any], generation: Item[Any], now_ms: int, *, verified: bool) -> Login | None:
    if not login:
        return None
    record = decode_login(login.value).apply_generation(generation.get(0))
    if not record.is_active(now_ms):
        return None
    data = {name: value for name, (_, value) in record.fields.items()}
    return Login(record.user_id, data, from_ms(record.created_ms), verified)


def _parse_token(token: object) -> _Keys | None:
    if token is not None and not isinstance(token, str):
        raise InvalidRequest(f"a token must be str or None, not {type(token).__name__}")
    if token is None or not _TOKEN.fullmatch(token):
        return None
    user_key = urlsafe_b64decode(f"{token}=")[:_USER_KEY_BYTES]
    return _Keys(sha256(token.encode()).digest(), user_key)


def _hash_user(user: str) -> bytes:
    check_text("user", user, USER_BYTES_MAX)
    return sha256(user.encode()).digest()[:_USER_KEY_BYTES]


def _check_fields(data: object) -> None:
    if not isinstance(data, Mapping) or not all(isinstance(name, str) for name in data):
        raise InvalidRequest("data must be a mapping whose keys are str")


def _parse_duration_ms(name: str, duration: Duration) -> int:
    if duration is None or duration == NEVER:
        raise InvalidRequest(f'{name} must be a duration, such as "30m"')
    return parse_ttl_ms(duration)
