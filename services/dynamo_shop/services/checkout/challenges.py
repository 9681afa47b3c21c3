"""What a customer's own unanswered 3-D Secure challenges hold is not held against them.

A quote counts that stock and those promotions as free. A purchase that needs them first abandons
the challenged one, whose compare-and-set decides any race with a late answer.
"""

from collections.abc import Awaitable, Callable, Iterable

from dynamo_protos.shop.order_pb2 import Order
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.checkout.claims import CartClaims, overlaps
from dynamo_shop.services.checkout.purchase import Purchase, holds_for_challenge
from dynamo_shop.services.checkout.quote import find_shortages
from dynamo_shop.services.checkout.saga import Failed, Refused, SagaEvent, Succeeded
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

Abandon = Callable[[str, str, Deadline], Awaitable[bool]]
"""(order id, reason, deadline) -> whether the purchase has stopped holding for its challenge."""


class OwnChallenges:
    def __init__(self, peers: Peers, claims: CartClaims, abandon: Abandon) -> None:
        self._peers, self._claims, self._abandon = peers, claims, abandon

    async def list_orders(self, user_id: str, deadline: Deadline) -> list[Order]:
        """Return the orders of the user's recent purchases that hold for a challenge."""
        claimants = await self._claims.load_claimants(user_id, deadline)
        return [each.order for each in _select_own(claimants, user_id)]

    async def claim(self, purchase: Purchase, deadline: Deadline) -> SagaEvent:
        """The saga's first step: claim the cart, and free what the purchase needs."""
        order = purchase.order

        async def load_from_other_carts() -> list[Purchase]:
            is_listed = purchase.cart_id == order.user_id
            return [] if is_listed else await self._claims.load_claimants(order.user_id, deadline)

        earlier, others = await await_both(
            self._claims.claim(purchase, deadline), load_from_other_carts()
        )
        if earlier is None:
            return Refused("CART_SOLD")
        for other in _select_own([*earlier, *others], order.user_id):
            id = other.order.order_id
            if id == order.order_id or other.order.placed_ms > order.placed_ms:
                continue
            reason = await self._find_conflict(purchase, other, deadline)
            if reason and not await self._abandon(id, reason, deadline):
                return Failed(f"the challenged purchase {id} is being released")
        return Succeeded()

    async def _find_conflict(self, purchase: Purchase, other: Purchase, deadline: Deadline) -> str:
        """Return why the other purchase must fail, or "" if both can succeed."""
        if overlaps(purchase, other):
            return "CART_SOLD"
        held = {line.product_id for line in other.order.lines}
        shared = [line for line in purchase.order.lines if line.product_id in held]
        if _list_capped(purchase.order) & _list_capped(other.order):
            return "SUPERSEDED"
        return "SUPERSEDED" if await find_shortages(self._peers, shared, deadline) else ""


def _select_own(purchases: Iterable[Purchase], user_id: str) -> list[Purchase]:
    own = (each for each in purchases if each.order.user_id == user_id)
    return list({each.order.order_id: each for each in own if holds_for_challenge(each)}.values())


def _list_capped(order: Order) -> set[str]:
    return {each.promotion_id for each in order.breakdown.promotions if each.capped}
