"""Idempotency keys for writes that have no natural id.

    SHA-256(key) -> the request and the first call's choice (a salt, generation, time or product)

Every retry applies the write with that same choice, which makes it idempotent.
"""

import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Any, cast

from dynamo_client import Conflict, StrongTable
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    MalformedRecord,
)
from dynamo_shop.domain.ids import ID_CHARS_MAX
from dynamo_shop.util.deadline import Deadline

KEY_CHARS_MIN = 32
"""All callers share one key space, and some keys are secrets."""

_FORMAT = 1
_KEY = re.compile(rf"[A-Za-z0-9_-]{{{KEY_CHARS_MIN},{ID_CHARS_MAX}}}")


async def choose_once[Choice](
    table: StrongTable,
    key: str,
    request: list[Any],
    choose: Callable[[], Awaitable[Choice]],
    deadline: Deadline,
) -> Choice:
    """Return the choice stored under `key`, calling `choose` if there is none.

    Concurrent calls may each run `choose`; one wins. Errors never reveal the key or the stored
    request.
    """
    if not _KEY.fullmatch(key):
        allowed = f"{KEY_CHARS_MIN} to {ID_CHARS_MAX} random letters, digits, - and _"
        raise InvalidArgument(
            "idempotency_key", f"idempotency_key must be {allowed}, such as a UUID"
        )
    key_hash = hashlib.sha256(key.encode()).digest()
    while not (item := await table.get(key_hash, timeout_ms=deadline.left_ms())).found:
        choice = await choose()
        value = [_FORMAT, choice, *request]
        try:
            await table.put(key_hash, value, if_absent=True, timeout_ms=deadline.left_ms())
        except Conflict:
            continue
        return choice
    match item.value:
        case [format, chosen, *stored_request] if format == _FORMAT:
            if stored_request != request:
                raise FailedPrecondition(
                    "IDEMPOTENCY_MISMATCH",
                    "the idempotency key was used for another request; use a new key",
                )
            return cast(Choice, chosen)
    raise MalformedRecord("idempotency record")


async def get_first_call_ms(
    table: StrongTable, key: str, request: list[Any], now_ms: int, deadline: Deadline
) -> int:
    """Return the time of the first call with this key, or `now_ms` without a key."""

    async def now() -> int:
        return now_ms

    return await choose_once(table, key, request, now, deadline) if key else now_ms
