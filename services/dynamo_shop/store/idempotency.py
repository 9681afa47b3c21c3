"""Idempotency keys of changes without a name of their own: the first call's choice counts.

    SHA-256(key) -> the request, and what was chosen for it: a salt, an era, a time, a product

Every call then makes the change with that choice, in a way in which twice is once.
"""

import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

from dynamo_client import Conflict, StrongTable
from dynamo_shop.domain.errors import Precluded, Refused, Unreadable
from dynamo_shop.domain.ids import ID_CHARS_MAX
from dynamo_shop.runtime.deadline import Deadline

KEY_CHARS_MIN = 32
"""Keys of all callers are in one table, and some are secrets."""

_FORMAT = 1
_KEY = re.compile(rf"[A-Za-z0-9_-]{{{KEY_CHARS_MIN},{ID_CHARS_MAX}}}")

Choice = TypeVar("Choice")


async def first_choice(
    table: StrongTable,
    key: str,
    request: list[Any],
    choose: Callable[[], Awaitable[Choice]],
    until: Deadline,
) -> Choice:
    """What counts for this key; calls at the same time may each `choose`. Raises ShopError, without
    a word of the key or of another's request, and DynamoError."""
    if not _KEY.fullmatch(key):
        allowed = f"{KEY_CHARS_MIN} to {ID_CHARS_MAX} random letters, digits, - and _"
        raise Refused("idempotency_key", f"idempotency_key is a secret of {allowed}, like a UUID")
    place = hashlib.sha256(key.encode()).digest()
    while not (item := await table.get(place, timeout_ms=until.left_ms())).found:
        choice = await choose()
        value = [_FORMAT, choice, *request]
        try:
            await table.put(place, value, if_absent=True, timeout_ms=until.left_ms())
        except Conflict:
            continue
        return choice
    match item.value:
        case [format, chosen, *asked] if format == _FORMAT:
            if asked != request:
                raise Precluded("IDEMPOTENCY_MISMATCH", "this key came before with another request")
            return cast(Choice, chosen)
    raise Unreadable("the table holds what is no idempotency record")


async def first_time(
    table: StrongTable, key: str, request: list[Any], now_ms: int, until: Deadline
) -> int:
    """When the first call with this key was made; without a key, now. Raises as `first_choice`."""

    async def now() -> int:
        return now_ms

    return await first_choice(table, key, request, now, until) if key else now_ms
