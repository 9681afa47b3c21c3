"""The format of access keys, `ID:SECRET`.

The id is public. The secret has a fixed prefix, so that it can be recognized and redacted.
"""

import re
from base64 import b32encode, urlsafe_b64encode
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final

from dynamo.errors import InvalidRequest

RANDOM_BYTES: Final = 40
"""The input of `AccessKey.generate`: 90 bits go into the id and 180 into the secret."""

_ID = re.compile(r"DK[A-Z2-7]{18}")
_SECRET = re.compile(r"dks_[a-z2-7]{36}")
_HASH = re.compile(r"sha256:[A-Za-z0-9_-]{32}")
_SECRET_PART = re.compile(r"dks_[a-z2-7]{8,}", re.IGNORECASE)


@dataclass(frozen=True)
class AccessKey:
    """A key id and its secret. `str` and `repr` show only the id."""

    id: str
    secret: str = field(repr=False)

    @staticmethod
    def generate(random: bytes) -> AccessKey:
        """Make a key from RANDOM_BYTES cryptographically random bytes."""
        assert len(random) == RANDOM_BYTES, "wrong amount of randomness"
        letters = b32encode(random).decode()
        return AccessKey(f"DK{letters[:18]}", f"dks_{letters[18:54].lower()}")

    @staticmethod
    def parse(text: str) -> AccessKey:
        """Parse `ID:SECRET`. Raises InvalidRequest, which never quotes the text."""
        id, colon, secret = text.strip().partition(":")
        if not colon:
            problem = "has no `:` between its id and its secret"
        elif not _ID.fullmatch(id):
            problem = "does not start with a key id (DK and 18 capitals or digits)"
        elif not _SECRET.fullmatch(secret):
            problem = f"has a malformed secret ({len(secret)} characters; expected dks_ and 36)"
        else:
            return AccessKey(id, secret)
        raise InvalidRequest(
            f"the access key {problem}; use the ID:SECRET that `dynamo user create-key` printed"
        )

    def reveal(self) -> str:
        """Return `ID:SECRET`."""
        return f"{self.id}:{self.secret}"


def hash_secret(secret: str) -> str:
    """Return what verifies a secret but cannot be used as one. A hash stays as it is.

    Secrets have 180 random bits, so they need neither a salt nor a slow hash.
    """
    if is_hashed(secret):
        return secret
    return "sha256:" + urlsafe_b64encode(sha256(secret.encode()).digest()[:24]).decode()


def is_hashed(secret: str) -> bool:
    """Return whether a stored secret is a result of `hash_secret`."""
    return _HASH.fullmatch(secret) is not None


def is_storable(id: str, secret: str) -> bool:
    """Return whether these are a key id and a secret or its hash."""
    return bool(_ID.fullmatch(id) and (_SECRET.fullmatch(secret) or is_hashed(secret)))


def has_secret(text: str) -> bool:
    """Return whether the text contains a whole secret."""
    return _SECRET.search(text) is not None


def redact(text: str) -> str:
    """Remove secrets from text that quotes a caller's input."""
    return _SECRET_PART.sub("dks_***", text)
