"""A node's TLS: the contexts of its three listeners, checked on loading and reloaded on change."""

import asyncio
import ssl
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Literal

import structlog

from dynamo.config import SecurityConfig, TlsConfig
from dynamo.errors import InvalidCertificate, TlsFailed
from dynamo.model.workers import node_of
from dynamo.toolkit.process import real_time as time
from dynamo.wire.endpoints import Wrapper
from dynamo.wire.tls import Credentials, Tls, identity_from
from dynamo.wire.tls.credentials import build_context
from dynamo.wire.tls.errors import describe_rejection, translate
from dynamo.wire.tls.identity import ANY_NODE, NODE_URI
from dynamo.wire.tls.transport import TlsProtocol
from dynamo_node.runtime.directory import CannotStart

Port = Literal["native", "grpc", "http"]

RELOAD_INTERVAL_S = 1.0
EXPIRY_WARNING_DAYS = 30
DAY_S = 86_400

log = structlog.get_logger()


class NodeCredentials(Credentials):
    """The contexts with which a node dials and accepts. Raises InvalidCertificate."""

    expiry: dict[str, float]
    """The Unix time at which the `node` certificate and the first `ca` certificate expire."""
    trusted: frozenset[bytes]
    """The CA certificates, in DER format."""
    is_for_any_node: bool

    def __init__(self, security: SecurityConfig, name: str) -> None:
        assert security.tls is not None, "the caller checks that TLS is configured"
        self.allows_plaintext = security.tls.mode == "optional"
        self._name, self._requires_certificates = name, security.requires_client_certificates
        super().__init__(node_files(security.tls, name))

    def dial_context(self) -> ssl.SSLContext:
        """Return the current context; only `NodeTls.watch` reloads, so that it sees each change."""
        return self._dial_context

    def accept_context(self, port: Port) -> ssl.SSLContext:
        """Return the context for a new connection to one of the listeners."""
        return self._accept_contexts[port]

    def _load(self) -> None:
        dialing = build_context(self.files, is_server=False)
        ports: tuple[Port, ...] = ("native", "grpc", "http")
        accepting = {port: build_context(self.files, is_server=True) for port in ports}
        certificate = self._verify_own(dialing, accepting["native"])
        accepting["grpc"].set_alpn_protocols(["h2"])
        accepting["http"].set_alpn_protocols(["http/1.1"])
        for port, context in accepting.items():
            # Health probes have no certificate, so the HTTP server checks each request instead.
            if port == "http" or not self._requires_certificates:
                context.verify_mode = ssl.CERT_OPTIONAL
        self._dial_context, self._accept_contexts = dialing, accepting
        self.trusted = frozenset(dialing.get_ca_certs(binary_form=True))
        self.expiry = {"node": _expiry_of(certificate)}
        if authorities := dialing.get_ca_certs():
            self.expiry["ca"] = min(map(_expiry_of, authorities))

    def _verify_own(self, dialing: ssl.SSLContext, accepting: ssl.SSLContext) -> dict[str, Any]:
        """Return this node's certificate if a peer with the same CA file would accept it."""
        cert = self.files.cert
        try:
            certificate = _shake_hands(dialing, accepting)
        except ssl.SSLCertVerificationError as error:
            raise InvalidCertificate(
                f"the certificate {cert} {describe_rejection(error)}"
            ) from None
        except ssl.SSLError as error:
            raise InvalidCertificate(f"{cert} cannot be used: {translate(error)}") from None
        except ValueError:
            raise InvalidCertificate(f"{cert} has a malformed name; reissue it") from None
        identity = identity_from(certificate)
        if identity is None or not identity.is_node(self._name):
            raise InvalidCertificate(
                f"{cert} is the certificate of {identity}, not of node {self._name!r}; "
                f"it needs the subject alternative name URI:{NODE_URI}{self._name}"
            )
        self.is_for_any_node = ANY_NODE in identity.nodes
        return certificate


class NodeTls:
    """Secures a node's connections, and closes them when a CA is no longer trusted."""

    def __init__(self, credentials: NodeCredentials) -> None:
        self.credentials = credentials
        self.reload_error = ""
        """Why the files on disk are not in use; empty if they are."""
        self._next_warning_s = 0.0

    @classmethod
    def load(cls, security: SecurityConfig, name: str) -> NodeTls | None:
        """Return None if TLS is not configured. Raises CannotStart."""
        try:
            return None if security.tls is None else cls(NodeCredentials(security, name))
        except InvalidCertificate as error:
            raise CannotStart(str(error)) from None

    def wrapper(self, port: Port) -> Wrapper:
        """Return `accept` for one listener."""
        return partial(self.accept, port=port)

    def accept(self, protocol: asyncio.Protocol, port: Port) -> asyncio.Protocol:
        """Wrap the protocol of a connection that a listener has accepted."""
        return TlsProtocol(
            protocol,
            self.credentials.accept_context(port),
            is_server=True,
            allows_plaintext=self.credentials.allows_plaintext,
            among=self.credentials.connections,
        )

    async def watch(self) -> None:
        """Reload changed files and warn of expiry until cancelled."""
        while True:
            self._warn_of_expiry()
            await asyncio.sleep(RELOAD_INTERVAL_S)
            self.reload()

    def reload(self) -> None:
        """Use changed files for new connections, unless they are invalid."""
        trusted = self.credentials.trusted
        try:
            has_changed = self.credentials.reload()
        except InvalidCertificate as error:
            if str(error) != self.reload_error:
                log.error("keeping the previous certificates", reason=str(error))
            self.reload_error = str(error)
            return
        self.reload_error = ""
        if has_changed:
            log.info("certificates reloaded")
            self._next_warning_s = 0.0
        if trusted - self.credentials.trusted:
            # Otherwise the holder of a stolen certificate could stay connected for ever.
            for connection in list(self.credentials.connections):
                if not connection.is_plaintext:
                    connection.end(TlsFailed("a CA was removed; reconnect"))

    def _warn_of_expiry(self) -> None:
        now_s = time.time()
        if now_s < self._next_warning_s:
            return
        self._next_warning_s = now_s + DAY_S
        for which, expiry_s in self.credentials.expiry.items():
            days = (expiry_s - now_s) / DAY_S
            if days < EXPIRY_WARNING_DAYS:
                log.warning("a certificate expires soon", certificate=which, days=round(days, 1))


def credentials_of(tls: NodeTls | None) -> NodeCredentials | None:
    """Return the credentials with which a node dials, if it has TLS."""
    return None if tls is None else tls.credentials


def node_files(config: TlsConfig, name: str) -> Tls:
    """Return the paths of a node's certificate files, which its workers share."""
    paths = (Path(config.directory, file) for file in (config.ca, config.cert, config.key))
    return Tls(*(str(path).replace("{name}", node_of(name)) for path in paths))


def _shake_hands(dialing: ssl.SSLContext, accepting: ssl.SSLContext) -> dict[str, Any]:
    """Run a handshake in memory, and return the acceptor's certificate."""
    forth, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client, server = dialing.wrap_bio(back, forth), accepting.wrap_bio(forth, back, True)
    for side in (client, server):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()
    return dict(client.getpeercert() or {})


def _expiry_of(certificate: dict[str, Any]) -> float:
    return float(ssl.cert_time_to_seconds(certificate["notAfter"]))
