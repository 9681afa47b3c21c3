"""Checkout: address, shipping, then payment on a binding quote.

The gateway stores nothing between steps. The terms travel in the URL, and a purchase that is not
settled travels in hidden fields with its idempotency key, so every repeat is the same request.
"""

import asyncio
from collections.abc import Awaitable
from functools import partial
from typing import Any, NamedTuple
from urllib.parse import urlencode

from starlette.responses import Response

from dynamo_protos.shop import checkout_pb2
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.money import Money
from dynamo_shop.domain.places import find_country, name_country
from dynamo_shop.domain.settings import SHOW_TEST_CARDS
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.checkout import (
    BUY_NOW,
    CREATE_QUOTE,
    PLACE_ORDER,
    QUOTE_CLICK,
    prepare_purchase,
)
from dynamo_shop.gateway.routes.shipping import LIST_OPTIONS
from dynamo_shop.gateway.routes.user import GET_ME
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.page import Handler, Page
from dynamo_shop.gateway.storefront.pages.account import store_address, store_card
from dynamo_shop.gateway.storefront.pages.product import show_product
from dynamo_shop.gateway.storefront.stripe_js import allow_stripe_js, describe_stripe_js
from dynamo_shop.gateway.storefront.tiles import convert, load_pictures
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.gateway.storefront.wording import REASONS
from dynamo_shop.runtime.traffic import Traffic
from dynamo_shop.util.concurrency import await_both

_PURCHASE_FIELDS = (
    *("key", "back", "address", "shipping", "code", "currency_code", "quote_token", "total"),
    *("card", "second_card", "second_amount", "billing_country", "item_id", "quantity"),
    *("quoted_quantity", "is_free"),
)


class Terms(NamedTuple):
    """The choices of the first two steps."""

    address: str
    """The id of a saved address."""
    shipping: str
    code: str

    @property
    def query(self) -> str:
        return urlencode({name: text for name, text in self._asdict().items() if text})

    def to_values(self, me: Any) -> dict[str, Any]:
        """Return the fields of a quote or purchase. Raises HttpError."""
        for saved in me.addresses:
            if saved.address_id == self.address:
                return {
                    "address": to_json(saved.address),
                    "shipping_option": self.shipping or "standard",
                    "promotion_codes": [self.code] if self.code else [],
                }
        raise HttpError(409, "NO_ADDRESS", "this address is not in your account; choose another")


def _redirect_if_outdated(show: Handler) -> Handler:
    """Back and reload can reach a step after its cart was bought or its address was removed."""

    async def handle(view: View) -> Response:
        try:
            return await show(view)
        except HttpError as error:
            if error.reason == "CART_EMPTY":
                return view.redirect("/cart", "empty")
            if error.reason == "NO_ADDRESS" or any("address." in name for name in error.fields):
                return view.redirect(f"/checkout?{_read_terms(view).query}")
            raise

    return handle


async def show_address_step(view: View) -> Response:
    quoting = view.run(CREATE_QUOTE, currency_code=view.currency)
    me, quote = await asyncio.gather(view.run(GET_ME), view.attempt(quoting))
    return await _render_step(view, "address", me, quote)


async def choose_address(view: View) -> Response:
    terms = _read_terms(view)
    if terms.address in ("", "new"):
        await _check_address(view)
        terms = terms._replace(address=await store_address(view))
    else:
        await _check_saved_address(view, terms)
    return view.redirect(f"/checkout/shipping?{terms.query}")


async def _check_address(view: View) -> None:
    """The tax table may need a part that the country does not. Raises HttpError."""
    address = view.form.parse_address()
    try:
        await view.run(CREATE_QUOTE, address=address, currency_code=view.currency)
    except HttpError as error:
        if any(name.startswith("address.") for name in error.fields):
            raise


