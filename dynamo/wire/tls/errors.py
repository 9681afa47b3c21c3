"""Translate OpenSSL's errors into a cause and a remedy."""

import ssl
from typing import Final

from dynamo.errors import TlsFailed

TLS_REQUIRED: Final = "this port requires TLS"
"""In the refusal of a plaintext connection. A wire value: do not reword it."""

_UNKNOWN_CA: Final = "is not signed by a trusted CA; use the cluster's CA file on both sides"

_VERIFY_CODES: Final = {
    2: _UNKNOWN_CA,
    7: _UNKNOWN_CA,
    9: "or its CA is not valid yet; check the clocks",
    10: "or its CA has expired; renew it",
    18: _UNKNOWN_CA,
    19: _UNKNOWN_CA,
    20: _UNKNOWN_CA,
    21: _UNKNOWN_CA,
    26: "has the wrong extended key usage; clients need clientAuth, nodes also serverAuth",
}
"""By OpenSSL's X509_V_ERR number."""

_REJECTED: Final = "the other side rejected our certificate: it"

_REASONS: Final = {
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": (
        "the node requires a client certificate; pass one with --tls-cert or Tls(ca, cert)"
    ),
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": (
        "the client sent no certificate; give it one (a node can waive that with "
        "security.tls.client_certificates)"
    ),
    "TLSV1_ALERT_UNKNOWN_CA": f"{_REJECTED} {_UNKNOWN_CA}",
    "TLSV1_ALERT_DECRYPT_ERROR": f"{_REJECTED} {_UNKNOWN_CA}",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": f"{_REJECTED} {_VERIFY_CODES[10]}",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": f"{_REJECTED} {_VERIFY_CODES[26]}",
    "SSLV3_ALERT_BAD_CERTIFICATE": f"{_REJECTED} is malformed or not valid yet; check the clocks",
    "UNSUPPORTED_PROTOCOL": "the other side's TLS version is too old; use TLS 1.2 or 1.3",
}


class PeerWithoutTls(TlsFailed):
    """The dialed node answered the TLS handshake in plaintext."""


def describe_rejection(error: ssl.SSLCertVerificationError) -> str:
    """Return what is wrong with a certificate, as a phrase that follows its name."""
    return _VERIFY_CODES.get(error.verify_code, f"is invalid: {error.verify_message}")


def describe_reason(error: ssl.SSLError) -> str:
    """Return OpenSSL's reason in plain words."""
    return (getattr(error, "reason", None) or str(error)).replace("_", " ").lower()


def translate(error: ssl.SSLError) -> TlsFailed:
    """Return the error of a failed TLS session."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsFailed(f"the other side's certificate {describe_rejection(error)}")
    known = _REASONS.get(getattr(error, "reason", ""))
    return TlsFailed(known or f"TLS failed: {describe_reason(error)}")
