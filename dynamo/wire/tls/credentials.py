"""Load certificate files into SSL contexts, and load them again when they change."""

import asyncio
import os
import ssl
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from dynamo.errors import InvalidCertificate
from dynamo.wire.tls.errors import describe_reason
from dynamo.wire.tls.transport import TlsProtocol

PEM_BYTES_MAX: Final = 4 << 20


@dataclass(frozen=True)
class Tls:
    """The PEM files of one side of a TLS connection.

    `ca`: the CA certificates to trust.
    `cert`: this side's certificate, followed by any intermediates.
    `key`: its private key. The default is `cert` with the suffix `.key`, or else `cert` itself.
    """

    ca: str | os.PathLike[str]
    cert: str | os.PathLike[str] | None = None
    key: str | os.PathLike[str] | None = None

    def __post_init__(self) -> None:
        for name, path in vars(self).items():
            is_omitted = path is None and name != "ca"
            if not is_omitted and not (path and isinstance(path, str | os.PathLike)):
                kind = "empty" if path == "" else f"a {type(path).__name__}"
                raise InvalidCertificate(f"the TLS {name} is {kind}; pass the path of a PEM file")
            if isinstance(path, str) and "-----BEGIN" in path:  # It may be a key: do not show it.
                raise InvalidCertificate(f"the TLS {name} is PEM text; pass the path of a file")
        if self.key is not None and self.cert is None:
            raise InvalidCertificate(f"the TLS key {self.key} has no certificate; pass both")

    @classmethod
    def from_options(cls, ca: str | None, cert: str | None, key: str | None) -> Tls | None:
        """Return None if no file is given. Raises InvalidCertificate."""
        if ca:
            return cls(ca, cert or None, key or None)
        if cert or key:
            raise InvalidCertificate(
                "a TLS certificate or key is given without a CA; set --tls-ca or DYNAMO_TLS_CA"
            )
        return None

    @classmethod
    def from_environment(cls) -> Tls | None:
        """Read DYNAMO_TLS_CA, DYNAMO_TLS_CERT and DYNAMO_TLS_KEY."""
        return cls.from_options(*(os.getenv(f"DYNAMO_TLS_{end}") for end in ("CA", "CERT", "KEY")))

    def environment(self) -> dict[str, str]:
        """Return the variables from which `from_environment` builds this value."""
        given = {name: path for name, path in vars(self).items() if path is not None}
        return {f"DYNAMO_TLS_{name.upper()}": os.fspath(path) for name, path in given.items()}

    def key_file(self) -> Path | None:
        """Return the file that holds the private key, if there is a certificate."""
        if self.cert is None:
            return None
        if self.key is not None:
            return Path(self.key)
        beside = Path(os.path.splitext(self.cert)[0] + ".key")
        return beside if os.path.lexists(beside) else Path(self.cert)


class Credentials:
    """The context with which a process dials nodes. Raises InvalidCertificate."""

    allows_plaintext = False
    """Whether a dial falls back to plaintext if the node has no TLS."""

    def __init__(self, files: Tls) -> None:
        self.files = files
        self.connections: set[TlsProtocol] = set()
        self._loaded_versions = self._file_versions()
        self._load()

    def dial(self, protocol: asyncio.Protocol) -> asyncio.Protocol:
        """Wrap the protocol of a connection to a node."""
        return TlsProtocol(protocol, self.dial_context(), is_server=False, among=self.connections)

    def dial_context(self) -> ssl.SSLContext:
        """Return the context of the latest usable files."""
        with suppress(InvalidCertificate):  # A renewal may be half written.
            self.reload()
        return self._dial_context

    def reload(self) -> bool:
        """Load the files if they changed, and return whether they did.

        Raises InvalidCertificate, in which case the previous contexts stay in use.
        """
        versions = self._file_versions()
        if versions == self._loaded_versions:
            return False
        self._load()
        self._loaded_versions = versions
        return True

    def _load(self) -> None:
        self._dial_context = build_context(self.files, is_server=False)

    def _file_versions(self) -> list[object]:
        versions: list[object] = []
        for path in (self.files.ca, self.files.cert, self.files.key_file()):
            with suppress(OSError, ValueError):
                status = os.stat(path or "")
                versions.append((status.st_ino, status.st_ctime_ns, status.st_size))
        return versions


def build_context(files: Tls, *, is_server: bool) -> ssl.SSLContext:
    """Return a context that requires a certificate from `files.ca`. Raises InvalidCertificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False  # Addresses change; the dialer checks the node's URI instead.
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    context.minimum_version = ssl.TLSVersion.TLSv1_2 if is_server else ssl.TLSVersion.TLSv1_3
    if is_server:
        context.num_tickets = 0  # A resumed session would skip the check of its certificate.
    _load_certificates(context, Path(files.ca), "CA file")
    if files.cert is not None and (key := files.key_file()) is not None:
        _load_own(context, Path(files.cert), key)
    return context


def _load_certificates(context: ssl.SSLContext, file: Path, what: str) -> None:
    _require_pem(file, what, b"CERTIFICATE")
    try:
        context.load_verify_locations(file)
    except OSError:
        raise InvalidCertificate(f"the {what} {file} is damaged; copy it again") from None


def _load_own(context: ssl.SSLContext, cert: Path, key: Path) -> None:
    def refuse_passphrase() -> NoReturn:  # OpenSSL would otherwise prompt on the terminal.
        raise InvalidCertificate(
            f"the key file {key} has a passphrase; remove it with `openssl pkey`"
        )

    _load_certificates(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), cert, "certificate file")
    _require_pem(key, "key file", b"PRIVATE KEY")
    try:
        context.load_cert_chain(cert, key, refuse_passphrase)
    except ssl.SSLError as error:
        if error.reason in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            problem = f"the key {key} does not match the certificate {cert}; use its own key"
        elif error.reason:
            problem = f"{cert} cannot be used: {describe_reason(error)}; issue a new certificate"
        else:
            problem = f"the key file {key} is damaged; copy it again"
        raise InvalidCertificate(problem) from None
    except OSError as error:
        raise InvalidCertificate(f"{cert} or {key} cannot be read: {error.strerror}") from None


def _require_pem(file: Path, what: str, label: bytes) -> None:
    try:
        if file.exists() and not file.is_file():  # A pipe would block, and cannot be read twice.
            raise InvalidCertificate(f"the {what} {file} is not a regular file; check the path")
        with file.open("rb") as opened:
            content = opened.read(PEM_BYTES_MAX)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", error)
        raise InvalidCertificate(
            f"the {what} {file} cannot be read: {reason}; check the path and permissions"
        ) from None
    if label + b"-----" not in content:
        raise InvalidCertificate(
            f"the {what} {file} has no {label.decode().lower()} in PEM format; "
            "check the path, or convert the file with openssl"
        )
