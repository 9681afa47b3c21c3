"""Whose a cart's content is: of two purchases that would buy the same things, one is refused.

cart id -> [order id, …]        the last ones that claimed it, the newest first

A customer has two tabs open and buys in both. Each purchase has a name of its own, so only what is
in the cart tells that they are one wish. A purchase that failed has no claim; one that went through
has emptied the cart of what it bought, and what was added since has other names.

One that waits for its card's holder holds up nobody: he may have given up, and buys with another
card. Who claims the cart then has it, and the one that waited must still have it when it goes on.
"""

from collections.abc import Awaitable, Callable

from dynamo_client import Conflict
from dynamo_shop.checkout.purchase import Purchase, is_waiting
from dynamo_shop.checkout.saga import Event, Refused, Stage, Succeeded
from dynamo_shop.domain.cart_contexts import names_in
from dynamo_shop.runtime.deadline import Deadline
from dynamo_shop.runtime.service import Host
from dynamo_shop.store.tables import TableSpec

CLAIMS = TableSpec("shop_claim", "strong")
CLAIMS_KEPT = 4
"""Of one cart. Raising it: more purchases may overtake one that has read the cart and not yet
claimed it; each costs a frequent customer a read."""

Find = Callable[[str, Deadline], Awaitable[Purchase | None]]
"""An order's id -> the purchase."""


class Claims:
    """All carts that were bought from."""

    def __init__(self, host: Host, find: Find) -> None:
        self._claims, self._find = host.tables.strong(CLAIMS.name), find

    async def claim(self, purchase: Purchase, until: Deadline) -> Event:
        """Refused if another purchase has any of the same things."""
        id = purchase.order.order_id
        while True:
            item = await self._claims.get(purchase.cart_id, timeout_ms=until.left_ms())
            others = [other for other in item.value if other != id] if item.found else []
            rivals = await self._rivals(purchase, others, until)
            if any(map(_is_at_work, rivals)):
                return Refused("CART_SOLD")
            mine = [id, *others][:CLAIMS_KEPT]
            try:
                await self._claims.put(
                    purchase.cart_id, mine, if_version=item.version, timeout_ms=until.left_ms()
                )
            except Conflict:
                continue
            if rivals and any(map(_is_at_work, await self._rivals(purchase, others, until))):
                return Refused("CART_SOLD")  # its holder has answered just now
            return Succeeded()

    async def has(self, purchase: Purchase, until: Deadline) -> bool:
        """Whether nobody has claimed the cart since."""
        item = await self._claims.get(purchase.cart_id, timeout_ms=until.left_ms())
        return item.found and item.value[0] == purchase.order.order_id

    async def _rivals(self, purchase: Purchase, ids: list[str], until: Deadline) -> list[Purchase]:
        """The purchases of these ids that want any of the same additions."""
        wanted = names_in(purchase.cart_context)
        others = [await self._find(id, until) for id in ids]
        return [other for other in others if other and names_in(other.cart_context) & wanted]

    async def forget(self, purchase: Purchase, until: Deadline) -> None:
        """The purchase is long over."""
        item = await self._claims.get(purchase.cart_id, timeout_ms=until.left_ms())
        if item.found and item.value[0] == purchase.order.order_id:
            await self._claims.delete(
                purchase.cart_id, if_version=item.version, timeout_ms=until.left_ms()
            )


def _is_at_work(purchase: Purchase) -> bool:
    """Whether a purchase has bought, or is about to."""
    return not (purchase.log.stage is Stage.FAILED or is_waiting(purchase))
