"""Correct a summary from the records that it counts, at each start and then daily.

A release that does not know a summary changes the records without it, during a rolling upgrade or
after a rollback. A mark that says "counted" would hide those changes for ever.
"""

import asyncio
from collections.abc import Awaitable, Callable

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import ShopError

INTERVAL_S = 86_400.0
"""Raising it leaves a wrong summary for longer; lowering it reads the records more often."""
RETRY_S, RETRY_S_MAX = 2.0, 300.0
"""The pause after a failure doubles, because each attempt may read many records."""


async def repeat_recount(recount: Callable[[], Awaitable[None]]) -> None:
    """Run `recount` until cancelled. It must be safe to repeat, and to run in many processes."""
    retry_s = RETRY_S
    while True:
        try:
            await recount()
        except DynamoError, ShopError:
            await asyncio.sleep(retry_s)
            retry_s = min(2 * retry_s, RETRY_S_MAX)
        else:
            retry_s = RETRY_S
            await asyncio.sleep(INTERVAL_S)
