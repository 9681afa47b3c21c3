"""The key that signs webhooks, as defined by the Standard Webhooks specification."""

import base64
import os
import secrets
from contextlib import suppress
from pathlib import Path

from dynamo_shop.domain.errors import InvalidArgument

KEY_BYTES, KEY_BYTES_MIN = 32, 24
_PREFIX = b"whsec_"


def create_webhook_key(file: Path) -> None:
    """Write a random key that only the owner can read, unless the file exists. Raises OSError."""
    with suppress(FileExistsError):
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as output:
            output.write(_PREFIX + base64.b64encode(secrets.token_bytes(KEY_BYTES)) + b"\n")


def load_webhook_key(file: Path) -> bytes:
    """Read a base64 key, with or without `whsec_`. Raises InvalidArgument."""
    remedy = f"write one with `openssl rand -base64 {KEY_BYTES}`"
    try:
        with file.open("rb") as source:
            text = b"".join(source.read(1024).removeprefix(b"\xef\xbb\xbf").split())
        key = base64.b64decode(text.removeprefix(_PREFIX), validate=True)
    except (OSError, ValueError) as error:
        message = f"cannot read a base64 key from {file}: {error}; {remedy}"
        raise InvalidArgument("--webhook-key", message) from None
    if len(key) < KEY_BYTES_MIN:
        message = f"the key in {file} has {len(key)} bytes, fewer than {KEY_BYTES_MIN}; {remedy}"
        raise InvalidArgument("--webhook-key", message)
    return key
