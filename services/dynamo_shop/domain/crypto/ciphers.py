"""Authenticated encryption with a data key from the vault: AES-256-GCM with a random nonce."""

import os

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from dynamo_shop.domain.errors import UnreadableValue

_NONCE_BYTES = 12


def encrypt(key: bytes, name: str, plain: bytes) -> bytes:
    """Encrypt `plain`, binding it to the `name` that it is stored under."""
    nonce = os.urandom(_NONCE_BYTES)
    return nonce + AESGCM(key).encrypt(nonce, plain, name.encode())


def decrypt(key: bytes, name: str, data: bytes) -> bytes:
    """Decrypt the result of `encrypt`. Raises UnreadableValue."""
    try:
        return AESGCM(key).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], name.encode())
    except InvalidTag, TypeError, ValueError:
        raise UnreadableValue(
            f"the value of {name!r} was altered or has another key; check the vault's --key-file"
        ) from None
