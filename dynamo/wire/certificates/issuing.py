"""Build and sign X.509 certificates. Keys are ECDSA P-256, which every TLS library accepts."""

import ipaddress
import re
import secrets
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519
from cryptography.hazmat.primitives.asymmetric.types import CertificateIssuerPrivateKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from dynamo.errors import InvalidCertificate
from dynamo.toolkit.process import real_time
from dynamo.wire.tls.identity import NODE_URI

BACKDATE = timedelta(hours=1)
"""Makes a new certificate valid on a host whose clock is behind."""

_HOST = re.compile(r"(\*\.)?[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")


class KeyPair(NamedTuple):
    """A certificate and its private key."""

    certificate: x509.Certificate
    key: CertificateIssuerPrivateKeyTypes


def issue_ca(days: float) -> KeyPair:
    """Return a self-signed CA. Its name is unique, so that two CAs can be trusted together."""
    return _issue(None, f"dynamo-kv CA {secrets.token_hex(4)}", days, [])


def issue_node(ca: KeyPair, name: str, hosts: Iterable[str], days: float) -> KeyPair:
    """Return a certificate with which a node both serves and dials. Raises InvalidCertificate."""
    names = [x509.UniformResourceIdentifier(NODE_URI + name), *map(_parse_host, hosts)]
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    alternatives = x509.SubjectAlternativeName(dict.fromkeys(names))
    return _issue(ca, name, days, [alternatives, x509.ExtendedKeyUsage(usages)])


def issue_client(ca: KeyPair, name: str, days: float) -> KeyPair:
    """Return a certificate whose common name is the user's name."""
    return _issue(ca, name, days, [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH])])


def _issue(
    ca: KeyPair | None, name: str, days: float, extensions: list[x509.ExtensionType]
) -> KeyPair:
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    signer, is_ca = key if ca is None else ca.key, ca is None
    now = datetime.fromtimestamp(real_time.time(), UTC)
    expiry = now + timedelta(days=days)
    if ca is not None:
        expiry = min(expiry, ca.certificate.not_valid_after_utc)
    usage = x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject if ca is None else ca.certificate.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, expiry) - BACKDATE)
        .not_valid_after(expiry)
        .add_extension(x509.BasicConstraints(is_ca, 0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    for extension in extensions if ca is None else [*extensions, _authority_key_id(ca)]:
        builder = builder.add_extension(extension, critical=False)
    has_own_hash = isinstance(signer, ed25519.Ed25519PrivateKey | ed448.Ed448PrivateKey)
    return KeyPair(builder.sign(signer, None if has_own_hash else hashes.SHA256()), key)


def _authority_key_id(ca: KeyPair) -> x509.AuthorityKeyIdentifier:
    """Repeat the CA's own key id if it has one: another tool may have derived it differently."""
    try:
        own = ca.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(ca.key.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)


def normalize_host(host: str) -> str:
    """Return a host as a certificate lists it. Raises InvalidCertificate."""
    return str(_parse_host(host).value)


def _parse_host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]").partition("%")[0]))
    except ValueError:
        pass
    try:
        name = host.removesuffix(".").encode("idna").decode().lower()
    except UnicodeError:
        name = ""
    if not _HOST.fullmatch(name):
        raise InvalidCertificate(f"{host!r} is not a host name or IP address; omit any port")
    return x509.DNSName(name)
