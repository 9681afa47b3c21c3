"""One caller's request: its identity, its permissions and its calls to the services.

REST, GraphQL, WebSockets and pages all run declared routes through `Visit.run`, so they share one
authorization path. Every authenticated request checks its session, and only a customer's GET or
HEAD accepts a cached one.

A caller whose login cannot be checked is a guest for that request. The guest's cart is merged
whenever the account's is used, because a change to it may arrive late from a partitioned replica.
A login or logout retires that cart: later changes, by a copy of the cookie, are never merged.
"""

import asyncio
import hashlib
import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from datetime import tzinfo
from functools import partial
from operator import attrgetter
from typing import Any

import structlog
from google.protobuf.message import Message
from starlette.requests import HTTPConnection, Request

from dynamo_protos.shop import cart_pb2, config_pb2, currency_pb2, session_pb2, user_pb2
from dynamo_shop.domain.crypto.access_tokens import Claims, TokenVerifier, read_unverified_user_id
from dynamo_shop.domain.errors import (
    Busy,
    DeadlineExpired,
    InvalidArgument,
    LimitExceeded,
    NotFound,
    PeerFailed,
)
from dynamo_shop.domain.ids import MERGE_AS_PREFIX, is_guest
from dynamo_shop.domain.stripe_settings import CardNumberRefused, StripeAccount
from dynamo_shop.gateway import RATE_LIMIT, SIGN_IN_LIMIT
from dynamo_shop.gateway.cookies import (
    ACCESS,
    GUEST,
    REFRESH,
    RETIRED,
    Cookies,
    check_csrf_token,
    check_origin,
)
from dynamo_shop.gateway.errors import (
    HttpError,
    hide_card_numbers,
    invalid,
    not_found,
    translate_error,
)
from dynamo_shop.gateway.guard import RateLimit, get_client_ip, name_route
from dynamo_shop.gateway.parsing import build_request, find_parent
from dynamo_shop.gateway.policy import OWNED_ACTIONS, is_allowed
from dynamo_shop.gateway.quorum_watch import QuorumWatch
from dynamo_shop.gateway.revocations import Revocations
from dynamo_shop.gateway.route import Owner, Route
from dynamo_shop.runtime import tracing
from dynamo_shop.runtime.clients.currencies import MAX_AGE_S, list_currencies
from dynamo_shop.runtime.clients.profile import PROFILE_AGE_S, load_profile
from dynamo_shop.runtime.clients.time_zone import TIME_ZONE_AGE_S, load_time_zone
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.flags import Flags
from dynamo_shop.runtime.hosting.metrics import Metrics
from dynamo_shop.runtime.load import LoadMonitor
from dynamo_shop.runtime.peers import Peers, call_peer, ignore_reasons
from dynamo_shop.runtime.service import WallClock, wall_ms
from dynamo_shop.runtime.traffic import TRAFFIC, Bulkheads, Traffic
from dynamo_shop.runtime.transport.rpcs import find_rpc
from dynamo_shop.util.cache import Cache, LastingCopy
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.shopping import IS_SHOPPING

TIMEOUT_MS = {Traffic.CHECKOUT: 10_000, Traffic.BROWSE: 5_000, Traffic.SEARCH: 5_000}
KEY_PATTERN = "[!-~]{1,128}"
"""The form of an Idempotency-Key."""
VERIFIER_TTL_S = 3600
QUORUM_STATE_TTL_S = 0.05
"""Late requests share one check. Raising it delays a new verdict; lowering it adds calls."""
SHOPPING_WAIT_S = 2.0
"""How long browsing and carts wait for a login or a quote if no service reports an outage. Raising
it slows pages while a service hangs; lowering it makes guests of customers in a slow shop."""

_SHOPPING_ACTIONS = ("browse", "use_cart")
_OUTAGE_CODES = ("UNAVAILABLE", "DEADLINE_EXCEEDED")
_STAFF_ACTIONS = ("administer", *OWNED_ACTIONS)
_GUEST = Claims("", "", frozenset())


