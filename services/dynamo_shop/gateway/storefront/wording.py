"""What customers read in place of the API's reasons and messages."""

import re

from dynamo_shop.gateway.errors import REGION_ISOLATED, HttpError

NOTICES = {
    "added": "Added to your cart.",
    "cart_changed": "Your cart has changed since that page was shown. Check it before you pay.",
    "saved": "Your changes are saved.",
    "removed": "Removed.",
    "registered": "Welcome! Your account is ready.",
    "registered_only": "Your account is ready, but we could not sign you in. Try again.",
    "signed_out": "You are signed out.",
    "signed_out_here": (
        "You are signed out of this browser, but the shop could not end your session yet. "
        "It keeps trying. To make sure, visit the shop again later from this browser."
    ),
    "password": "Your password is changed. Sign in with the new one.",
    "reset_sent": "If that address has an account, a link to reset its password is on its way.",
    "link_sent": "A link is on its way. Open it to confirm the address.",
    "confirmed": "The email address is confirmed.",
    "erased": "Your account is erased. Data that an open order needs follows once it has shipped.",
    "reviewed": "Thank you for your review.",
    "wished": "Saved to your wishlist.",
    "wish_pending": "Sign in or create an account, and we will save the item to your wishlist.",
    "unshared": "The link to your wishlist has stopped working.",
    "ordered": "Thank you! Your order is confirmed, and an email is on its way.",
    "cancelled": "The order is cancelled.",
    "return": "The return is registered. The refund follows when the parcel arrives.",
    "empty": "There is nothing to pay for. If you have just paid, your order is in your account.",
    "shipped": "The order is marked as shipped, and the customer is told.",
    "refunded": "The refund is on its way to the customer's card.",
    "rejected": "The return is rejected, and nothing is refunded.",
    "withdrawn": "Removed from the shop. Orders and stock are kept.",
    "rates": "The rates are loaded.",
    "done": "Done.",
}
"""Shown once after a redirect. A cookie holds the key, so a link cannot put text on a page."""

_DECLINED = "Your card was declined. Try another card."
_NO_RATE = "We cannot price this order in your currency at the moment. Try again later."
REASONS = {
    "ALREADY_PACKED": "This order is already packed. You can return it once it has shipped.",
    "AMOUNT_UNSUPPORTED": "Cards cannot be charged this amount in this currency.",
    "BAD_CREDENTIALS": "The email address or password is wrong.",
    "CARD_DECLINED": _DECLINED,
    "CARD_NOT_USABLE": "This saved card can no longer be used. Enter it again as a new card.",
    "CARD_NUMBER_REFUSED": "This form is out of date. Enter your card again.",
    "CART_EMPTY": "Your cart is empty.",
    "CART_SOLD": "Another checkout is already buying these items. Check your orders.",
    "CHALLENGE_EXPIRED": "The payment was not confirmed in time. Try again.",
    "AUTHENTICATION_FAILED": "The payment was not confirmed with your bank.",
    "CSRF": "This form has expired. Go back, reload the page and try again.",
    "DEGRADED": "This feature is paused for the moment. Try again later.",
    "EMAIL_TAKEN": "This email address already has an account. Sign in instead.",
    "EXPIRED_CARD": "Your card has expired. Try another card.",
    "FORBIDDEN": "Your account does not have access to this page. For a new role, sign in again.",
    "GUEST": "This needs an account. Create one first.",
    "FRAUD_BLOCKED": "We cannot accept this order.",
    "IDEMPOTENCY_MISMATCH": "This form was already sent with other details. Check the result.",
    "INDEXING": "Search is starting up. Try again in a few seconds.",
    "INSUFFICIENT_FUNDS": "Your card has insufficient funds. Try another card.",
    "JOB_CANCELLED": "This order is being cancelled. Do not ship it.",
    "LINK_INVALID": "This link has expired or has been used.",
    "LOST_CARD": _DECLINED,
    "MAIL_REFUSED": "We cannot send email to this address.",
    "MAIL_THROTTLED": "Too many emails were requested. Use the last one, or try again in an hour.",
    "METHOD_NOT_ALLOWED": "This address belongs to a form. Go back and send the form again.",
    "NO_DEFAULTS": "One-click orders need a default address and card. Save them in your account.",
    "OUT_OF_STOCK": "There is not enough in stock.",
    "PRICE_CHANGED": "Your items or their prices have changed. Check the new total.",
    "PROCESSING_ERROR": "The payment could not be processed. Try again.",
    "PRODUCT_GONE": "An item in your cart is unavailable, or not sold in that country.",
    "PROMOTION_EXHAUSTED": "This promotion has been used up.",
    "QUORUM_NOT_REACHED": (
        "Accounts, orders and checkout are unavailable at the moment. "
        "You can still browse and fill your cart."
    ),
    "QUOTE_EXPIRED": "These prices were quoted too long ago. Check the total again.",
    "RATE_MISSING": _NO_RATE,
    "RATE_STALE": _NO_RATE,
    "REGION_ISOLATED": (
        "Signing in, orders and checkout are unavailable in your region at the moment. "
        "You can still browse and fill your cart."
    ),
    "SHIPPING_UNAVAILABLE": "This shipping option is not available for your address.",
    "STOLEN_CARD": _DECLINED,
    "SUPERSEDED": "You started another purchase of these items, so this one was cancelled.",
    "THROTTLED": "Too many wrong passwords. Wait a minute and try again.",
    "TIMED_OUT": "The order could not be completed in time. Try again.",
    "VERSION_CHANGED": "Somebody else has changed these settings. Reload the page and check them.",
    "UNKNOWN_CODE": "We do not know this code.",
    "NOT_ACTIVE": "This code has expired or has not started.",
    "CONDITIONS_NOT_MET": "This code does not apply to your cart, or needs an account.",
    "NOT_COMBINABLE": "This code cannot be combined with another promotion.",
}
FIELD_OF_REASON = {
    "EMAIL_TAKEN": "email",
    "BAD_CREDENTIALS": "password",
    "THROTTLED": "password",
    "MAIL_REFUSED": "new_email",
}

_OUTAGES = (REGION_ISOLATED, "QUORUM_NOT_REACHED")
_FIELD_NAME = re.compile(
    r"""(['"]).*?\1|(?<![\w@.])(?:(?:address|review|product|rates|zones)\.)?([a-z]+(?:_[a-z]+)*)"""
)


def explain(error: HttpError) -> str:
    if "lines" in error.fields:  # the message names the item
        return rephrase(str(error))
    if error.reason in REASONS and not (error.unknown and error.reason in _OUTAGES):
        return REASONS[error.reason]
    if error.status < 500:
        return rephrase(str(error))
    if error.unknown:
        return "We could not confirm that this went through. It is safe to try again."
    return "This part of the shop is unavailable at the moment. Try again shortly."


def rephrase(message: str) -> str:
    """Make a sentence of an API message, with `street address` for `address.street_address`."""
    text = _FIELD_NAME.sub(lambda match: (match[2] or "").replace("_", " ") or match[0], message)
    return f"{text[:1].upper()}{text[1:].rstrip('.')}."
