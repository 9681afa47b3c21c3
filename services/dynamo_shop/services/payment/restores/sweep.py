"""Compare all of the provider's payments with the store, once after each restore.

Every step is idempotent and the position is saved after each page, so any process can continue.
Shipping and refunds do not wait for the sweep: they compare their own payments first.
"""

import asyncio
from typing import Protocol

import structlog

from dynamo_client import DynamoError
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.services.payment.restores.discrepancies import Discrepancies
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 30_000
"""For one page's listing, and for each of its payments."""
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.5, 30.0


class ProviderRecords(Protocol):
    async def compare_page(self, after: str, timeout_ms: float) -> str:
        """Compare the payments after a position. Return the next one, or "" at the end."""


async def sweep_payments(discrepancies: Discrepancies, provider: ProviderRecords) -> None:
    """Return when nothing is left to compare."""
    pause_s = FIRST_PAUSE_S
    while True:
        try:
            progress = await discrepancies.load_progress(Deadline(TIMEOUT_MS))
            if not progress.is_pending:
                return
            after = await provider.compare_page(progress.after, TIMEOUT_MS)
            progress = progress._replace(is_pending=bool(after), after=after)
            await discrepancies.save_progress(progress, Deadline(TIMEOUT_MS))
            pause_s = FIRST_PAUSE_S
        except (ShopError, DynamoError) as error:
            message = "cannot compare the restored payments with the provider yet"
            structlog.get_logger().warning(message, error=str(error))
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
