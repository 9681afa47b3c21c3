"""Cards encrypted: AES-256-GCM, each under a random nonce and bound to its token.

    token  -> [format, which key, nonce, encrypted "number year month"]

The token is a keyed hash of the same, so that a card has one however often it is given, and whoever
lacks the key cannot try numbers.

A value that was altered, or stands under another token, does not open. One key may encrypt 2^32
cards before two nonces are likely to meet.
"""

import hashlib
import hmac
import os
from pathlib import Path
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from dynamo_shop.domain.errors import CannotServe, Unreadable
from dynamo_shop.runtime.durable import create_private_file
from dynamo_shop.vault.logic import Card, Hidden

KEY_BYTES, NONCE_BYTES, KEY_NAME_BYTES, TOKEN_BYTES = 32, 12, 4, 16

_FORMAT = 1


class Seal:
    """One key, and what it encrypts."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)
        self._naming = hmac.digest(key, b"dynamo-shop token", "sha256")
        self._name = hashlib.sha256(b"dynamo-shop vault" + key).digest()[:KEY_NAME_BYTES]

    def token_of(self, card: Card) -> str:
        """What stands for a card everywhere else."""
        named = hmac.digest(self._naming, _plain(card), "sha256")
        return f"card-{named[:TOKEN_BYTES].hex()}"

    def sealed(self, token: str, card: Card, nonce: bytes) -> list[Any]:
        """What is stored under a token; `nonce`: NONCE_BYTES that were never used before."""
        secret = self._cipher.encrypt(nonce, _plain(card), token.encode())
        return [_FORMAT, self._name, nonce, secret]

    def opened(self, token: str, value: Any) -> Card:
        """The card of a stored value. Raises Unreadable."""
        try:
            format, name, nonce, secret = value
        except (TypeError, ValueError) as error:
            raise Unreadable("the table holds what is no card") from error
        if format != _FORMAT:
            raise Unreadable(f"a card of format {format!r}; this service reads {_FORMAT}")
        if name != self._name:
            raise Unreadable("the card was encrypted with the key of another key file")
        try:
            return _parsed(self._cipher.decrypt(nonce, secret, token.encode()))
        except InvalidTag:
            raise Unreadable("the stored card was altered, or belongs to another token") from None


def _plain(card: Card) -> bytes:
    return b"%b %d %d" % (card.number.encode(), card.expiration_year, card.expiration_month)


def _parsed(plain: bytes) -> Card:
    number, year, month = plain.decode().split()
    return Card(Hidden(number), int(year), int(month))


def key_of(file: Path) -> bytes:
    """The key in a file that only its owner may read; it is made if there is none. Raises
    CannotServe, OSError."""
    if not file.exists():
        try:
            create_private_file(file, f"{os.urandom(KEY_BYTES).hex()}\n".encode())
        except OSError as error:  # Name the key file, not the temporary one.
            raise OSError(error.errno, error.strerror, str(file)) from error
    if file.stat().st_mode & 0o077:
        raise CannotServe(f"others may read {file}; `chmod 600 {file}` if it is still a secret")
    try:
        key = bytes.fromhex(file.read_text(encoding="ascii"))
    except ValueError:
        key = b""
    if len(key) != KEY_BYTES:
        raise CannotServe(f"{file} holds no key: {2 * KEY_BYTES} hexadecimal digits")
    return key