class Gateway:
    """What the requests of one process share."""

    def __init__(
        self,
        peers: Peers,
        rate_limit: str = RATE_LIMIT,
        sign_in_limit: str = SIGN_IN_LIMIT,
        wall_ms: WallClock = wall_ms,
        stripe: StripeAccount | None = None,
    ) -> None:
        self.peers, self.wall_ms, self.stripe = peers, wall_ms, stripe
        self.rate_limit, self.sign_in_limit = RateLimit(rate_limit), RateLimit(sign_in_limit)
        self.load, self.metrics = LoadMonitor(), Metrics()
        self.flags, self.bulkheads = Flags(self.load), Bulkheads(self.load)
        self.revocations = Revocations(peers)
        self.verifiers = Cache[None, TokenVerifier](1, VERIFIER_TTL_S)
        self.is_quorum_silent = Cache[None, bool](1, QUORUM_STATE_TTL_S)
        self.currencies = LastingCopy(partial(list_currencies, peers), MAX_AGE_S)
        self.profile = LastingCopy(partial(load_profile, peers), PROFILE_AGE_S)
        self.time_zone = LastingCopy(
            partial(load_time_zone, peers, allow_cached=True), TIME_ZONE_AGE_S
        )
        self.flags.on_restore += (
            self.verifiers.clear,
            self.currencies.invalidate,
            self.profile.invalidate,
            self.time_zone.invalidate,
        )

    @asynccontextmanager
    async def visit(
        self,
        connection: HTTPConnection,
        traffic: Traffic,
        anonymous: bool = False,
        read_only: bool = False,
        action: str = "",
        alongside: Callable[[Visit], Awaitable[None]] | None = None,
    ) -> AsyncIterator[Visit]:
        """Admit and authenticate a request. Raises ShopError.

        `anonymous` ignores the credentials. `read_only` waives the CSRF token for a POST.
        `action` is the request's, if it has only one. `alongside` runs during the authentication.
        """
        name = name_route(connection.scope)
        with tracing.span(name, connection.headers.get(tracing.HEADER, "")):
            if action == "sign_out":  # nothing may refuse it; see sign_out.py
                yield Visit(self, connection)
                return
            async with self.bulkheads.admit(traffic):
                visit, token = Visit(self, connection), IS_SHOPPING.set(action in _SHOPPING_ACTIONS)
                is_read = read_only or connection.scope.get("method") in ("GET", "HEAD")
                can_repeat = action == "use_cart" or (action == "browse" and is_read)
                try:
                    await self.revocations.resume(visit.cookies)
                    with (
                        visit.quorum.watching(visit.check_silence) if can_repeat else nullcontext()
                    ):
                        login = visit.authenticate(anonymous, read_only, IS_SHOPPING.get())
                        await (await_both(login, alongside(visit)) if alongside else login)
                        yield visit
                finally:
                    IS_SHOPPING.reset(token)


