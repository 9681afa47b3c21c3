"""A server's certificate from a private CA, as `openssl req -x509` creates one."""

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def create_certificate(file: Path) -> ssl.SSLContext:
    """The file also has the issuer's certificate, with no extension but the basic constraints."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name, day = x509.Name.from_rfc4514_string("CN=server"), timedelta(days=1)
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])
    issuer, issuer_key = x509.Name.from_rfc4514_string("CN=ca"), ec.generate_private_key(key.curve)
    builder = x509.CertificateBuilder(issuer, name, key.public_key(), 1, now - day, now + day)
    certificate = builder.add_extension(names, critical=False).sign(issuer_key, hashes.SHA256())
    root = x509.CertificateBuilder(issuer, issuer, issuer_key.public_key(), 2, now - day, now + day)
    root = root.add_extension(x509.BasicConstraints(True, None), critical=True)
    authority = root.sign(issuer_key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(
        pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    file.write_bytes(certificate.public_bytes(pem) + authority.public_bytes(pem) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)
    return context
