"""Compare all of the provider's payments with the store, once after each restore.

Every step is idempotent and the position is saved after each page, so any process can continue.
Shipping and refunds do not wait for the sweep: they compare their own payments first.
"""

from typing import Protocol

from dynamo_shop.services.payment.restores.discrepancies import Discrepancies
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 30_000
"""For one page's listing, and for each of its payments."""


class ProviderRecords(Protocol):
    async def compare_page(self, after: str, timeout_ms: float) -> str:
        """Compare the payments after a position. Return the next one, or "" at the end."""

    async def compare_newest(self, timeout_ms: float) -> None:
        """Compare the latest records, which any restore loses first."""


async def watch_provider(discrepancies: Discrepancies, provider: ProviderRecords) -> None:
    """Look for a restore from while the shop was stopped, and sweep after each, until cancelled."""

    async def compare() -> None:
        if discrepancies.restores.is_shared:
            await discrepancies.restores.check(Deadline(TIMEOUT_MS))
            if not (await discrepancies.load_progress(Deadline(TIMEOUT_MS))).is_pending:
                await provider.compare_newest(TIMEOUT_MS)
        while (progress := await discrepancies.load_progress(Deadline(TIMEOUT_MS))).is_pending:
            after = await provider.compare_page(progress.after, TIMEOUT_MS)
            progress = progress._replace(is_pending=bool(after), after=after)
            await discrepancies.save_progress(progress, Deadline(TIMEOUT_MS))

    await discrepancies.restores.follow(compare, "compare the payments with the provider")
