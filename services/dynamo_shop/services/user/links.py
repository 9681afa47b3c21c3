"""The tokens in links that are sent by email. Nothing is stored for them.

    token   USER_ID.CIPHERTEXT, under the user's key, of [expiry, stamp, email address]

Invariant: a token works only while the account has its stamp. Using the token changes the stamp in
the same compare-and-set, so it works once, and the account's other tokens stop working with it.
"""

import hashlib
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from enum import StrEnum
from typing import NamedTuple

from dynamo_shop.domain.crypto.ciphers import decrypt, encrypt
from dynamo_shop.domain.errors import FailedPrecondition, UnreadableValue
from dynamo_shop.services.user.logic import Account, hash_email

HOUR_MS = 3_600_000


class Purpose(StrEnum):
    """The value is the path of the storefront's page."""

    RESET = "reset-password"
    CONFIRM = "confirm-email"


LIFETIME_MS = {Purpose.RESET: HOUR_MS, Purpose.CONFIRM: 24 * HOUR_MS}


class Link(NamedTuple):
    user_id: str
    expires_ms: int
    stamp: str
    email: str
    """The address that the link was sent to."""

    def check(self, account: Account) -> None:
        """Raise FailedPrecondition if the account has changed since the link was made."""
        if self.stamp != derive_stamp(account):
            raise invalid_link()

    def is_to(self, account: Account) -> bool:
        """Return whether the link was sent to the account's current address."""
        return hash_email(self.email) == account.email_hash


def derive_stamp(account: Account) -> str:
    return hashlib.sha256(f"{account.password_hash} {account.link_epoch}".encode()).hexdigest()[:16]


def encode_link(link: Link, purpose: Purpose, key: bytes) -> str:
    sealed = encrypt(key, f"{purpose} {link.user_id}", json.dumps(link[1:]).encode())
    return f"{link.user_id}.{urlsafe_b64encode(sealed).decode().rstrip('=')}"


def decode_link(token: str, purpose: Purpose, key: bytes, now_ms: int) -> Link:
    """Raises FailedPrecondition if the token is forged, expired or for another purpose."""
    user_id, _, text = token.partition(".")
    try:
        plain = decrypt(key, f"{purpose} {user_id}", urlsafe_b64decode(f"{text}=="))
    except ValueError, UnreadableValue:
        raise invalid_link() from None
    link = Link(user_id, *json.loads(plain))
    if now_ms >= link.expires_ms:
        raise invalid_link()
    return link


def invalid_link() -> FailedPrecondition:
    message = "the link is incomplete, expired or already used; request a new one"
    return FailedPrecondition("LINK_INVALID", message)
