"""The wishlist, and its shared form."""

from typing import Any

from starlette.responses import Response

from dynamo_shop.gateway.routes import wishlist
from dynamo_shop.gateway.storefront.page import Page, build_action
from dynamo_shop.gateway.storefront.pages.product import show_product
from dynamo_shop.gateway.storefront.pending_wishes import remember_wish, save_pending_wishes
from dynamo_shop.gateway.storefront.tiles import build_exact_tiles, fetch_products
from dynamo_shop.gateway.storefront.view import View


async def show_wishlist(view: View, share_url: str = "") -> Response:
    await save_pending_wishes(view)
    return await _render(view, await view.run(wishlist.GET_WISHLIST), True, share_url)


async def show_shared(view: View) -> Response:
    return await _render(view, await view.run(wishlist.GET_SHARED, **view.params), False, "")


async def share(view: View) -> Response:
    token = (await view.run(wishlist.SHARE)).share_token
    return await show_wishlist(view, f"{view.visit.connection.base_url}wishlist/shared/{token}")


async def _render(view: View, wishes: Any, is_own: bool, share_url: str) -> Response:
    tiles = await build_exact_tiles(view, await fetch_products(view, wishes.product_ids))
    sold = {tile.product.product_id for tile in tiles}
    gone = [id for id in wishes.product_ids if id not in sold]
    return await view.render(
        "account/wishlist.html", tiles=tiles, gone=gone, is_own=is_own, share_url=share_url
    )


_ADD = build_action(wishlist.ADD_WISH, "wished")
_REMOVE = build_action(wishlist.REMOVE_WISH, "removed")
_UNSHARE = build_action(wishlist.UNSHARE, "unshared")
PAGES = (
    Page("GET /wishlist", "use_account", show_wishlist),
    Page("GET /wishlist/shared/{share_token}", "browse", show_shared),
    Page("POST /product/{product_id}/wish", "use_account", _ADD, show_product, defer=remember_wish),
    Page("POST /wishlist/{product_id}/remove", "use_account", _REMOVE, show_wishlist),
    Page("POST /wishlist/share", "use_account", share, show_wishlist),
    Page("POST /wishlist/unshare", "use_account", _UNSHARE, show_wishlist),
)
