"""The credentials of a connection or request, and the session of the current API call."""

import binascii
from base64 import b64decode
from contextvars import ContextVar
from dataclasses import replace

from dynamo.config import SecurityConfig
from dynamo.errors import InvalidRequest
from dynamo.model.load import Caller
from dynamo.security.access_keys import AccessKey
from dynamo.security.guard import AuthSession
from dynamo.security.principals import Credentials
from dynamo.wire import Hello, Link
from dynamo.wire.tls import CertificateIdentity

CURRENT_SESSION: ContextVar[AuthSession | None] = ContextVar("session", default=None)
"""Read by `Node.call`. Without a session, the caller is anonymous."""
CURRENT_CALLER: ContextVar[Caller | None] = ContextVar("caller", default=None)
"""For whom load reports count the node's own calls. Upkeep has none, and is not counted."""


def build_caller(address: str, program: str, user: str = "") -> Caller:
    """Describe a client without its port, which differs for each connection."""
    return Caller(address.rpartition(":")[0] or address, program, user)


def read_credentials(
    authorization: str | None,
    identity: CertificateIdentity | None,
    address: str,
    is_encrypted: bool,
) -> Credentials:
    """Return the credentials of a gRPC or HTTP request, given its `authorization` header."""
    scheme, _, key = (authorization or "").strip().partition(" ")
    if scheme.lower() == "basic":
        try:
            key = b64decode(key.strip(), validate=True).decode("latin-1")
        except binascii.Error, ValueError:
            key = ""
    if authorization and (scheme.lower() not in ("basic", "bearer") or not key):
        problem = "the authorization header is malformed; send `Bearer ID:SECRET`"
        return Credentials(address=address, problem=problem)
    return _build_credentials(key, identity, address, is_encrypted)


def read_link_credentials(link: Link, hello: Hello) -> Credentials:
    """Return the credentials of a native connection. Only a node may speak for another user."""
    credentials = _build_credentials(
        hello.access_key, link.identity, link.address, link.is_encrypted
    )
    if credentials.node and hello.relayed_user is not None:
        address = f"relayed by {credentials.node}"
        return replace(credentials, user=hello.relayed_user, node="", address=address)
    return credentials


def speak_for(hello: Hello, credentials: Credentials, security: SecurityConfig) -> Hello:
    """Return the handshake with which a node connects to a member on a caller's behalf."""
    is_always_encrypted = security.tls is not None and security.tls.mode == "required"
    access_key = credentials.access_key if is_always_encrypted else ""
    return hello._replace(relayed_user=credentials.user, access_key=access_key)


def _build_credentials(
    key: str, identity: CertificateIdentity | None, address: str, is_encrypted: bool
) -> Credentials:
    if key and not is_encrypted:
        problem = "the access key was sent without TLS; revoke it, and connect with TLS"
        return Credentials(address=address, problem=problem)
    try:  # `speak_for` must pass on only a key, never another service's token.
        key = key and AccessKey.parse(key).reveal()
    except InvalidRequest as error:
        return Credentials(address=address, problem=str(error))
    name = "" if identity is None else identity.name
    if identity is not None and identity.role == "node":
        return Credentials(node=name, access_key=key, address=address)
    return Credentials(user=name, access_key=key, address=address)
