"""Let the editors of a record take turns, where its table has no compare-and-set."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta

from dynamo_client import Conflict, DynamoError, StrongTable
from dynamo_shop.domain.errors import Busy
from dynamo_shop.util.deadline import Deadline

POLL_MS = 50
GRACE_MS = 5_000
"""How long a turn outlasts its deadline after a crash, for writes that are still in flight."""


@asynccontextmanager
async def take_turn(table: StrongTable, key: str, deadline: Deadline) -> AsyncIterator[None]:
    """Exclude other holders of `key` until the deadline at most. Raises Busy or DynamoError."""
    while True:
        ttl = timedelta(milliseconds=round(deadline.left_ms()) + GRACE_MS)
        with suppress(Conflict):
            version = await table.put(
                key, secrets.token_hex(8), if_absent=True, ttl=ttl, timeout_ms=deadline.left_ms()
            )
            break
        if deadline.left_ms() < 4 * POLL_MS:
            raise Busy("somebody else is saving this; try again")
        await asyncio.sleep(POLL_MS / 1000)
    try:
        yield
    finally:
        with suppress(DynamoError):  # it expires
            await table.delete(key, if_version=version, timeout_ms=GRACE_MS)