class Visit:
    def __init__(self, gateway: Gateway, connection: HTTPConnection) -> None:
        self.gateway, self.connection = gateway, connection
        self.cookies, self.claims = Cookies(connection), _GUEST
        self.client_ip = get_client_ip(connection.scope)
        self.idempotency_key = connection.headers.get("idempotency-key")
        """Pages set this from a hidden form field."""
        self.login_failure: HttpError | None = None
        """Why the caller's login could not be checked."""
        self.quorum = QuorumWatch()
        self._access_token = ""
        """As the caller sent it."""
        self._has_merged = False
        self._has_unmerged_cart = False
        self._user: user_pb2.User | None = None
        self.session_id = ""
        """From a genuine access token, even if its session could not be checked."""

    @property
    def user_id(self) -> str:
        return self.claims.user_id

    @property
    def is_registered(self) -> bool:
        return bool(self.user_id) and not is_guest(self.user_id)

    @property
    def visitor_id(self) -> str:
        """The user id, or the guest's id; a new guest gets a cookie."""
        return self.user_id or self.cart_id

    @property
    def cart_id(self) -> str:
        """A guest's cart belongs to the cookie, so that it outlasts a guest checkout's session."""
        if self.is_registered or (self.user_id and not self.cookies.get(GUEST)):
            return self.user_id
        self._issue_guest_cookie()
        return self._guest_id

    @property
    def _guest_secret(self) -> str:
        """The session stands in for the cookie, which a client with a token may not keep."""
        return self.cookies.get(GUEST) or (self.session_id and _hash(f"cart {self.session_id}"))

    @property
    def _guest_id(self) -> str:
        return _name_guest(self._guest_secret)

    def _issue_guest_cookie(self) -> None:
        self.cookies.set(GUEST, self._guest_secret or secrets.token_urlsafe())

    @property
    def other_cart_id(self) -> str:
        """The cart of a logged-in caller that is merged into `cart_id`."""
        return self._guest_id if self.cart_id == self.user_id else self.user_id

    def list_other_carts(self) -> list[str]:
        """Return the ids of all carts that are merged into a logged-in caller's."""
        retired = [_name_guest(secret) for _, secret in self.cookies.list_retired()]
        return [self.other_cart_id, *retired]

    async def merge_carts(
        self, omit_lines: bool = True, *, is_shown: bool = False
    ) -> cart_pb2.Cart | None:
        """Move a logged-in caller's other carts into `cart_id`, once. Return any result."""
        if not self.user_id or self._has_merged:
            return None
        self._has_merged = True
        await self._merge_retired(self.cart_id, require_all=False)
        return await self._merge(self.other_cart_id, self.cart_id, omit_lines, is_shown=is_shown)

    async def drain_other_carts(self) -> bool:
        """Merge a logged-in caller's other carts from all replicas; return whether that worked."""
        is_drained = await self._drain(self.other_cart_id, self.cart_id)
        return is_drained and not self.cookies.list_retired()

    async def retire_guest_cart(self, target: str) -> None:
        """Merge the guest cookie's cart before the cookie is replaced."""
        if not await self._drain(self._guest_id, target):
            await self._merge(self._guest_id, target)
            self.cookies.retire_guest(self.gateway.wall_ms())

    async def _drain(self, source: str, target: str) -> bool:
        """Merge `source` from all replicas, and if that works, the retired carts too."""
        if await self._merge(source, target, require_all=True) is None:
            return False
        if await self._merge_retired(target, require_all=True):
            self.cookies.set(RETIRED, "")
        return True

    async def _merge_retired(self, target: str, require_all: bool) -> bool:
        merges = [
            self._merge(_name_guest(secret), target, require_all=require_all, until_ms=time_ms)
            for time_ms, secret in self.cookies.list_retired()
        ]
        return None not in await asyncio.gather(*merges)

    @property
    def cart_display(self) -> cart_pb2.CartDisplay.ValueType:
        """Whether the cart `cart_id` has all of the caller's lines."""
        is_part = self.login_failure or self._has_unmerged_cart
        return cart_pb2.CART_DISPLAY_PART if is_part else cart_pb2.CART_DISPLAY_WHOLE

    async def read_cart(self, *, is_shown: bool = False) -> cart_pb2.Cart:
        """`is_shown` says that the caller gets its lines. Raises PeerFailed."""
        merged = await self.merge_carts(omit_lines=False, is_shown=is_shown)
        display = self.cart_display if is_shown else cart_pb2.CART_DISPLAY_NONE
        return merged or await self.call("cart.GetCart", cart_id=self.cart_id, display=display)

    async def _merge(
        self,
        source: str,
        target: str,
        omit_lines: bool = True,
        require_all: bool = False,
        until_ms: int = 0,
        is_shown: bool = False,
    ) -> cart_pb2.Cart | None:
        with suppress(PeerFailed, TimeoutError):  # the next use of the cart tries again
            async with asyncio.timeout(SHOPPING_WAIT_S):
                cart: cart_pb2.Cart = await self.call(
                    "cart.MergeCarts",
                    source_cart_id=source,
                    cart_id=target,
                    omit_lines=omit_lines,
                    require_all_replicas=require_all,
                    until_ms=until_ms,
                    display=self.cart_display if is_shown else cart_pb2.CART_DISPLAY_NONE,
                )
                return cart
        if not require_all:
            self._has_unmerged_cart = True
        return None

    def derive_request_id(self, required: bool) -> str:
        """Return an id that no other caller can produce."""
        return self._derive_id(self.visitor_id, required)

    def derive_addition_id(self) -> str:
        """Return the id of an addition to the cart, so that a retry counts once in an outage too.

        A forged token gains nothing, because the id is used only in the caller's own carts.
        """
        user_id = read_unverified_user_id(self._access_token) if self.login_failure else ""
        id = self._derive_id(user_id or self.visitor_id, required=False)
        return MERGE_AS_PREFIX + id if user_id and not is_guest(user_id) else id

    def _derive_id(self, owner: str, required: bool) -> str:
        key = self.idempotency_key
        if key is None and not required:
            return secrets.token_hex(16)
        if key is None or not re.fullmatch(KEY_PATTERN, key):
            problem = "the Idempotency-Key header needs 1 to 128 characters, such as a UUID"
            raise invalid({"Idempotency-Key": problem})
        return _hash(f"{owner} {key}")

    def may(self, action: str, owner: str | None = None) -> bool:
        """Return whether the caller may act on `owner`'s records; by default, on their own."""
        owner = self.user_id if owner is None else owner
        return is_allowed(self.user_id, self.claims.roles, action, owner)

    def authorize(self, action: str) -> None:
        if self.may(action):
            return
        if self.login_failure is not None:
            raise self.login_failure
        if not self.user_id:
            raise HttpError(401, "UNAUTHENTICATED", "sign in first, and send the access token")
        raise HttpError(403, "FORBIDDEN", f"your roles do not permit the action {action}")

    async def run(self, route: Route, /, **values: Any) -> Any:
        """Authorize and run a route with client input as JSON values. Raises HttpError."""
        self.authorize(route.action)
        if self.gateway.stripe and route.rpc == "vault.Tokenize":
            raise translate_error(CardNumberRefused())
        if route.checks_secret:
            self.gateway.sign_in_limit.check(self.client_ip)
        request = build_request(route, values)
        for path, binding in route.bind.items():
            parent, field = find_parent(request, path)
            setattr(parent, field.name, binding(self))
        if route.method != "GET" and route.action in _STAFF_ACTIONS and self.may("administer"):
            ids = {name: hide_card_numbers(str(values.get(name))) for name in route.path_names}
            structlog.get_logger().info(
                "staff request", staff=self.user_id, route=route.line, ids=ids
            )
        if route.rpc.startswith("wishlist."):
            await self._merge_wishes(self.user_id)
        try:
            response = await self._dispatch(route, request, values)
        except (PeerFailed, InvalidArgument) as failure:
            raise _rename_fields(route, translate_error(failure)) from failure
        for path in route.hide:
            _clear(response, path.split("."))
        return response

    async def call(self, rpc: str, request: Message | None = None, /, **fields: Any) -> Any:
        """Call an RPC **without authorization**. Raises PeerFailed."""
        return await self.send(rpc, request or find_rpc(rpc).request(**fields))

    async def send(self, rpc: str, request: Message, peer: str = "", wait_ms: float = 0) -> Any:
        """Like `call`, optionally at another peer or with extra time for a long poll."""
        found = find_rpc(rpc)
        if found.peer == "user" and rpc != "user.GetUser":
            self._user = None
        method = getattr(self.gateway.peers.stub(peer or found.peer, found.stub), found.method)
        call = partial(call_peer, method, request, TIMEOUT_MS[TRAFFIC.get()] + wait_ms)
        try:  # the cart service interrupts its own reads, and a write must report its outcome
            return await (call() if found.peer == "cart" else self.quorum.run(call))
        except PeerFailed as error:
            if error.reason == Busy.reason:
                self.gateway.load.record_busy_peer()
            raise

    async def read_user(self) -> user_pb2.User:
        """Return the caller's account, read once unless this request changes it.

        Raises PeerFailed.
        """
        if self._user is None:
            self._user = await self.call("user.GetUser", user_id=self.user_id)
        return self._user

    async def check_silence(self) -> bool:
        """Return whether the cart service finds the store's quorum silent."""

        async def load() -> bool:
            with suppress(PeerFailed):
                return bool((await self.call("cart.GetQuorumState")).is_silent)
            return False

        return await self.gateway.is_quorum_silent.get(None, load)

    async def list_currencies(self) -> currency_pb2.ListCurrenciesResponse:
        """Return this process's copy. Raises PeerFailed."""
        return await self.quorum.run(lambda: self.gateway.currencies.get(TIMEOUT_MS[TRAFFIC.get()]))

    async def load_time_zone(self) -> tzinfo:
        """Return the shop's time zone, which may be a few seconds old. Raises PeerFailed."""
        return await self.quorum.run(lambda: self.gateway.time_zone.get(TIMEOUT_MS[TRAFFIC.get()]))

    async def load_profile(self) -> config_pb2.ShopProfile:
        """Return this process's copy. Raises PeerFailed."""
        return await self.quorum.run(lambda: self.gateway.profile.get(TIMEOUT_MS[TRAFFIC.get()]))

    async def authenticate(self, anonymous: bool, read_only: bool, is_shopping: bool) -> None:
        """Identify the caller by a bearer token or else by cookies. Raises ShopError."""
        connection, header = self.connection, self.connection.headers.get("authorization")
        is_safe = connection.scope.get("method") in ("GET", "HEAD")
        if not is_safe and header is None:
            check_origin(connection)
        if anonymous:
            return
        if header is not None:
            scheme, _, token = header.partition(" ")
            login = self.accept_token(token.strip() if scheme.lower() == "bearer" else "")
        elif self.cookies.get(REFRESH):
            if isinstance(connection, Request) and not is_safe and not read_only:
                await check_csrf_token(connection, self.cookies, accept_earlier=is_shopping)
            login = self._resume_browser_session()
        else:
            return
        try:
            async with asyncio.timeout(SHOPPING_WAIT_S if is_shopping else None):
                await login
        except TimeoutError:
            self.login_failure = translate_error(DeadlineExpired("the login check timed out"))
        except PeerFailed as error:
            if error.code not in _OUTAGE_CODES:
                raise
            self.login_failure = translate_error(error)
            self.login_failure.unknown = False
        if self.login_failure and header is not None and not self.session_id:
            raise self.login_failure  # its cart could not be found again

    async def accept_token(self, token: str) -> None:
        """Authenticate with an access token. Raises HttpError."""
        claims = await self._verify(token)
        if claims is None or not await self.is_active(claims):
            raise HttpError(401, "UNAUTHENTICATED", "the access token is invalid; refresh it")
        self.claims = claims

    async def sign_in(self, email: str, password: str, browser: bool) -> user_pb2.Tokens:
        """Log in and move the guest's cart to the user. A browser gets cookies."""
        tokens: user_pb2.Tokens = await self.call(
            "user.Login", email=email, password=password, browser=browser
        )
        await self.adopt(tokens, browser)
        return tokens

    async def adopt(self, tokens: user_pb2.Tokens, browser: bool) -> None:
        """Continue as the owner of the tokens, with the cart and wishlist that a guest filled."""
        if is_guest(self.user_id):
            guest = tokens.user_id, self._access_token
            self.cookies.set_unmerged_wishes([*self.cookies.list_unmerged_wishes(), guest])
        await self._merge_wishes(tokens.user_id)
        if browser:
            self._issue_guest_cookie()
        target = self._guest_id if is_guest(tokens.user_id) else tokens.user_id
        if is_guest(self.user_id):
            await self.call("cart.MergeCarts", source_cart_id=self.user_id, cart_id=target)
        if self.cookies.get(GUEST) and target != self._guest_id:
            await self.retire_guest_cart(target)
            self.cookies.rotate_guest()  # or a copy from a revoked login could fill the cart
        if browser:
            await self.gateway.revocations.revoke_login(self.cookies)  # its cookies are replaced
            await self._keep(tokens)

    async def _merge_wishes(self, user_id: str) -> None:
        """Move the wishlists of this browser's former guests to the account that they signed in to.

        After a failure, which must not prevent a purchase, the next use of the wishlist retries.
        """
        pending = self.cookies.list_unmerged_wishes()
        with suppress(PeerFailed, TimeoutError):
            for token in [token for owner, token in pending if owner == user_id]:
                async with asyncio.timeout(SHOPPING_WAIT_S):
                    guest = (await self._load_verifier()).verify(token, now_ms=0)
                    if guest is not None and is_guest(guest.user_id):
                        await self.call(
                            "wishlist.MergeWishlists", source_user_id=guest.user_id, user_id=user_id
                        )
                pending.remove((user_id, token))
                self.cookies.set_unmerged_wishes(pending)

    def forget_session(self) -> None:
        """Delete the login cookies."""
        self.cookies.set(ACCESS, "")
        self.cookies.set(REFRESH, "")
        self.claims, self.session_id = _GUEST, ""

    async def is_active(self, claims: Claims) -> bool:
        if self.gateway.revocations.is_pending(claims.session_id):
            return False
        is_read = self.connection.scope.get("method") in ("GET", "HEAD")
        allow_cached = is_read and set(claims.roles) <= {"customer"}
        try:
            session = await self.call(
                "session.Get", session_id=claims.session_id, allow_cached=allow_cached
            )
        except PeerFailed as error:
            if error.code not in PERMANENT_CODES:
                raise
            return False
        return bool(session.state == session_pb2.SESSION_STATE_ACTIVE)

    async def _resume_browser_session(self) -> None:
        """Renew an expired access token. If the session has ended, continue as a guest."""
        if self.gateway.revocations.is_pending(self.cookies.session_id):
            self.forget_session()
            return
        claims = await self._verify(self.cookies.get(ACCESS))
        if claims is not None and await self.is_active(claims):
            self.claims = claims
            return
        try:
            tokens = await self.call("user.Refresh", refresh_token=self.cookies.get(REFRESH))
            await self._keep(tokens)
        except PeerFailed as error:
            if error.code not in PERMANENT_CODES:
                raise
            await self._recover_guest_cart()
            self.forget_session()

    async def _recover_guest_cart(self) -> None:
        """Release 0.4.0 kept a guest's cart under the user id, which an expired session names."""
        session_id = self.cookies.session_id
        with ignore_reasons(NotFound.reason, InvalidArgument.reason, LimitExceeded.reason):
            session = await self.call("session.Get", session_id=session_id)
            if is_guest(session.user_id) and session.state == session_pb2.SESSION_STATE_EXPIRED:
                self.session_id = session_id  # concurrent requests then choose the same cookie
                await self.call(
                    "cart.MergeCarts", source_cart_id=session.user_id, cart_id=self.cart_id
                )

    async def _keep(self, tokens: user_pb2.Tokens) -> None:
        self.cookies.set(ACCESS, tokens.access_token)
        self.cookies.set(REFRESH, tokens.refresh_token)
        self.claims = await self._verify(tokens.access_token) or _GUEST

    async def _load_verifier(self) -> TokenVerifier:
        async def load() -> TokenVerifier:
            return TokenVerifier((await self.call("user.GetVerificationKey")).jwk)

        return await self.gateway.verifiers.get(None, load)

    async def _verify(self, token: str) -> Claims | None:
        self._access_token = token
        verifier = await self._load_verifier()
        if claims := verifier.verify(token, self.gateway.wall_ms()):
            self.session_id = claims.session_id
        return claims

    async def _dispatch(self, route: Route, request: Message, values: dict[str, Any]) -> Message:
        if route.owner is not None:
            record = await self._read_owned(route, route.owner, values)
            if route.owner.rpc == route.rpc and not (route.handler or route.accept or route.bind):
                return record
        if route.handler is not None:
            return await route.handler(self, request)
        response: Message = await self.send(route.rpc, request, route.peer)
        return response

    async def _read_owned(self, route: Route, owner: Owner, values: dict[str, Any]) -> Message:
        """Read the route's record. Another user's is indistinguishable from a missing one."""
        known = find_rpc(owner.rpc).request.DESCRIPTOR.fields_by_name
        keys = {name: values.get(name, "") for name in route.path_names if name in known}
        try:
            record: Message = await self.call(owner.rpc, **keys)
        except PeerFailed as error:
            raise (not_found() if error.code == "NOT_FOUND" else error) from None
        if not self.may(route.action, attrgetter(owner.field)(record)):
            raise not_found()
        return record


def _rename_fields(route: Route, error: HttpError) -> HttpError:
    """Report a service's fields under the names that the client used."""
    names = {path: name for name, path in route.inputs.items()}
    error.fields = {names.get(path, path): problem for path, problem in error.fields.items()}
    return error


def _clear(message: Message, path: list[str]) -> None:
    name, *rest = path
    if not rest:
        message.ClearField(name)
    elif not isinstance(child := getattr(message, name), Message):
        for each in child:
            _clear(each, rest)
    elif message.HasField(name):
        _clear(child, rest)


def _name_guest(secret: str) -> str:
    return f"g{_hash(secret)}"


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]
