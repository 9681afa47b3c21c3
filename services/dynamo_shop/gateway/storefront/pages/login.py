"""Registration, signing in and out, guests, and the choice of currency."""

from functools import partial
from urllib.parse import quote, urlencode

from starlette.responses import Response

from dynamo_shop.domain.order_numbers import parse_order_number
from dynamo_shop.domain.settings import GUEST_CHECKOUT
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.routes.login import LOG_OUT, REGISTER, START_GUEST, START_SESSION
from dynamo_shop.gateway.routes.order import LIST_ORDERS
from dynamo_shop.gateway.routes.user import GET_ME, UPDATE_ME
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.pending_wishes import WISHES, save_pending_wishes
from dynamo_shop.gateway.storefront.view import CURRENCY, View, choose_local_url
from dynamo_shop.runtime.traffic import Traffic


async def show_login(view: View) -> Response:
    """Serves both forms."""
    if view.visit.is_registered and not view.is_submission:
        return view.redirect(_find_destination(view))
    is_new = view.path == "/register"
    destination = _find_destination(view)
    offers_guest = destination.startswith("/checkout") and view.visit.gateway.flags.get(
        GUEST_CHECKOUT
    )
    return await view.render(
        "login.html", is_new=is_new, destination=destination, offers_guest=offers_guest
    )


async def continue_as_guest(view: View) -> Response:
    await view.run(START_GUEST, email=view.form["email"])
    return view.redirect("/checkout")


async def show_order_search(view: View) -> Response:
    return await view.render("find_order.html", is_signed_in=_is_signed_in(view))


async def find_order(view: View) -> Response:
    if not (id := view.form["order_id"].rstrip(".")):  # the email's sentence ends with it
        raise invalid({"order_id": "enter the order number from your confirmation email"})
    if _is_signed_in(view) and not view.form["sign_out"]:
        raise invalid({"sign_out": "confirm that you want to be signed out of your account"})
    await view.run(START_GUEST, email=view.form["email"], order_id=id)
    if number := parse_order_number(id):
        listed = await view.run(LIST_ORDERS, limit=100)
        id = next((each.order_id for each in listed.orders if each.number == number), "")
    return view.redirect(f"/orders/{quote(id, safe='')}" if id else "/orders")


async def register(view: View) -> Response:
    await view.run(REGISTER, **view.form.pick("name", "email", "password"))
    destination = _find_destination(view)
    try:
        await _start_session(view)
    except HttpError:  # the account exists, so this form cannot be sent again
        return view.redirect(f"/login?{urlencode({'next': destination})}", "registered_only")
    await save_pending_wishes(view)
    return view.redirect(destination, "registered")


async def sign_in(view: View) -> Response:
    await _start_session(view)
    has_wished = await save_pending_wishes(view)
    return view.redirect(_find_destination(view), "wished" if has_wished else "")


async def sign_out(view: View) -> Response:
    try:
        await view.run(LOG_OUT)
    except HttpError as error:
        if error.reason != "UNAUTHENTICATED":  # another tab has already signed out
            raise
    view.visit.cookies.set(CURRENCY, "")
    view.visit.cookies.set(WISHES, "")
    is_pending = view.visit.cookies.list_signed_out()
    return view.redirect("/", "signed_out_here" if is_pending else "signed_out")


async def choose_currency(view: View) -> Response:
    code = view.form["currency_code"]
    if code not in view.shared.currencies.currency_codes:
        raise invalid({"currency_code": "choose one of the listed currencies"})
    if view.visit.user_id:
        await view.run(UPDATE_ME, currency_code=code)
    view.visit.cookies.set(CURRENCY, code)
    return view.redirect(view.here)


async def _start_session(view: View) -> None:
    """A currency that the guest chose becomes the account's; otherwise the account's applies."""
    await view.run(START_SESSION, **view.form.pick("email", "password"))
    if view.visit.cookies.get(CURRENCY) == view.currency:
        await view.attempt(view.run(UPDATE_ME, currency_code=view.currency))
    elif user := await view.attempt(view.run(GET_ME)):
        view.visit.cookies.set(CURRENCY, user.currency_code)


def _is_signed_in(view: View) -> bool:
    """A login that could not be checked may be an account's."""
    return view.visit.is_registered or view.visit.login_failure is not None


def _find_destination(view: View) -> str:
    return choose_local_url(view.form["next"] or view.query.get("next", ""))


_LoginPage = partial(Page, traffic=Traffic.CHECKOUT)
PAGES = (
    _LoginPage("GET /login", "sign_in", show_login),
    _LoginPage("POST /login", "sign_in", sign_in, show_login),
    _LoginPage("GET /register", "sign_in", show_login),
    _LoginPage("POST /register", "sign_in", register, show_login),
    _LoginPage("POST /guest", "sign_in", continue_as_guest, show_login),
    _LoginPage("GET /find-order", "sign_in", show_order_search),
    _LoginPage("POST /find-order", "sign_in", find_order, show_order_search),
    _LoginPage("POST /logout", "sign_out", sign_out),
    Page("POST /currency", "browse", choose_currency),
)
