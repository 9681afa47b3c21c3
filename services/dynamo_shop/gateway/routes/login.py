"""Registration, logins with bearer tokens or cookies, and the links in emails."""

from contextlib import suppress
from functools import partial

from dynamo_protos.shop import gateway_pb2, user_pb2
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.order_numbers import parse_order_number
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.domain.settings import GUEST_CHECKOUT
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.route import ALL, Route
from dynamo_shop.gateway.sign_out import sign_out
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.runtime.peers import ignore_reasons

_LoginRoute = partial(Route, lane="checkout")


async def _register(visit: Visit, request: user_pb2.RegisterRequest) -> user_pb2.User:
    user: user_pb2.User = await visit.call("user.Register", request)
    with suppress(PeerFailed):  # the user can ask for the email again
        await visit.call("user.RequestEmailVerification", user_id=user.user_id)
    return user


async def _log_in(visit: Visit, request: user_pb2.LoginRequest) -> user_pb2.Tokens:
    return await visit.sign_in(request.email, request.password, browser=False)


async def _start_session(
    visit: Visit, request: user_pb2.LoginRequest
) -> gateway_pb2.BrowserSession:
    await visit.sign_in(request.email, request.password, browser=True)
    return await _get_session(visit, request)


async def _start_guest(
    visit: Visit, request: gateway_pb2.GuestRequest
) -> gateway_pb2.BrowserSession:
    """A wrong order id and a wrong address get the same response."""
    if not (request.order_id or visit.gateway.flags.get(GUEST_CHECKOUT)):
        raise HttpError(
            409, "ACCOUNT_REQUIRED", "this shop sells only to customers with an account"
        )
    check_email("email", request.email.strip())
    for user_id in await _find_buyers(visit, request.order_id) if request.order_id else [""]:
        with ignore_reasons("NOT_FOUND"):
            tokens = await visit.call("user.StartGuest", email=request.email, user_id=user_id)
            await visit.adopt(tokens, browser=True)
            return await _get_session(visit, request)
    problem = "no guest's order has this number and email address; with an account, sign in"
    raise invalid({"order_id": problem})


async def _find_buyers(visit: Visit, id_or_number: str) -> list[str]:
    if number := parse_order_number(id_or_number):
        found = await visit.call("order.SearchOrders", query=number, by_number=True)
        return [order.user_id for order in found.orders]
    with ignore_reasons("NOT_FOUND"):
        return [(await visit.call("order.GetOrder", order_id=id_or_number)).user_id]
    return []


async def _get_session(visit: Visit, request: object) -> gateway_pb2.BrowserSession:
    return gateway_pb2.BrowserSession(user_id=visit.user_id, csrf_token=visit.cookies.csrf_token)


async def _log_out(visit: Visit, request: object) -> gateway_pb2.NoContent:
    await sign_out(visit)
    return gateway_pb2.NoContent()


REGISTER = _LoginRoute(
    "POST /api/auth/register",
    "user.Register",
    "sign_in",
    "Create an account, and email a link that verifies its address.",
    accept=ALL,
    handler=_register,
)
LOG_IN = _LoginRoute(
    "POST /api/auth/login",
    "user.Login",
    "sign_in",
    "Get an access token and a refresh token.",
    accept=("email", "password"),
    handler=_log_in,
)
REFRESH = _LoginRoute(
    "POST /api/auth/refresh",
    "user.Refresh",
    "browse",
    "Exchange a refresh token for new tokens. Reusing one ends the session.",
    accept=ALL,
)
START_SESSION = _LoginRoute(
    "POST /api/auth/session",
    "user.Login",
    "sign_in",
    "Log in with cookies.",
    accept=("email", "password"),
    handler=_start_session,
    response=gateway_pb2.BrowserSession,
)
START_GUEST = _LoginRoute(
    "POST /api/auth/guest",
    "",
    "sign_in",
    "Buy without an account, or with `order_id` return to a guest's orders. Sets cookies.",
    accept=ALL,
    handler=_start_guest,
    request=gateway_pb2.GuestRequest,
    response=gateway_pb2.BrowserSession,
)
GET_SESSION = _LoginRoute(
    "GET /api/auth/session",
    "",
    "use_account",
    "Get the CSRF token of a login with cookies.",
    handler=_get_session,
    request=gateway_pb2.NoContent,
    response=gateway_pb2.BrowserSession,
)
LOG_OUT = _LoginRoute(
    "POST /api/auth/logout",
    "",
    "sign_out",
    "End the session. Its cookies are deleted even during an outage.",
    handler=_log_out,
    request=gateway_pb2.NoContent,
    response=gateway_pb2.NoContent,
)
REQUEST_RESET = _LoginRoute(
    "POST /api/auth/forgot-password",
    "user.RequestPasswordReset",
    "sign_in",
    "Email a link to reset the password, if the address has an account.",
    accept=ALL,
)
RESET_PASSWORD = _LoginRoute(
    "POST /api/auth/reset-password",
    "user.ResetPassword",
    "sign_in",
    "Set a password with the token from a link, and end all sessions.",
    accept=ALL,
)
CONFIRM_EMAIL = _LoginRoute(
    "POST /api/auth/confirm-email",
    "user.ConfirmEmail",
    "sign_in",
    "Verify or change an account's address with the token from a link.",
    accept=ALL,
)
ROUTES = (
    *(REGISTER, LOG_IN, REFRESH, START_SESSION, START_GUEST, GET_SESSION, LOG_OUT),
    *(REQUEST_RESET, RESET_PASSWORD, CONFIRM_EMAIL),
)
