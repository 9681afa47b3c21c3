"""The files of a certificate directory.

    ca.crt                  the trusted CAs; the one that matches ca.key signs
    ca.key                  needed only to issue certificates
    node.NAME.crt, .key     node.crt and node.key for the name `*`
    client.NAME.crt, .key

Keys are readable only by their owner. Files are replaced atomically, and a node keeps its previous
pair until the key and the certificate match.
"""

import os
import re
from collections.abc import Container, Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple, cast

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from dynamo.config import NodeConfig
from dynamo.errors import InvalidCertificate
from dynamo.toolkit.process import real_time
from dynamo.toolkit.process.files import (
    create_directory,
    create_private_file,
    replace_private_file,
    write_atomically,
)
from dynamo.wire.certificates.issuing import (
    KeyPair,
    issue_ca,
    issue_client,
    issue_node,
    normalize_host,
)
from dynamo.wire.tls import Tls, identity_from
from dynamo.wire.tls.identity import ANY_NODE

CA_DAYS = 3650
CERTIFICATE_DAYS = 365
RENEWAL = timedelta(days=30)
"""A certificate that expires within this time is due for renewal."""
ROOT_USER = "root"
LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
CLUSTER_HOST = "nodes.dynamo.internal"
"""A host name in every node's certificate, because a gRPC channel checks all its nodes against one
name. It needs no DNS record. The CA tells clusters apart, and native links check the node's URI."""

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")


class CertificateSummary(NamedTuple):
    """One certificate of a directory."""

    file: str
    role: str
    """`ca`, `node` or `client`."""
    name: str
    hosts: tuple[str, ...]
    expires: datetime


class CertificateDirectory:
    """Issues certificates. Its methods raise InvalidCertificate or OSError."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = Path(path)
        self.ca = self.path / "ca.crt"

    def node_files(self, name: str) -> Tls:
        """Return the paths of a node's files, which may not exist."""
        return self._files("node" if name == ANY_NODE else f"node.{_check_name(name)}")

    def client_files(self, name: str = ROOT_USER) -> Tls:
        """Return the paths of a client's files, which may not exist."""
        return self._files(f"client.{_check_name(name)}")

    def create_ca(self, days: float = CA_DAYS, *, rotate: bool = False) -> Path:
        """Create the CA. With `rotate`, add a new signing CA and keep trusting the old ones."""
        if self.ca.exists() and not rotate:
            raise InvalidCertificate(f"{self.ca} exists; add a new CA to it with --rotate")
        key = self.path / "ca.key"
        if key.exists() and not rotate:
            raise InvalidCertificate(f"{key} exists without {self.ca}; restore or remove it")
        older = _read_certificates(self.ca) if rotate else []
        ca = issue_ca(days)
        create_directory(self.path)
        self._write_authorities([ca.certificate, *older])
        _write_key(key, ca)
        return self.ca

    def retire_old_cas(self) -> int:
        """Trust only the signing CA from now on, and return the number of CAs removed."""
        signing, count = self._load_ca().certificate, len(_read_certificates(self.ca))
        for file in self._leaf_files():
            if not _is_signed_by(_read_certificates(file)[0], signing):
                raise InvalidCertificate(
                    f"{file} is signed by an old CA; renew it with --force, or remove it"
                )
        self._write_authorities([signing])
        return count - 1

    def create_node(
        self,
        name: str,
        hosts: Iterable[str] = (),
        days: float = CERTIFICATE_DAYS,
        *,
        force: bool = False,
    ) -> Tls:
        """Issue a node's certificate for `hosts`, CLUSTER_HOST, loopback and its earlier hosts."""
        files = self.node_files(name)
        all_hosts = [*hosts, CLUSTER_HOST, *LOOPBACK_HOSTS]
        with suppress(InvalidCertificate):
            all_hosts += _summarize_file(Path(str(files.cert)))[0].hosts
        return _write(files, issue_node(self._load_ca(), name, all_hosts, days), force)

    def create_client(
        self, name: str, days: float = CERTIFICATE_DAYS, *, force: bool = False
    ) -> Tls:
        """Issue the certificate of the user `name`."""
        files = self.client_files(name)
        return _write(files, issue_client(self._load_ca(), name, days), force)

    def initialize(self, nodes: Iterable[NodeConfig], *, force: bool = False) -> list[Path]:
        """Create what is missing of the CA, the nodes' certificates and the client `root`.

        These certificates are renewed near their expiry, with `force`, or if they lack their node's
        address or CLUSTER_HOST. Returns the new ones.
        """
        created = [] if self.ca.exists() else [self.create_ca()]
        for node in nodes:
            if force or self._is_due(self.node_files(node.name)) or self._lacks_address(node):
                days = _choose_days(Path(str(self.node_files(node.name).cert)), force)
                files = self.create_node(node.name, [node.address], days, force=True)
                created.append(Path(str(files.cert)))
        if force or self._is_due(self.client_files()):
            created.append(Path(str(self.create_client(ROOT_USER, force=True).cert)))
        return created

    def renew(self, *, force: bool = False, skip: Container[Path] = ()) -> list[Path]:
        """Renew the certificates that expire soon or lack CLUSTER_HOST, or with `force` all.

        Each keeps its holder and hosts, and gets a new key. Returns the renewed files.
        """
        renewed = []
        for file, holder in self.find_holders().items():
            if file not in skip and (force or self._is_due(self._files(file.stem))):
                create = self.create_node if holder.role == "node" else self.create_client
                create(holder.name, days=_choose_days(file, force), force=True)
                renewed.append(file)
        return renewed

    def find_holders(self) -> dict[Path, CertificateSummary]:
        """Return the node and client certificates whose files are named after their holders."""
        found = {}
        for file in self._leaf_files():
            if file.name.startswith(("node.", "client.")):
                holder = _summarize_file(file)[0]
                if file.stem == f"{holder.role}.{holder.name}".removesuffix(f".{ANY_NODE}"):
                    found[file] = holder
        return found

    def list_other_files(self) -> list[Path]:
        """Return the certificate files that `renew` leaves alone, apart from the CA."""
        return sorted(self._leaf_files() - self.find_holders().keys())

    def summarize(self) -> list[CertificateSummary]:
        """Describe every CA, then the first certificate of each other file."""
        return [*_summarize_file(self.ca), *(_summarize_file(f)[0] for f in self._leaf_files())]

    def _is_due(self, files: Tls) -> bool:
        file = Path(str(files.cert))
        if not file.exists():
            return True
        holder = _summarize_file(file)[0]
        if holder.expires < datetime.fromtimestamp(real_time.time(), UTC) + RENEWAL:
            return True
        # Such a certificate still works, so it must not stop a cluster whose CA key is elsewhere.
        return holder.role == "node" and CLUSTER_HOST not in holder.hosts and self._has_issued(file)

    def _has_issued(self, file: Path) -> bool:
        try:
            return _is_signed_by(_read_certificates(file)[0], self._load_ca().certificate)
        except InvalidCertificate, OSError:
            return False

    def _lacks_address(self, node: NodeConfig) -> bool:
        file = Path(str(self.node_files(node.name).cert))
        return normalize_host(node.address) not in _summarize_file(file)[0].hosts

    def _files(self, stem: str) -> Tls:
        return Tls(self.ca, self.path / f"{stem}.crt", self.path / f"{stem}.key")

    def _leaf_files(self) -> list[Path]:
        return sorted(set(self.path.glob("*.crt")) - {self.ca})

    def _write_authorities(self, certificates: list[x509.Certificate]) -> None:
        write_atomically(self.ca, "".join(map(_encode, certificates)))

    def _load_ca(self) -> KeyPair:
        file = self.path / "ca.key"
        if not file.exists():
            raise InvalidCertificate(
                f"{file} does not exist; set --dir (data/certs after `up --secure`), "
                "or run `dynamo-node certs create-ca` for a new cluster"
            )
        try:
            key = serialization.load_pem_private_key(file.read_bytes(), None)
        except ValueError, TypeError, UnsupportedAlgorithm:
            raise InvalidCertificate(f"{file} is not a PEM key without a passphrase") from None
        for certificate in _read_certificates(self.ca):
            if certificate.public_key() == key.public_key():
                if certificate.not_valid_after_utc <= datetime.fromtimestamp(real_time.time(), UTC):
                    raise InvalidCertificate(
                        f"the CA in {self.ca} has expired; run `certs create-ca --rotate`"
                    )
                return KeyPair(certificate, cast(CertificateIssuerPrivateKeyTypes, key))
        raise InvalidCertificate(f"{file} matches no certificate in {self.ca}; restore the pair")


