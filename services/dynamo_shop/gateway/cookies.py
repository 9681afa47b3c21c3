"""A browser's cookies, and the checks against cross-site request forgery (CSRF).

Every unsafe request that a browser sends from another origin is refused. One that is authenticated
by cookies must also carry a token derived from them, which another site cannot read. For browsing
and carts, the token of an earlier login also counts if it is signed with the guest cookie.
"""

import hashlib
import hmac
import re
import secrets

from starlette.requests import HTTPConnection, Request

from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.scope import COOKIES

ACCESS, REFRESH, GUEST = "shop_access", "shop_refresh", "shop_guest"
RETIRED = "shop_retired"
"""Former guest cookies whose carts may have lines on a replica that was missing."""
UNMERGED_WISHES = "shop_unmerged_wishes"
"""Former guests whose wishlists have yet to move to an account. A guest's access token, although
revoked, proves that this browser was that guest."""
SIGNED_OUT = "shop_signed_out"
"""The ids of sessions whose revocation is not confirmed. An id alone cannot be used to log in."""
SHOWN_CART = "shop_shown_cart"
"""A hash of the cart's lines as the caller last saw them, if they may have been incomplete."""
CSRF_HEADER, CSRF_FIELD = "x-csrf-token", "csrf_token"
SIGNATURE_FIELD = "csrf_signature"
LIFETIME_S = 30 * 24 * 3600
RETIRED_MAX = 4
"""Each costs reads at every use of the cart. Beyond this, the oldest is no longer merged."""
UNMERGED_WISHES_MAX = 4
"""Each adds an access token to every request. Beyond this, the oldest is no longer merged."""
SIGNED_OUT_MAX = 4
"""Each costs a call per request. Beyond this, only the gateway remembers the oldest."""


class Cookies:
    """The request's cookies, including the changes that the response will carry."""

    def __init__(self, connection: HTTPConnection) -> None:
        self._scope, self._values = connection.scope, dict(connection.cookies)
        if not re.fullmatch(r"[\w.~+/=-]*", self.get(GUEST), re.ASCII):  # `renew` echoes it
            del self._values[GUEST]

    def get(self, name: str) -> str:
        return self._values.get(name, "")

    def set(self, name: str, value: str) -> None:
        """Set a cookie to a URL-safe value, or delete it if the value is empty."""
        if value != self.get(name):
            self._values[name] = value
            self.renew(name)

    def renew(self, name: str) -> None:
        """Send a cookie with a full lifetime."""
        value, secure = self.get(name), "; Secure" if self._scope["scheme"] == "https" else ""
        age = f"Max-Age={LIFETIME_S if value else 0}"
        others = [each for each in self._scope[COOKIES] if not each.startswith(f"{name}=")]
        header = f"{name}={value}; {age}; Path=/; HttpOnly; SameSite=Lax{secure}"
        self._scope[COOKIES][:] = [*others, header]

    def rotate_guest(self) -> None:
        """Start a new guest's cart. The signatures in open tabs stay valid."""
        self.set(GUEST, f"{self._signing_key}.{secrets.token_urlsafe()}")

    def list_retired(self) -> list[tuple[int, str]]:
        """Return (time of retirement in ms, secret) pairs, the oldest first."""
        found = re.findall(r"([1-9]\d{,14}):([\w.~+/=-]+)", self.get(RETIRED), re.ASCII)
        return [(int(time_ms), secret) for time_ms, secret in found[-RETIRED_MAX:]]

    def retire_guest(self, now_ms: int) -> None:
        """Remember the guest cookie, which the caller then replaces."""
        kept = [*self.list_retired(), (now_ms, self.get(GUEST))][-RETIRED_MAX:]
        self.set(RETIRED, "|".join(f"{time_ms}:{secret}" for time_ms, secret in kept))

    def list_unmerged_wishes(self) -> list[tuple[str, str]]:
        """Return (the account's user id, the guest's access token) pairs, the oldest first."""
        found = re.findall(r"([\w.-]+):([\w.-]+)", self.get(UNMERGED_WISHES), re.ASCII)
        return found[-UNMERGED_WISHES_MAX:]

    def set_unmerged_wishes(self, pairs: list[tuple[str, str]]) -> None:
        self.set(UNMERGED_WISHES, "|".join(map(":".join, pairs[-UNMERGED_WISHES_MAX:])))

    def list_signed_out(self) -> list[str]:
        """Return the ids of the sessions that may still need revoking, the oldest first."""
        return re.findall("[0-9a-f]{32}", self.get(SIGNED_OUT))[-SIGNED_OUT_MAX:]

    def mark_signed_out(self) -> None:
        """Remember the session of the login cookies, which the caller then deletes."""
        ids = [*self.list_signed_out(), self.session_id]
        self.set(SIGNED_OUT, "|".join(ids[-SIGNED_OUT_MAX:]))

    @property
    def session_id(self) -> str:
        """The session that the login cookies name, unchecked; or ""."""
        id = self.get(REFRESH).partition(".")[0]
        return id if re.fullmatch("[0-9a-f]{32}", id) else ""

    @property
    def _signing_key(self) -> str:
        return self.get(GUEST).partition(".")[0]

    def sign(self, csrf_token: str) -> str:
        """Return proof that this browser was given the token, or "" without a guest cookie."""
        secret, token = self._signing_key.encode(), csrf_token.encode(errors="replace")
        return hmac.digest(secret, token, "sha256")[:16].hex() if secret else ""

    @property
    def csrf_token(self) -> str:
        return hashlib.sha256(f"csrf {self.get(REFRESH)}".encode()).hexdigest()


def check_origin(connection: HTTPConnection) -> bool:
    """Return whether a browser vouches for the origin. Raises HttpError for another origin."""
    site, origin = connection.headers.get("sec-fetch-site"), connection.headers.get("origin")
    if site is not None:
        is_own = site in ("same-origin", "none")
    else:
        is_own = origin is None or origin.partition("://")[2] == connection.headers.get("host")
    if not is_own:
        raise HttpError(403, "CSRF", "the request comes from another site; use a bearer token")
    return site == "same-origin" or origin is not None


async def check_csrf_token(request: Request, cookies: Cookies, accept_earlier: bool) -> None:
    token = request.headers.get(CSRF_HEADER)
    if token is None:
        form = await request.form()
        token, signature = str(form.get(CSRF_FIELD, "")), str(form.get(SIGNATURE_FIELD, ""))
        if accept_earlier and signature and _is_equal(signature, cookies.sign(token)):
            return
    if not _is_equal(token, cookies.csrf_token):
        raise HttpError(403, "CSRF", "the CSRF token is missing or stale; reload the page")


def _is_equal(given: str, expected: str) -> bool:
    return hmac.compare_digest(given.encode(errors="replace"), expected.encode())
