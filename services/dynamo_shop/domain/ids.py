"""Validation of caller-chosen ids, card tokens and challenge answers; digests of messages."""

import hashlib
import re

from google.protobuf.message import Message

from dynamo_client.commerce.cart_state import MERGE_AS_PREFIX as MERGE_AS_PREFIX
from dynamo_shop.domain.errors import InvalidArgument

ID_CHARS_MAX = 64
"""Raising it enlarges every cart change; a full cart must stay below 1 MiB."""
ANSWER_CHARS_MAX = 256
"""Maximum length of a challenge answer, which both checkout and payment store."""
DEFAULT_WAREHOUSE = "default"
"""Holds the stock for which no warehouse was named."""

GUEST_PREFIX = "guest-"
"""Starts the user id of a customer who buys without registering."""

_ID = re.compile(rf"[A-Za-z0-9._:@+-]{{1,{ID_CHARS_MAX}}}")
_TOKEN = re.compile(
    rf"card-[0-9a-f]{{32}}|(?!(?:\D*\d){{12}})[a-z][a-z0-9-]{{,{ID_CHARS_MAX - 1}}}"
)
"""Twelve or more digits could be a card number, so only the vault's exact format may have them."""


def is_id(text: str) -> bool:
    return bool(_ID.fullmatch(text))


def check_id(field: str, id: str) -> None:
    if not _ID.fullmatch(id):
        allowed = f"1 to {ID_CHARS_MAX} letters, digits and . _ : @ + -"
        raise InvalidArgument(
            field, f"{field} {id[:ID_CHARS_MAX]!r} is not a valid id: use {allowed}"
        )


def is_guest(user_id: str) -> bool:
    return user_id.startswith(GUEST_PREFIX)


def tracking_id_of(shipment_id: str) -> str:
    """Return the shop's own id of a shipment. It does not reveal the order id."""
    return f"t{hash_text(shipment_id).hex()[:16]}"


def check_card_token(token: str) -> None:
    """Validate a token without echoing it: the caller may have sent a card number by mistake."""
    if not _TOKEN.fullmatch(token):
        raise InvalidArgument(
            "card_token",
            "invalid card_token; get one from the vault's Tokenize or POST /api/me/card-tokens",
        )


def check_answer(field: str, answer: str) -> None:
    if len(answer) > ANSWER_CHARS_MAX:
        raise InvalidArgument(field, f"{field} must have at most {ANSWER_CHARS_MAX} characters")


def hash_message(message: Message) -> str:
    """Return the SHA-256 that identifies a message's content, in hexadecimal."""
    return hashlib.sha256(message.SerializeToString(deterministic=True)).hexdigest()


def hash_text(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()
