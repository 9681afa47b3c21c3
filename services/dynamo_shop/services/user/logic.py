"""The stored account and the rules for its profile.

The profile (email, name, addresses, cards) is encrypted with the user's own key. The rest is needed
at every login and stays readable without the vault.
"""

import hashlib
import re
import unicodedata
from collections.abc import Iterable
from typing import Any, NamedTuple

from dynamo_protos.shop import user_pb2, vault_pb2
from dynamo_shop.domain.addresses import accept_address
from dynamo_shop.domain.errors import (
    FailedPrecondition,
    InvalidArgument,
    LimitExceeded,
    MalformedRecord,
    NotFound,
)
from dynamo_shop.domain.ids import check_id, is_guest
from dynamo_shop.domain.recipients import check_address_lengths

NAME_CHARS_MAX = 100
SAVED_MAX = 20
"""Addresses, and cards, per user. Raising it enlarges every read of the profile."""

_FORMAT = 1


class Account(NamedTuple):
    email_hash: bytes
    """The key of the email claim. Empty for a guest, and once erasure has released the claim."""
    password_hash: str = ""
    profile: bytes = b""
    """The encrypted `User` message. Empty once the account is erased."""
    roles: tuple[int, ...] = ()
    do_not_sell: bool = True
    link_epoch: int = 0
    """Advancing it invalidates the links in emails."""

    @property
    def is_erased(self) -> bool:
        return not self.profile

    def has_email(self, email_hash: bytes) -> bool:
        return self.email_hash == email_hash and not self.is_erased

    def invalidate_links(self) -> Account:
        return self._replace(link_epoch=self.link_epoch + 1)


def hash_email(email: str) -> bytes:
    return hashlib.sha256(email.strip().lower().encode()).digest()


def check_name(name: str) -> None:
    if len(name) > NAME_CHARS_MAX or any(unicodedata.category(char) == "Cc" for char in name):
        raise InvalidArgument(
            "name", f"name must have at most {NAME_CHARS_MAX} characters and no control characters"
        )


def parse_roles(roles: Iterable[int]) -> tuple[int, ...]:
    chosen = {user_pb2.ROLE_CUSTOMER, *roles}
    if not chosen <= set(user_pb2.Role.values()) - {user_pb2.ROLE_UNSPECIFIED}:
        raise InvalidArgument("roles", "unknown role; use customer, member, seller or staff")
    return tuple(sorted(chosen))


def update_preferences(user: user_pb2.User, request: user_pb2.UpdateUserRequest) -> None:
    """Copy the fields that are set."""
    for field, value in request.ListFields():
        setattr(user, field.name, value)
    check_name(user.name)
    if not re.fullmatch("[A-Z]{3}", user.currency_code):
        raise InvalidArgument("currency_code", "currency_code must be three capital letters")
    if user.default_address_id not in ("", *(each.address_id for each in user.addresses)):
        raise InvalidArgument("default_address_id", "no saved address has this id; save it first")
    if user.default_card_token not in ("", *(each.card_token for each in user.cards)):
        raise InvalidArgument("default_card_token", "no saved card has this token; save it first")


def put_address(user: user_pb2.User, request: user_pb2.PutAddressRequest) -> None:
    check_id("address_id", request.address_id)
    check_address_lengths("", request.address)
    address = accept_address(request.address, verify=True)
    saved = user_pb2.SavedAddress(address_id=request.address_id, address=address)
    _put(user.addresses, "address_id", saved)
    user.default_address_id = user.default_address_id or request.address_id


def delete_address(user: user_pb2.User, address_id: str) -> None:
    _delete(user.addresses, "address_id", address_id)
    if user.default_address_id == address_id:
        user.default_address_id = ""


def save_card(user: user_pb2.User, card: vault_pb2.Card) -> None:
    _put(user.cards, "card_token", card)
    user.default_card_token = user.default_card_token or card.card_token


def delete_card(user: user_pb2.User, card_token: str) -> None:
    _delete(user.cards, "card_token", card_token)
    if user.default_card_token == card_token:
        user.default_card_token = ""


def _put(saved: Any, key: str, new: Any) -> None:
    for each in saved:
        if getattr(each, key) == getattr(new, key):
            each.CopyFrom(new)
            return
    if len(saved) >= SAVED_MAX:
        raise LimitExceeded(f"{SAVED_MAX} are already saved; delete one first")
    saved.append(new)


def _delete(saved: Any, key: str, value: str) -> None:
    for each in saved:
        if getattr(each, key) == value:
            saved.remove(each)
            return


def check_registered(user_id: str) -> None:
    """An email address and an order id open a guest's account, so it must hold no more."""
    if is_guest(user_id):
        raise FailedPrecondition("GUEST", "a guest cannot do this; create an account first")


def require_live(account: Account | None) -> Account:
    if account is None or account.is_erased:
        raise NotFound("there is no such user")
    return account


def as_value(account: Account) -> list[Any]:
    return [_FORMAT, *account]


def from_value(value: Any) -> Account | None:
    match value:
        case None:
            return None
        case [format, email_hash, password_hash, profile, roles, *rest] if format == _FORMAT:
            return Account(email_hash, password_hash, profile, tuple(roles), *rest)
    raise MalformedRecord("account")
