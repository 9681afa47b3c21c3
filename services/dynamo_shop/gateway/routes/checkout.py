"""Quotes and purchases."""

import hashlib
from contextlib import suppress

from dynamo_protos.shop import checkout_pb2, common_pb2, gateway_pb2, user_pb2, vault_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.places import parse_country
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.route import CART_ID, IDEMPOTENCY_KEY, USER_ID, Route
from dynamo_shop.gateway.routes.cart import require_product, require_shown_lines
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.util.concurrency import await_both

_TERMS = ("address", "currency_code", "promotion_codes", "shipping_option")
CARDS_CHECKED = 5
"""Checkout refuses a purchase with more cards."""


def _is_member(visit: Visit) -> bool:
    return "member" in visit.claims.roles


async def _choose_currency(visit: Visit, user: user_pb2.User | None) -> str:
    """Return the account's currency if the merchant offers it, or else the shop's."""
    listed = await visit.list_currencies()
    if user and user.currency_code in (*listed.currency_codes, *listed.paused_currency_codes):
        return user.currency_code
    return listed.shop_currency_code


async def _create_quote(
    visit: Visit, request: checkout_pb2.CreateQuoteRequest
) -> checkout_pb2.Quote:
    if not request.currency_code:
        user = await visit.call("user.GetUser", user_id=visit.user_id) if visit.user_id else None
        request.currency_code = await _choose_currency(visit, user)
    request.verify_address = True
    await visit.merge_carts()
    quote: checkout_pb2.Quote = await visit.call("checkout.CreateQuote", request)
    return quote


def _find_billing_country(given: str, user: user_pb2.User) -> str:
    """Return the country that the customer named, or else that of the default address."""
    if given:
        return parse_country("billing_country", given)
    countries = {each.address_id: each.address.country for each in user.addresses}
    return countries.get(user.default_address_id, "")


async def _describe_card(visit: Visit, field: str, token: str) -> vault_pb2.Card:
    try:
        card: vault_pb2.Card = await visit.call(
            "vault.Describe", card_token=token, user_id=visit.user_id
        )
    except PeerFailed as error:
        if error.code != "NOT_FOUND":
            raise
        raise invalid({field: "card_token is not one of your cards"}) from None
    return card


async def _describe_cards(
    visit: Visit, request: checkout_pb2.PlaceOrderRequest
) -> list[vault_pb2.Card]:
    if not (request.cards or request.card_token):  # checkout accepts that for a free order
        return []
    field = "cards" if request.cards else "card_token"
    tokens = [card.card_token for card in request.cards[:CARDS_CHECKED]] or [request.card_token]
    return [await _describe_card(visit, field, token) for token in tokens]


async def prepare_purchase(visit: Visit, is_cart_final: bool, cart_id: str = "") -> None:
    """Let checkout begin its storage work while the account and its cards are read."""
    with suppress(PeerFailed, HttpError):  # PlaceOrder then does that work, or reports the error
        await visit.call(
            "checkout.PreparePurchase",
            idempotency_key=IDEMPOTENCY_KEY(visit),
            user_id=visit.user_id,
            cart_id=cart_id or visit.cart_id,
            is_cart_final=is_cart_final,
        )


async def _place_order(
    visit: Visit, request: checkout_pb2.PlaceOrderRequest, user: user_pb2.User | None = None
) -> checkout_pb2.Checkout:
    if request.challenge_answer:
        return await _send_order(visit, request, user)
    is_priced_click = user is not None and request.HasField("expected_total")
    is_cart_final = is_priced_click or bool(request.quote_token)
    preparing = prepare_purchase(visit, is_cart_final, request.cart_id)
    return (await await_both(preparing, _send_order(visit, request, user)))[1]


async def _send_order(
    visit: Visit, request: checkout_pb2.PlaceOrderRequest, user: user_pb2.User | None
) -> checkout_pb2.Checkout:
    """Add the account's email and the fraud signals."""
    describing = _describe_cards(visit, request)
    if user is None:
        reading = await_both(visit.read_user(), describing)
        if request.quote_token:  # the quote has merged the carts
            user, cards = await reading
        else:
            (user, cards), _ = await await_both(reading, visit.merge_carts())
            if not request.HasField("expected_total"):
                request.guest_cart_id = visit.other_cart_id
                if not request.challenge_answer:
                    await require_shown_lines(visit)
    else:
        cards = await describing
    assert user is not None
    request.user_id, request.email, request.member = user.user_id, user.email, _is_member(visit)
    request.ip_address, request.account_created_ms = visit.client_ip, user.created_ms
    request.billing_country = _find_billing_country(request.billing_country, user)
    request.currency_code = request.currency_code or await _choose_currency(visit, user)
    request.address.SetInParent()  # checkout validates only an address that is present
    request.verify_address, request.account_name = True, user.name
    request.shipping_option = request.shipping_option or "standard"  # or no carrier is booked
    request.card_fingerprint = cards[0].fingerprint if cards else ""
    checkout: checkout_pb2.Checkout = await visit.call("checkout.PlaceOrder", request)
    if visit.gateway.stripe and checkout.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
        payment_id = checkout.challenge_id or checkout.order_id
        secret = await visit.call("payment.GetClientSecret", payment_id=payment_id)
        checkout.challenge = secret.client_secret
    return checkout


