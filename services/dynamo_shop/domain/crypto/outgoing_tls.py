"""TLS to the owner's other servers, whose certificates may come from a private authority."""

import ssl


def allow_plain_authorities(context: ssl.SSLContext) -> ssl.SSLContext:
    """Accept a trusted CA without the extensions of RFC 5280, as `openssl req -x509` creates it.

    The chain, its dates and the host name are still verified.
    """
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
