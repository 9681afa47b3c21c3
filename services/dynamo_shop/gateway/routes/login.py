"""Registration, and logins with bearer tokens or cookies."""

from functools import partial

from dynamo_protos.shop import gateway_pb2, user_pb2
from dynamo_shop.gateway.route import ALL, Route
from dynamo_shop.gateway.visit import Visit

_LoginRoute = partial(Route, lane="checkout")


async def _log_in(visit: Visit, request: user_pb2.LoginRequest) -> user_pb2.Tokens:
    return await visit.sign_in(request.email, request.password, browser=False)


async def _start_session(
    visit: Visit, request: user_pb2.LoginRequest
) -> gateway_pb2.BrowserSession:
    await visit.sign_in(request.email, request.password, browser=True)
    return await _get_session(visit, request)


async def _get_session(visit: Visit, request: object) -> gateway_pb2.BrowserSession:
    return gateway_pb2.BrowserSession(user_id=visit.user_id, csrf_token=visit.cookies.csrf_token)


async def _log_out(visit: Visit, request: object) -> gateway_pb2.NoContent:
    await visit.call("session.Revoke", session_id=visit.claims.session_id)
    visit.forget_session()
    return gateway_pb2.NoContent()


REGISTER = _LoginRoute(
    "POST /api/auth/register", "user.Register", "sign_in", "Create an account.", accept=ALL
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
    "use_account",
    "End the session.",
    handler=_log_out,
    request=gateway_pb2.NoContent,
    response=gateway_pb2.NoContent,
)
ROUTES = (REGISTER, LOG_IN, REFRESH, START_SESSION, GET_SESSION, LOG_OUT)
