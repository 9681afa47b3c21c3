"""TLS for every listener and dialer: certificate files, identities and the encrypting transport."""

from dynamo.wire.tls.credentials import Credentials, Tls
from dynamo.wire.tls.identity import CertificateIdentity, identity_from, identity_of

__all__ = ["CertificateIdentity", "Credentials", "Tls", "identity_from", "identity_of"]
