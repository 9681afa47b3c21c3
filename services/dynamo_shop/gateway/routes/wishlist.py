"""Wishlists."""

from functools import partial

from dynamo_shop.gateway.route import USER_ID, Route

_MyRoute = partial(Route, bind={"user_id": USER_ID})

GET_WISHLIST = _MyRoute(
    "GET /api/wishlist", "wishlist.GetWishlist", "use_account", "Get your wishlist."
)
ADD_WISH = _MyRoute(
    "PUT /api/wishlist/items/{product_id}", "wishlist.AddWish", "use_account", "Add a product."
)
REMOVE_WISH = _MyRoute(
    "DELETE /api/wishlist/items/{product_id}",
    "wishlist.RemoveWish",
    "use_account",
    "Remove a product.",
)
SHARE = _MyRoute(
    "POST /api/wishlist/share",
    "wishlist.ShareWishlist",
    "use_account",
    "Get a token that lets anyone read your wishlist; it replaces the previous one.",
)
UNSHARE = _MyRoute(
    "DELETE /api/wishlist/share", "wishlist.UnshareWishlist", "use_account", "Stop sharing."
)
GET_SHARED = Route(
    "GET /api/wishlist/shared/{share_token}",
    "wishlist.GetSharedWishlist",
    "browse",
    "Get a shared wishlist.",
)
ROUTES = (GET_WISHLIST, ADD_WISH, REMOVE_WISH, SHARE, UNSHARE, GET_SHARED)
