"""Settings that renew gRPC connections, so that callers find new instances behind a DNS name.

gRPC resolves a name again only when a connection ends.
"""

import os

from dynamo_shop.domain.errors import CannotServe

VARIABLE = "DYNAMO_SHOP_CONNECTION_AGE_S"
AGE_S_MAX = 86_400


def read_connection_age_ms() -> int:
    """Return the age at which a server renews a connection, or 0. Raises CannotServe."""
    text = os.environ.get(VARIABLE)
    if not text:
        return 0
    if not text.isdecimal() or not 1 <= int(text) <= AGE_S_MAX:
        raise CannotServe(f"{VARIABLE} is {text!r}; set it to whole seconds from 1 to {AGE_S_MAX}")
    return int(text) * 1000


def build_retry_options() -> list[tuple[str, int]]:
    """Return channel options. Callers retry with the same request id, so there is no retry policy.

    Without one, gRPC resends only calls that no handler has seen, as when a connection is renewed.
    """
    return [("grpc.enable_retries", int(bool(os.environ.get(VARIABLE))))]
