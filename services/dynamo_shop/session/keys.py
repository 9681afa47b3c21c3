"""Idempotency keys of the session service: of all calls with one key the first one's choice counts.

    SHA-256(key) -> the request, and what was chosen for it: a salt (Create) or an era (RevokeAll)
    a session's id = HMAC(key, salt)

The salt is random and stays in the store, the key stays with the caller: neither alone tells the
id, and a key that comes again after it was forgotten makes another one.
"""

import hashlib
import hmac
import re
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

from dynamo_client import Conflict, StrongTable
from dynamo_shop.common.clock import Deadline
from dynamo_shop.common.errors import Precluded, Refused, Unreadable
from dynamo_shop.common.ids import ID_CHARS_MAX
from dynamo_shop.common.tables import TableSpec
from dynamo_shop.session.logic import ID_BYTES

KEYS = TableSpec("shop_session_key", "strong", {"ttl": "1h"})
"""Long enough for retries. For so long a key is worth as much as its session's id."""
KEY_CHARS_MIN = 2 * ID_BYTES

_FORMAT = 1
_KEY = re.compile(rf"[A-Za-z0-9_-]{{{KEY_CHARS_MIN},{ID_CHARS_MAX}}}")

Choice = TypeVar("Choice", bytes, int)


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


def session_id_of(key: str, salt: bytes) -> str:
    """As hard to guess as the salt, whatever the key is."""
    return hmac.digest(key.encode(), salt, "sha256")[:ID_BYTES].hex()
