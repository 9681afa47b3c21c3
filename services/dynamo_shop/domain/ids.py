"""The ids that callers choose: of carts, products, users and requests."""

import re

from dynamo_shop.domain.errors import Refused

ID_CHARS_MAX = 64
"""Raising it: every mark in a cart may be larger; a cart's bounds times this stay below 1 MiB."""
ANSWER_CHARS_MAX = 256
"""Of what a card's holder says to a challenge; purchase and payment both keep it."""

_ID = re.compile(rf"[A-Za-z0-9._:@+-]{{1,{ID_CHARS_MAX}}}")
_TOKEN = re.compile(
    rf"card-[0-9a-f]{{32}}|(?!(?:\D*\d){{12}})[a-z][a-z0-9-]{{,{ID_CHARS_MAX - 1}}}"
)
"""As many digits as a card has stand only in what looks just like the vault's own."""


def check_id(what: str, id: str) -> None:
    """Raise Refused unless `id` is one; `what` names the field that has it."""
    if not _ID.fullmatch(id):
        allowed = f"1 to {ID_CHARS_MAX} letters, digits and . _ : @ + -"
        raise Refused(what, f"{what} {id[:ID_CHARS_MAX]!r} is no id: {allowed}")


def check_card_token(token: str) -> None:
    """Raise Refused unless `token` may be one of the vault's. What callers give in its place may be
    a card's number: it must neither be repeated nor stored."""
    if not _TOKEN.fullmatch(token):
        raise Refused("card_token", "card_token is no token that the vault gave")


def check_answer(what: str, answer: str) -> None:
    """Raise Refused if the answer to a challenge is too long to be kept."""
    if len(answer) > ANSWER_CHARS_MAX:
        raise Refused(what, f"an answer has at most {ANSWER_CHARS_MAX} characters")