async def _check_saved_address(view: View, terms: Terms) -> None:
    """Put the address into the form, so that an incomplete one is shown for correction."""
    me = await view.run(GET_ME)
    address = terms.to_values(me)["address"]
    address["name"] = address["name"] or me.name
    if country := find_country(address["country"]):
        address["country"] = name_country(country)
    choice = {"address": "new", "replaces": terms.address}
    view.form = Form([*view.form.pairs, *address.items(), *choice.items()])
    await _check_address(view)


@_redirect_if_outdated
async def show_shipping_step(view: View) -> Response:
    me, terms = await view.run(GET_ME), _read_terms(view)
    address = terms.to_values(me)["address"]
    options = (await view.run(LIST_OPTIONS, address=address)).options
    if not options:
        raise HttpError(409, "NO_SHIPPING", "we cannot ship this cart there; try another address")
    if all(option.option != terms.shipping for option in options):
        terms = terms._replace(shipping=options[0].option)
    quote = await _create_quote(view, me, terms._replace(code=""))
    for option in options:
        option.cost.CopyFrom(await convert(view, option.cost))
    return await _render_step(view, "shipping", me, quote, terms=terms, options=options)


async def choose_shipping(view: View) -> Response:
    terms = _read_terms(view)
    if terms.code:
        quote = await _create_quote(view, await view.run(GET_ME), terms)
        for rejected in quote.breakdown.rejected_codes:
            raise invalid({"code": REASONS.get(rejected.reason, "this code does not apply")})
    return view.redirect(f"/checkout/payment?{terms.query}")


@_redirect_if_outdated
async def show_payment_step(view: View) -> Response:
    me = await view.run(GET_ME)
    quote = await _create_quote(view, me, _read_terms(view))
    page = await _render_step(view, "payment", me, quote, stripe=describe_stripe_js(view))
    return allow_stripe_js(view, page)


async def pay(view: View) -> Response:
    if view.form["challenge_answer"]:
        return await _pay(view)
    return (await await_both(prepare_purchase(view.visit, is_cart_final=True), _pay(view)))[1]


async def _pay(view: View) -> Response:
    form = view.form
    second_amount = _parse_second_amount(form)
    cards = {"card": ""}
    if not form["is_free"]:  # the visit keeps the account for the order
        cards["card"], _ = await await_both(_choose_card(view, ""), view.attempt(view.run(GET_ME)))
    payment: dict[str, Any] = {"card_token": cards["card"]}
    if second_amount:
        cards["second_card"] = await _choose_card(view, "second_")
        if cards["second_card"] == cards["card"]:
            raise invalid({"second_card": "choose two different cards"})
        second = {"card_token": cards["second_card"], "amount": second_amount}
        payment = {"cards": [payment, second]}
    if not form["quote_token"]:
        raise HttpError(409, "QUOTE_EXPIRED", "the form has no quote")
    return await _follow_purchase(view, _place_order(view, payment), cards)


async def buy_now(view: View) -> Response:
    """Charge the total that the page showed. For any other, show the order and ask again."""
    form = view.form
    click = {
        "product_id": form["item_id"] or view.params["product_id"],
        "quantity": form.parse_integer("quantity", default=1),
    }
    total = form.parse_money("total", form["currency_code"])
    if total and form["quoted_quantity"] == str(click["quantity"]):
        answer = form["challenge_answer"]
        placing = view.run(BUY_NOW, **click, expected_total=total, challenge_answer=answer)
        try:
            return await _follow_purchase(view, placing, {})
        except HttpError as error:
            if error.reason not in ("PRICE_CHANGED", "RATE_STALE"):
                raise
            form.reject(error)
    quote, me = await asyncio.gather(
        view.run(QUOTE_CLICK, **click, currency_code=view.currency), view.run(GET_ME)
    )
    await load_pictures(view, quote.lines)
    return await view.render("checkout/one_click.html", quote=quote, me=me)


