"""Signing out. Invariant: a browser loses its login cookies, whatever is down or overloaded.

The action `sign_out` reaches this module without admission, authentication or the rate limit,
because each of them can refuse a request. They apply only to the steps that need the services.
"""

from contextlib import suppress

from starlette.requests import Request

from dynamo_shop.domain.crypto.access_tokens import read_unverified_user_id
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.ids import is_guest
from dynamo_shop.gateway.cookies import ACCESS, GUEST, REFRESH, check_csrf_token, check_origin
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.visit import Visit
from dynamo_shop.runtime.traffic import Traffic


async def sign_out(visit: Visit) -> None:
    """End the caller's login. Raises ShopError, but with cookies only for a forged request."""
    request = visit.connection
    if "authorization" in request.headers or not visit.cookies.get(REFRESH):
        await _revoke_token(visit)
        return
    assert isinstance(request, Request)
    if not check_origin(request):  # with that proof, a tab from an earlier login works too
        await check_csrf_token(request, visit.cookies, accept_earlier=False)
    await _end_browser_login(visit)


async def _end_browser_login(visit: Visit) -> None:
    """Delete the login cookies, and revoke their session now or when the store allows it."""
    gateway, cookies = visit.gateway, visit.cookies
    session_id, token, is_cart_retired = cookies.session_id, cookies.get(ACCESS), False
    try:
        gateway.rate_limit.check(visit.client_ip)
    except HttpError:  # invented cookies must not fill the queue, so check the signature
        verifier = gateway.verifiers.peek(None)
        if verifier and (claims := verifier.verify(token, now_ms=0)):
            gateway.revocations.schedule(claims.session_id)
        elif session_id:
            gateway.revocations.schedule_unchecked(session_id)
        if session_id:
            cookies.mark_signed_out()
    else:
        is_cart_retired = await _retire_cart(visit)
        await gateway.revocations.revoke_login(cookies)
    if cookies.get(GUEST) and not is_guest(visit.user_id or read_unverified_user_id(token)):
        if not is_cart_retired:
            cookies.retire_guest(gateway.wall_ms())
        cookies.set(GUEST, "")  # the browser's next user starts without a click history
    visit.forget_session()


async def _retire_cart(visit: Visit) -> bool:
    """Move the guest cookie's cart to the account. Return False if the login is not confirmed."""
    with suppress(ShopError):
        async with visit.gateway.bulkheads.admit(Traffic.CHECKOUT):
            await visit.authenticate(anonymous=False, read_only=True, is_shopping=True)
            if visit.is_registered and visit.cookies.get(GUEST):
                await visit.retire_guest_cart(visit.user_id)
                return True
    return False


async def _revoke_token(visit: Visit) -> None:
    """The gateway cannot delete a bearer token, so its owner is told if the revocation is late."""
    gateway = visit.gateway
    gateway.rate_limit.check(visit.client_ip)
    async with gateway.bulkheads.admit(Traffic.CHECKOUT):
        await visit.authenticate(anonymous=False, read_only=True, is_shopping=True)
        if not visit.login_failure:
            visit.authorize("use_account")
        if not await gateway.revocations.revoke(visit.session_id):
            problem = "the session will end when the store is available; discard its tokens"
            error = visit.login_failure or HttpError(503, "UNAVAILABLE", problem)
            error.unknown = True
            raise error
        if visit.is_registered and visit.cookies.get(GUEST):
            await visit.retire_guest_cart(visit.user_id)
            visit.cookies.set(GUEST, "")
        visit.forget_session()
