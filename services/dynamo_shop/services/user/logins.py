"""Logins: a session plus a family of refresh tokens, of which only the newest is valid.

    refresh token   SESSION_ID.FAMILY_SECRET.SECRET
    shop_login      SHA-256 of the session id -> family

An older token of a family was either stolen or used by a thief first, so presenting it revokes the
session (RFC 9700, section 4.14). The family's secret proves that a token was issued: the session id
alone does not, because every access token shows it.
"""

import hmac
import secrets
from typing import NamedTuple

from dynamo_client import Conflict
from dynamo_protos.shop import session_pb2, session_pb2_grpc, user_pb2
from dynamo_shop.domain.crypto.access_tokens import LIFETIME_S, TokenSigner
from dynamo_shop.domain.errors import FailedPrecondition, PeerFailed
from dynamo_shop.domain.ids import hash_text
from dynamo_shop.domain.json_messages import get_enum_names
from dynamo_shop.runtime.failures import PERMANENT_CODES
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.user.accounts import Accounts
from dynamo_shop.services.user.logic import Account
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.deadline import Deadline

FAMILIES = TableSpec("shop_login", "strong", {"ttl": "30d"})
SIGNING_KEY = "service:token-signing"
"""The name of the vault's data key that signs access tokens."""


class _Family(NamedTuple):
    user_id: str
    secret_hash: bytes
    password_stamp: bytes
    """Identifies the password used, which ends a login that raced with a password change."""
    rotates: bool
    family_secret_hash: bytes = b""


class Logins:
    def __init__(self, host: ServiceHost, accounts: Accounts) -> None:
        self._accounts, self._wall_ms = accounts, host.wall_ms
        self._families = host.tables.strong(FAMILIES.name)
        self._sessions = host.peers.stub("session", session_pb2_grpc.SessionServiceStub)
        self._signer: TokenSigner | None = None

    async def load_signer(self, deadline: Deadline) -> TokenSigner:
        if self._signer is None:
            seed = await self._accounts.fetch_key(SIGNING_KEY, deadline, create=True)
            self._signer = TokenSigner(seed)
        return self._signer

    async def start(
        self, user_id: str, account: Account, rotates: bool, deadline: Deadline
    ) -> user_pb2.Tokens:
        signer, family_secret = await self.load_signer(deadline), secrets.token_urlsafe(16)
        secret = _generate_secret(family_secret)
        request = session_pb2.CreateSessionRequest(user_id=user_id)
        session = await call_peer(self._sessions.Create, request, deadline.left_ms())
        family = _Family(
            user_id,
            hash_text(secret),
            hash_text(account.password_hash),
            rotates,
            hash_text(family_secret),
        )
        key = hash_text(session.session_id)
        await self._families.put(key, list(family), timeout_ms=deadline.left_ms())
        # Read again: a RevokeAll from before the session's creation does not end it.
        account = await self._read_account(family, session.session_id, deadline)
        return self._issue(signer, user_id, account, session.session_id, secret)

    async def refresh(self, token: str, deadline: Deadline) -> user_pb2.Tokens:
        """Raises FailedPrecondition. Rotation comes last, so most failures keep the token valid."""
        session_id, _, secret = token.partition(".")
        item = await self._families.get(hash_text(session_id), timeout_ms=deadline.left_ms())
        if not item.found:
            raise _session_ended()
        family, family_secret = _Family(*item.value), secret.partition(".")[0]
        if not hmac.compare_digest(family.family_secret_hash, hash_text(family_secret)):
            raise _session_ended()
        if not hmac.compare_digest(family.secret_hash, hash_text(secret)):
            raise await self._revoke(session_id, deadline)
        account = await self._read_account(family, session_id, deadline)
        signer = await self.load_signer(deadline)
        try:
            touch = session_pb2.TouchSessionRequest(session_id=session_id)
            await call_peer(self._sessions.Touch, touch, deadline.left_ms())
        except PeerFailed as error:
            raise (_session_ended() if error.code in PERMANENT_CODES else error) from None
        if family.rotates:
            secret = _generate_secret(family_secret)
            try:
                await self._families.put(
                    hash_text(session_id),
                    list(family._replace(secret_hash=hash_text(secret))),
                    if_version=item.version,
                    timeout_ms=deadline.left_ms(),
                )
            except Conflict:
                raise await self._revoke(session_id, deadline) from None
        return self._issue(signer, family.user_id, account, session_id, secret)

    async def end_all(self, user_id: str, deadline: Deadline) -> None:
        request = session_pb2.RevokeAllRequest(user_id=user_id)
        await call_peer(self._sessions.RevokeAll, request, deadline.left_ms())

    async def _read_account(self, family: _Family, session_id: str, deadline: Deadline) -> Account:
        account = await self._accounts.find(family.user_id, deadline)
        if account is None or hash_text(account.password_hash) != family.password_stamp:
            raise await self._revoke(session_id, deadline)
        return account

    async def _revoke(self, session_id: str, deadline: Deadline) -> FailedPrecondition:
        """End a login and return the error to raise."""
        request = session_pb2.RevokeSessionRequest(session_id=session_id)
        try:
            await call_peer(self._sessions.Revoke, request, deadline.left_ms())
        except PeerFailed as error:
            if error.code != "NOT_FOUND":
                raise
        await self._families.delete(hash_text(session_id), timeout_ms=deadline.left_ms())
        return _session_ended()

    def _issue(
        self, signer: TokenSigner, user_id: str, account: Account, session_id: str, secret: str
    ) -> user_pb2.Tokens:
        roles = [get_enum_names(user_pb2.Role.DESCRIPTOR)[role] for role in account.roles]
        return user_pb2.Tokens(
            user_id=user_id,
            access_token=signer.sign(user_id, session_id, roles, self._wall_ms()),
            expires_in_s=LIFETIME_S,
            refresh_token=f"{session_id}.{secret}",
        )


def _generate_secret(family_secret: str) -> str:
    return f"{family_secret}.{secrets.token_urlsafe()}"


def _session_ended() -> FailedPrecondition:
    return FailedPrecondition(
        "SESSION_ENDED", "the refresh token is invalid, or its session has ended; sign in again"
    )
