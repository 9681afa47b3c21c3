"""Parses and verifies AWS Signature Version 4 in the `Authorization` header."""

import hmac
import re
from collections.abc import Callable
from datetime import datetime
from functools import lru_cache, partial, reduce
from hashlib import sha256
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from dynamo_ddb.errors import (
    IncompleteSignatureException,
    InvalidSignatureException,
    MissingAuthenticationTokenException,
)
from dynamo_ddb.http.messages import Request

CLOCK_SKEW_S = 15 * 60
"""How far a request's time may be from ours. A captured request can be replayed for this long."""

_AUTHORIZATION = re.compile(
    rb"AWS4-HMAC-SHA256 +Credential=(\w{1,128})/(\d{8}/[\w.-]{1,64}/[\w-]{1,64})/aws4_request"
    rb" *, *SignedHeaders=([\w;.-]+) *, *Signature=([0-9a-f]{64}) *"
)
_REGION = re.compile(rb"/\d{8}/([\w.-]{1,64})/dynamodb/aws4_request")
_TIMESTAMP = re.compile(rb"\d{8}T\d{6}Z")


class Signature(NamedTuple):
    key_id: str
    scope: str
    """`DATE/REGION/SERVICE`."""
    signed_headers: bytes
    timestamp: bytes
    digest: bytes


def parse_signature(
    request: Request, is_recent: Callable[[float], bool], service: str = "dynamodb"
) -> Signature:
    """Return the request's signature if its form, scope and Unix time are acceptable."""
    header = request.headers.get(b"authorization")
    if header is None:
        raise MissingAuthenticationTokenException("Request is missing Authentication Token")
    match = _AUTHORIZATION.fullmatch(header)
    if match is None:
        raise IncompleteSignatureException(
            "Authorization header requires AWS4-HMAC-SHA256 with 'Credential', 'SignedHeaders' "
            "and 'Signature' parameters"
        )
    key_id, scope, signed_headers, digest = match.groups()
    names = signed_headers.split(b";")
    if b"host" not in names or (service == "dynamodb" and b"x-amz-target" not in names):
        raise IncompleteSignatureException("'Host' and 'X-Amz-Target' must be signed headers")
    timestamp = request.headers.get(b"x-amz-date", b"")
    if not is_recent(_parse_timestamp(timestamp)):
        raise InvalidSignatureException(
            f"Signature expired: {timestamp.decode()} is more than 15 minutes from the gateway's "
            "time; check both clocks",
            cause="the signature's time is more than 15 minutes from the gateway's",
        )
    if scope[:8] != timestamp[:8]:
        raise InvalidSignatureException("The date of the Credential does not match X-Amz-Date")
    if not scope.endswith(f"/{service}".encode()):
        raise InvalidSignatureException(
            f"Credential should be scoped to correct service: '{service}'"
        )
    return Signature(key_id.decode(), scope.decode(), signed_headers, timestamp, digest)


def find_region(authorization: bytes) -> str:
    """Return the region for which a request is signed, or "". It verifies nothing."""
    match = _REGION.search(authorization)
    return "" if match is None else match[1].decode()


def verify_signature(request: Request, signature: Signature, signing_key: bytes) -> None:
    """Raise InvalidSignatureException unless `signing_key` signed the request as it arrived."""
    path, _, query = request.url.partition(b"?")
    lines = [request.method, quote(path).encode(), _canonicalize_query(query) if query else b""]
    for name in signature.signed_headers.split(b";"):
        lines.append(name + b":" + b" ".join(request.headers.get(name, b"").split()))
    lines += b"", signature.signed_headers, _hash(request.body)
    signed = b"AWS4-HMAC-SHA256\n%b\n%b/aws4_request\n%b" % (
        signature.timestamp,
        signature.scope.encode(),
        _hash(b"\n".join(lines)),
    )
    expected = hmac.digest(signing_key, signed, "sha256").hex().encode()
    if not hmac.compare_digest(expected, signature.digest):
        raise InvalidSignatureException(
            "The request signature we calculated does not match the signature you provided. "
            "Check your secret access key and signing method.",
            cause=f"the signature of access key {signature.key_id} is wrong",
        )


def derive_signing_key(secret: bytes, scope: str) -> bytes:
    """Return the key with which the holder of `secret` signs within `DATE/REGION/SERVICE`."""
    parts = f"{scope}/aws4_request".encode().split(b"/")
    return reduce(partial(hmac.digest, digest="sha256"), parts, b"AWS4" + secret)


@lru_cache(maxsize=16)
def _parse_timestamp(text: bytes) -> float:
    try:
        if _TIMESTAMP.fullmatch(text):
            return datetime.fromisoformat(text.decode()).timestamp()
    except ValueError:
        pass
    raise IncompleteSignatureException("X-Amz-Date must have the form 20260131T120000Z")


def _canonicalize_query(query: bytes) -> bytes:
    pairs = sorted(
        [quote(unquote_to_bytes(part), safe="") for part in pair.partition(b"=")[::2]]
        for pair in query.split(b"&")
    )
    return "&".join("=".join(pair) for pair in pairs).encode()


def _hash(data: bytes) -> bytes:
    return sha256(data).hexdigest().encode()
