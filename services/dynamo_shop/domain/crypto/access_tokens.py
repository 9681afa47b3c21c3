"""Access tokens: JWTs that the user service signs with Ed25519 and the gateway verifies."""

import json
from collections.abc import Iterable
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from joserfc import jws, jwt
from joserfc.errors import JoseError
from joserfc.jwk import OKPKey

LIFETIME_S = 300

_ISSUER, _ALGORITHM = "dynamo-shop", "Ed25519"


class Claims(NamedTuple):
    user_id: str
    session_id: str
    roles: frozenset[str]


class TokenSigner:
    def __init__(self, seed: bytes) -> None:
        self._key = OKPKey.import_key(Ed25519PrivateKey.from_private_bytes(seed))

    def export_public_key(self) -> str:
        """Return the JSON Web Key for `TokenVerifier`."""
        return json.dumps(self._key.as_dict(private=False))

    def sign(self, user_id: str, session_id: str, roles: Iterable[str], now_ms: int) -> str:
        now_s = now_ms // 1000
        claims = {"iss": _ISSUER, "sub": user_id, "sid": session_id, "roles": sorted(roles)}
        times = {"iat": now_s, "exp": now_s + LIFETIME_S}
        return jwt.encode({"alg": _ALGORITHM}, claims | times, self._key, algorithms=[_ALGORITHM])


class TokenVerifier:
    def __init__(self, jwk: str) -> None:
        self._key = OKPKey.import_key(json.loads(jwk))

    def verify(self, token: str, now_ms: int) -> Claims | None:
        """Return the claims, or None if the token is malformed, forged or expired."""
        try:
            claims = jwt.decode(token, self._key, algorithms=[_ALGORITHM]).claims
        except JoseError, ValueError, TypeError:
            return None
        if claims["iss"] != _ISSUER or claims["exp"] * 1000 <= now_ms:
            return None
        return Claims(claims["sub"], claims["sid"], frozenset(claims["roles"]))


def read_unverified_user_id(token: str) -> str:
    """Return the user that a token names, or "". The token may be forged or expired."""
    try:
        user_id = str(json.loads(jws.extract_compact(token.encode()).payload)["sub"])
    except JoseError, ValueError, TypeError, KeyError, RecursionError:
        return ""
    return user_id if user_id.isascii() else ""
