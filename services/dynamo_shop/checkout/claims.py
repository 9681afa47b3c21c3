"""Cart claims stop two purchases, such as two browser tabs, from buying the same additions.

    cart id -> [order id, …]    the latest claimants, newest first

The purchases have different idempotency keys, so only their cart contexts reveal the overlap. A
failed purchase holds no claim. A completed one has cleared its additions, and later ones have new
ids.

A purchase that awaits a challenge answer blocks nobody, since the customer may switch cards. When
it resumes, it must still be the newest claimant.
"""

from collections.abc import Awaitable, Callable
from datetime import timedelta

from dynamo_client import Conflict, StrongItem
from dynamo_shop.checkout.purchase import Purchase, is_waiting
from dynamo_shop.checkout.saga import Refused, SagaEvent, Stage, Succeeded
from dynamo_shop.domain.cart_contexts import decode_context
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.store.tables import TableSpec

CLAIMS = TableSpec("shop_claim", "strong")
CLAIMS_KEPT = 4
"""Claims kept per cart. Raising it protects a stalled purchase against more later ones, at one read
each."""
CLAIM_TTL = timedelta(days=7)
"""Far longer than a purchase can take to clear its cart."""

PurchaseLoader = Callable[[str, Deadline], Awaitable[Purchase | None]]
"""Loads a purchase by order id."""


class CartClaims:
    def __init__(self, host: ServiceHost, find: PurchaseLoader) -> None:
        self._claims, self._find = host.tables.strong(CLAIMS.name), find

    async def claim(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """Claim the cart; refuse if an active purchase shares any of its additions."""
        id, item = purchase.order.order_id, StrongItem(None, 0)  # a conflict corrects the guess
        while True:
            others = [other for other in item.value if other != id] if item.found else []
            overlapping = await self._load_overlapping(purchase, others, deadline)
            if any(map(_is_active, overlapping)):
                return Refused("CART_SOLD")
            claimants = [id, *others][:CLAIMS_KEPT]
            try:
                await self._claims.put(
                    purchase.cart_id,
                    claimants,
                    if_version=item.version,
                    timeout_ms=deadline.left_ms(),
                    ttl=CLAIM_TTL,
                )
            except Conflict as conflict:
                item = conflict.item
                continue
            if overlapping and any(
                map(_is_active, await self._load_overlapping(purchase, others, deadline))
            ):
                return Refused("CART_SOLD")  # a challenge was answered meanwhile
            return Succeeded()

    async def is_held_by(self, purchase: Purchase, deadline: Deadline) -> bool:
        """Return whether the purchase is still the newest claimant."""
        item = await self._claims.get(purchase.cart_id, timeout_ms=deadline.left_ms())
        return item.found and item.value[0] == purchase.order.order_id

    async def _load_overlapping(
        self, purchase: Purchase, ids: list[str], deadline: Deadline
    ) -> list[Purchase]:
        """Load the purchases among `ids` that share an addition with this one."""
        edit_ids = decode_context(purchase.cart_context)
        others = [await self._find(id, deadline) for id in ids]
        return [
            other for other in others if other and decode_context(other.cart_context) & edit_ids
        ]

    async def forget(self, purchase: Purchase, deadline: Deadline) -> None:
        """Delete the cart's claims, which may have no TTL, if this purchase is the newest."""
        item = await self._claims.get(purchase.cart_id, timeout_ms=deadline.left_ms())
        if item.found and item.value[0] == purchase.order.order_id:
            await self._claims.delete(
                purchase.cart_id, if_version=item.version, timeout_ms=deadline.left_ms()
            )


def _is_active(purchase: Purchase) -> bool:
    """Return whether the purchase has succeeded or is progressing."""
    return not (purchase.log.stage is Stage.FAILED or is_waiting(purchase))