def _choose_days(file: Path, force: bool) -> float:
    """Return the validity of a file's successor. Adding a host name must not shorten it."""
    if force or not file.exists():
        return CERTIFICATE_DAYS
    left = _summarize_file(file)[0].expires - datetime.fromtimestamp(real_time.time(), UTC)
    return max(CERTIFICATE_DAYS, left / timedelta(days=1))


def _check_name(name: str) -> str:
    if not _NAME.fullmatch(name):
        raise InvalidCertificate(
            f"the name {name!r} must be 1 to 64 letters, digits, `.`, `_`, `@` or `-`, "
            "and start with a letter or digit"
        )
    return name


def _is_signed_by(certificate: x509.Certificate, ca: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _write(files: Tls, pair: KeyPair, force: bool) -> Tls:
    cert = Path(str(files.cert))
    if cert.exists() and not force:
        raise InvalidCertificate(f"{cert} exists; renew it with --force")
    _write_key(Path(str(files.key)), pair)
    write_atomically(cert, _encode(pair.certificate))
    return files


def _write_key(file: Path, pair: KeyPair) -> None:
    pem = pair.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    (replace_private_file if file.exists() else create_private_file)(file, pem)


def _encode(certificate: x509.Certificate) -> str:
    return certificate.public_bytes(Encoding.PEM).decode()


def _read_certificates(file: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(file.read_bytes())
    except OSError as error:
        raise InvalidCertificate(f"{file} cannot be read: {error.strerror}; check --dir") from None
    except ValueError, x509.InvalidVersion:
        raise InvalidCertificate(f"{file} is not a PEM certificate; replace it") from None


def _summarize_file(file: Path) -> list[CertificateSummary]:
    try:
        return [_summarize(file, certificate) for certificate in _read_certificates(file)]
    except ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        raise InvalidCertificate(f"{file} has a malformed certificate; replace it") from None


def _summarize(file: Path, certificate: x509.Certificate) -> CertificateSummary:
    values = [extension.value for extension in certificate.extensions]
    names = [name for v in values if isinstance(v, x509.SubjectAlternativeName) for name in v]
    uris = [("URI", n.value) for n in names if isinstance(n, x509.UniformResourceIdentifier)]
    common = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    subject = [[("commonName", attribute.value)] for attribute in common]
    identity = identity_from({"subject": subject, "subjectAltName": uris})
    assert identity is not None, "the mapping is not empty"
    is_ca = any(isinstance(value, x509.BasicConstraints) and value.ca for value in values)
    return CertificateSummary(
        file.name,
        "ca" if is_ca else identity.role,
        identity.name,
        tuple(str(n.value) for n in names if isinstance(n, x509.DNSName | x509.IPAddress)),
        certificate.not_valid_after_utc,
    )