async def _place_order(view: View, payment: dict[str, Any]) -> Any:
    terms = _read_terms(view).to_values(await view.run(GET_ME))
    texts = view.form.pick("currency_code", "quote_token", "challenge_id", "challenge_answer")
    billing_country = view.form["billing_country"]
    return await view.run(PLACE_ORDER, **terms, **texts, **payment, billing_country=billing_country)


async def _follow_purchase(view: View, placing: Awaitable[Any], cards: dict[str, str]) -> Response:
    """Show the order, or a form that repeats the request. Raises HttpError if it has failed."""
    try:
        checkout = await placing
    except HttpError as error:
        if error.status < 500 and error.reason != "IN_PROGRESS":
            raise
        checkout = checkout_pb2.Checkout()  # this or an earlier attempt may have started it
    if checkout.state == checkout_pb2.CHECKOUT_STATE_CONFIRMED:
        return view.redirect(f"/orders/{checkout.order_id}", "ordered")
    if checkout.state == checkout_pb2.CHECKOUT_STATE_FAILED:
        raise HttpError(402, checkout.reason, "the order could not be completed; try again")
    fields = view.form.pick(*_PURCHASE_FIELDS) | cards
    if checkout.state == checkout_pb2.CHECKOUT_STATE_REQUIRES_ACTION:
        fields["challenge_id"] = checkout.challenge_id
    else:
        fields |= view.form.pick("challenge_id", "challenge_answer")
    page = view.respond(
        "checkout/pending.html",
        200 if checkout.state else 503,
        checkout=checkout,
        fields=fields,
        is_test=view.visit.gateway.flags.get(SHOW_TEST_CARDS),
        stripe=describe_stripe_js(view),
    )
    return allow_stripe_js(view, page)


async def _render_step(view: View, step: str, me: Any, quote: Any, **context: Any) -> Response:
    context.setdefault("terms", _read_terms(view))
    is_test = view.visit.gateway.flags.get(SHOW_TEST_CARDS) and not view.visit.gateway.stripe
    if quote is not None:
        view.cart_units = sum(line.quantity for line in quote.lines)
        await load_pictures(view, quote.lines)
    response = await view.render(
        f"checkout/{step}.html", step=step, me=me, quote=quote, is_test=is_test, **context
    )
    return view.redirect("/cart") if view.cart_units == 0 else response


async def _create_quote(view: View, me: Any, terms: Terms) -> Any:
    return await view.run(CREATE_QUOTE, **terms.to_values(me), currency_code=view.currency)


async def _choose_card(view: View, prefix: str) -> str:
    chosen = view.form[f"{prefix}card"]
    if chosen not in ("", "new"):
        return chosen
    return await store_card(view, bool(view.form[f"{prefix}save"]), prefix)


def _parse_second_amount(form: Form) -> dict[str, str] | None:
    code = form["currency_code"]
    amount, total = form.parse_money("second_amount", code), form.parse_money("total", code)
    if amount is None and (form["second_number"] or form["second_stripe_token"]):
        raise invalid({"second_amount": "enter the amount for the second card"})
    if amount and total and not 0 < Money.of(**amount).nanos < Money.of(**total).nanos:
        raise invalid({"second_amount": f"enter more than 0 and less than {total['amount']}"})
    return amount


def _read_terms(view: View) -> Terms:
    source = view.form if view.is_submission else Form(view.query.multi_items())
    return Terms(**source.pick(*Terms._fields))


_Step = partial(Page, traffic=Traffic.CHECKOUT)
PAGES = (
    _Step("GET /checkout", "use_account", show_address_step),
    _Step("POST /checkout", "use_account", choose_address, show_address_step),
    _Step("GET /checkout/shipping", "use_account", show_shipping_step),
    _Step("POST /checkout/shipping", "use_account", choose_shipping, show_shipping_step),
    _Step("GET /checkout/payment", "use_account", show_payment_step),
    _Step("POST /checkout/payment", "use_account", pay, show_payment_step),
    _Step("POST /product/{product_id}/buy", "use_account", buy_now, show_product),
)
