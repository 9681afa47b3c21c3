"""The marketplace. A seller's routes take its id from the login, never from the request."""

from functools import partial

from dynamo_shop.gateway.route import IDEMPOTENCY_KEY, REQUEST_ID, USER_ID, Route

_PAGE = ("limit", "page_token")
_OWN = {"seller_id": USER_ID}
_build_own_route = partial(Route, action="sell", bind=_OWN)

ROUTES = (
    Route(
        "GET /api/products/{product_id}/offers",
        "seller.ListOffers",
        "browse",
        "List sellers' offers for a product and its buy box.",
    ),
    _build_own_route("GET /api/seller", "seller.GetSeller", summary="Get your seller account."),
    _build_own_route(
        "PUT /api/seller",
        "seller.PutSeller",
        summary="Create or rename your seller account.",
        accept=("seller.name",),
        bind={"seller.seller_id": USER_ID},
    ),
    _build_own_route(
        "GET /api/seller/offers",
        "seller.ListSellerOffers",
        summary="List your offers.",
        accept=_PAGE,
    ),
    _build_own_route(
        "PUT /api/seller/offers/{product_id}",
        "seller.PutOffer",
        summary="Offer a product, or change your price and units.",
        accept=("price", "difference"),
        bind={**_OWN, "request_id": REQUEST_ID},
    ),
    _build_own_route(
        "DELETE /api/seller/offers/{product_id}", "seller.DeleteOffer", summary="Withdraw an offer."
    ),
    _build_own_route(
        "POST /api/seller/offers/{product_id}/adjustments",
        "seller.AdjustOfferStock",
        summary="Add units to an offer, or remove them.",
        accept=("difference",),
        bind={**_OWN, "request_id": REQUEST_ID},
    ),
    _build_own_route(
        "GET /api/seller/ledger",
        "seller.GetSellerLedger",
        summary="Get your balances and ledger entries.",
        accept=(*_PAGE, "only_payouts"),
    ),
    _build_own_route(
        "POST /api/seller/payouts",
        "seller.CreatePayout",
        summary="Book a payout of your balance in one currency.",
        accept=("currency_code",),
        bind={**_OWN, "payout_id": IDEMPOTENCY_KEY},
    ),
    Route("GET /api/admin/sellers", "seller.ListSellers", "administer", "List sellers.", _PAGE),
    Route(
        "PATCH /api/admin/sellers/{seller_id}",
        "seller.PutSeller",
        "administer",
        "Change a seller's commission, or suspend it.",
        accept=("seller.seller_id", "seller.commission_bp", "seller.suspended"),
    ),
    Route(
        "GET /api/admin/sellers/{seller_id}/ledger",
        "seller.GetSellerLedger",
        "administer",
        "Get a seller's balances and ledger entries.",
        accept=(*_PAGE, "only_payouts"),
    ),
)
