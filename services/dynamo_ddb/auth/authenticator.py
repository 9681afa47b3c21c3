"""Maps a signed request to a user of the cluster.

Invariant: a request is accepted only on the strength of an answer that a node gave less than
SIGNER_TTL_S before the request arrived, so revoked keys and grants stop working within that time.
"""

import asyncio
import hmac
import re
import time
from typing import NamedTuple

from dynamo.toolkit.process.workers.shared_buckets import Bucket
from dynamo_client import Database
from dynamo_ddb.auth import sigv4
from dynamo_ddb.auth.callers import Caller
from dynamo_ddb.auth.sigv4 import derive_signing_key, parse_signature, verify_signature
from dynamo_ddb.clock import now_s
from dynamo_ddb.errors import ThrottlingException, UnrecognizedClientException
from dynamo_ddb.http.messages import Request
from dynamo_ddb.workers.limits import hold_bucket

SIGNER_TTL_S = 1.0
"""Raising it delays revocations; lowering it sends the nodes more lookups."""
SIGNERS_MAX = 4096
"""Cached lookups, of unknown keys too. The oldest is dropped."""
_BEARER = re.compile(rb"Bearer (\w{1,128}):(\w{1,128})")
_BEARER_SCOPE = "00000000/none/metrics"


class _Signer(NamedTuple):
    signing_key: bytes
    caller: Caller
    per_second: int | None


class Authenticator:
    """Verifies signatures and applies each user's rate limit, in requests per gateway."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._lookups: dict[tuple[str, str], tuple[float, asyncio.Task[_Signer | None]]] = {}
        self._buckets: dict[str, Bucket] = {}
        """One for each user that has a limit."""

    async def authenticate(self, request: Request, service: str = "dynamodb") -> Caller:
        """Return the signer. Raises DynamoDBError, or Unavailable if no node answers."""
        signature = parse_signature(request, self._is_recent, service)
        lookup = self._find_lookup(signature.key_id, signature.scope)
        signer = lookup.result() if lookup.done() else await asyncio.shield(lookup)
        if signer is None:
            raise UnrecognizedClientException(
                "The security token included in the request is invalid.",
                cause=f"access key {_show_key_id(signature.key_id)} is unknown or revoked",
            )
        verify_signature(request, signature, signer.signing_key)
        if signer.per_second:
            self._charge(signer.caller.user, signer.per_second)
        return signer.caller

    async def check_bearer_token(self, request: Request) -> None:
        """Require `Authorization: Bearer ID:SECRET`, which scrapers can send; they cannot sign."""
        match = _BEARER.fullmatch(request.headers.get(b"authorization", b""))
        if match is not None:
            signer = await asyncio.shield(self._find_lookup(match[1].decode(), _BEARER_SCOPE))
            presented = derive_signing_key(match[2], _BEARER_SCOPE)
            if signer is not None and hmac.compare_digest(signer.signing_key, presented):
                return
        raise UnrecognizedClientException("Send a valid key as `Authorization: Bearer ID:SECRET`")

    def _is_recent(self, signed_s: float) -> bool:
        """A cluster on one host ignores a step of its clock for an hour, even a correction."""
        if abs(signed_s - now_s()) <= sigv4.CLOCK_SKEW_S:
            return True
        hosts = {each.host or each.node for each in self._database.view().ring.members}
        return len(hosts) == 1 and abs(signed_s - time.time()) <= sigv4.CLOCK_SKEW_S

    def _find_lookup(self, key_id: str, scope: str) -> asyncio.Task[_Signer | None]:
        now_s, key = time.monotonic(), (key_id, scope)
        cached = self._lookups.get(key)
        if cached is None or cached[0] <= now_s:
            self._lookups.pop(key, None)
            if len(self._lookups) >= SIGNERS_MAX:
                del self._lookups[next(iter(self._lookups))]
            lookup = asyncio.create_task(self._fetch_signer(key_id, scope))
            cached = self._lookups[key] = now_s + SIGNER_TTL_S, lookup
        return cached[1]

    async def _fetch_signer(self, key_id: str, scope: str) -> _Signer | None:
        found = await self._database.security.derive_signing_key(key_id, scope)
        if found is None:
            return None
        caller = Caller(found["owner"], found["grants"], key_id)
        return _Signer(found["signing_key"], caller, found["per_second"])

    def _charge(self, user: str, per_second: int) -> None:
        bucket = self._buckets.get(user)
        if bucket is None or bucket.per_second != per_second:
            bucket = self._buckets[user] = Bucket(f"user {user}", per_second)
        with hold_bucket(bucket):
            if bucket.wait_ms(time.monotonic() * 1000):
                raise ThrottlingException(
                    f"User {user} is over its rate limit of {per_second} requests per second"
                )
            bucket.tokens -= 1


def _show_key_id(text: str) -> str:
    """A misconfigured client may send a secret, which is longer, as its key id."""
    return text if len(text) <= 20 else "(malformed id)"