def _build_no_defaults_error() -> HttpError:
    message = "one-click orders need a default address and card; save them first"
    return HttpError(409, "NO_DEFAULTS", message)


def _find_default_address(user: user_pb2.User) -> common_pb2.Address:
    addresses = {each.address_id: each.address for each in user.addresses}
    if user.default_address_id not in addresses:
        raise _build_no_defaults_error()
    return addresses[user.default_address_id]


async def quote_click(
    visit: Visit, click: gateway_pb2.OneClickRequest, ignore_stock: bool = False
) -> checkout_pb2.Quote:
    """Price the caller's one-click order. Raises HttpError or PeerFailed."""
    user = await visit.call("user.GetUser", user_id=visit.user_id)
    quote: checkout_pb2.Quote = await visit.call(
        "checkout.CreateQuote",
        lines=[common_pb2.Line(product_id=click.product_id, quantity=click.quantity or 1)],
        address=_find_default_address(user),
        verify_address=True,
        currency_code=click.currency_code or await _choose_currency(visit, user),
        user_id=user.user_id,
        member=_is_member(visit),
        ignore_stock=ignore_stock,
    )
    if (quote.total.units or quote.total.nanos) and not user.default_card_token:
        raise _build_no_defaults_error()
    return quote


async def _buy_now(visit: Visit, click: gateway_pb2.OneClickRequest) -> checkout_pb2.Checkout:
    """Buy from a cart of its own, derived from the click, so that a repeat changes nothing."""
    user = await visit.call("user.GetUser", user_id=visit.user_id)
    address = _find_default_address(user)
    await require_product(visit, click.product_id)
    key, quantity = click.idempotency_key, click.quantity or 1
    cart_id = hashlib.sha256(f"{key} {click.product_id} {quantity}".encode()).hexdigest()
    await visit.call(
        "cart.AddItem",
        cart_id=cart_id,
        product_id=click.product_id,
        quantity=quantity,
        request_id=key,
    )
    request = checkout_pb2.PlaceOrderRequest(
        idempotency_key=key,
        cart_id=cart_id,
        address=address,
        currency_code=click.expected_total.currency_code,
        card_token=user.default_card_token,
        expected_total=click.expected_total if click.HasField("expected_total") else None,
        challenge_answer=click.challenge_answer,
    )
    try:
        return await _place_order(visit, request, user)
    except PeerFailed as error:
        if error.field == "card_token" and not user.default_card_token:  # the order is not free
            raise _build_no_defaults_error() from None
        raise


CREATE_QUOTE = Route(
    "POST /api/checkout/quote",
    "checkout.CreateQuote",
    "use_cart",
    "Price the cart.",
    accept=_TERMS,
    bind={"cart_id": CART_ID, "user_id": USER_ID, "member": _is_member},
    handler=_create_quote,
    lane="checkout",
)
PLACE_ORDER = Route(
    "POST /api/checkout",
    "checkout.PlaceOrder",
    "use_account",
    "Buy the cart. Repeat the request while `pending`, or with the answer to a challenge.",
    accept=(
        *_TERMS,
        *("card_token", "cards", "billing_country", "expected_total", "quote_token"),
        *("challenge_id", "challenge_answer"),
    ),
    bind={"cart_id": CART_ID, "idempotency_key": IDEMPOTENCY_KEY},
    handler=_place_order,
    lane="checkout",
)
QUOTE_CLICK = Route(
    "POST /api/checkout/one-click/quote",
    "",
    "use_account",
    "Price a one-click order. Pass the total on as its `expected_total`.",
    accept=("product_id", "quantity", "currency_code"),
    handler=quote_click,
    request=gateway_pb2.OneClickRequest,
    response=checkout_pb2.Quote,
    lane="checkout",
)
BUY_NOW = Route(
    "POST /api/checkout/one-click",
    "",
    "use_account",
    "Buy one product with your default address and card, leaving the cart alone.",
    accept=("product_id", "quantity", "expected_total", "challenge_answer"),
    bind={"idempotency_key": IDEMPOTENCY_KEY},
    handler=_buy_now,
    request=gateway_pb2.OneClickRequest,
    response=checkout_pb2.Checkout,
    lane="checkout",
)
ROUTES = (CREATE_QUOTE, PLACE_ORDER, QUOTE_CLICK, BUY_NOW)
