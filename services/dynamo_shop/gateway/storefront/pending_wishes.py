"""Products that a visitor has saved before signing in, which a cookie holds until then."""

from dynamo_shop.domain.ids import is_id
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.wishlist import ADD_WISH
from dynamo_shop.gateway.storefront.view import View

WISHES = "shop_wishes"
"""The cookie's name."""
PENDING_WISHES_MAX = 20
"""Each costs a call at sign-in. Beyond this, the oldest is forgotten."""


def remember_wish(view: View) -> str:
    """Keep the page's product, and return the notice that says so."""
    product_id = view.params["product_id"]
    if not is_id(product_id):
        return ""
    ids = [*(id for id in _list_pending(view) if id != product_id), product_id]
    view.visit.cookies.set(WISHES, "|".join(ids[-PENDING_WISHES_MAX:]))
    return "wish_pending"


async def save_pending_wishes(view: View) -> bool:
    """Move them to the caller's wishlist, and return whether any was added.

    Those that an outage or a full list keeps out stay in the cookie, for the next attempt.
    """
    pending, has_added = _list_pending(view), False
    while pending:
        try:
            await view.run(ADD_WISH, product_id=pending[0])
            has_added = True
        except HttpError as error:
            if "product_id" not in error.fields:  # otherwise it is not sold
                break
        del pending[0]
    view.visit.cookies.set(WISHES, "|".join(pending))
    return has_added


def _list_pending(view: View) -> list[str]:
    return [id for id in view.visit.cookies.get(WISHES).split("|") if is_id(id)][
        -PENDING_WISHES_MAX:
    ]
