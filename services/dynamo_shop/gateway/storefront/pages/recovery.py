"""The pages behind links in emails: password reset and confirmation of an address.

Opening a link only shows a form, because mail scanners open links too.
"""

from functools import partial

from starlette.responses import Response

from dynamo_shop.gateway.routes.login import CONFIRM_EMAIL, REQUEST_RESET, RESET_PASSWORD
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.traffic import Traffic


async def show_form(view: View) -> Response:
    return await view.render("recovery.html", token=_read_token(view))


async def request_reset(view: View) -> Response:
    await view.run(REQUEST_RESET, email=view.form["email"])
    return view.redirect("/login", "reset_sent")


async def reset_password(view: View) -> Response:
    await view.run(RESET_PASSWORD, token=_read_token(view), new_password=view.form["new_password"])
    # The browser's login may belong to another account.
    await view.visit.gateway.revocations.revoke_login(view.visit.cookies)
    view.visit.forget_session()
    return view.redirect("/login", "password")


async def confirm_email(view: View) -> Response:
    await view.run(CONFIRM_EMAIL, token=_read_token(view))
    return view.redirect("/account" if view.visit.user_id else "/login", "confirmed")


def _read_token(view: View) -> str:
    return view.form["token"] or view.query.get("token", "")


_RecoveryPage = partial(Page, action="sign_in", traffic=Traffic.CHECKOUT)
_HANDLERS = {
    "/forgot-password": request_reset,
    "/reset-password": reset_password,
    "/confirm-email": confirm_email,
}
PAGES = (
    *(_RecoveryPage(f"GET {path}", handler=show_form) for path in _HANDLERS),
    *(
        _RecoveryPage(f"POST {path}", handler=handler, form_page=show_form)
        for path, handler in _HANDLERS.items()
    ),
)
