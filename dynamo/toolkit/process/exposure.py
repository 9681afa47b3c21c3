"""The rule for every server: listen beyond loopback only with authentication, or when told to."""

import ipaddress

import structlog

from dynamo.errors import InvalidRequest
from dynamo.toolkit.process.listening import resolve_ips


def is_exposed(host: str) -> bool:
    """Return whether other machines may reach a server that listens on `host`. May block on DNS.

    A name that does not resolve counts as exposed, because it may resolve when the server binds.
    """
    ips = resolve_ips(host)
    return not ips or not all(ipaddress.ip_address(ip).is_loopback for ip in ips)


def check_unauthenticated_listener(
    host: str, *, is_allowed: bool, problem: str, remedy: str
) -> None:
    """Check the address of a server that does not authenticate its callers.

    `is_allowed` is the operator's --allow-unauthenticated. `problem` says what any caller could do
    and why, and `remedy` how to turn on authentication. Raises InvalidRequest.
    """
    if not is_exposed(host):
        return
    if not is_allowed:
        raise InvalidRequest(
            f"cannot listen on {host!r}: {problem}; listen on 127.0.0.1, {remedy} or, if you "
            "trust everyone on the network, pass --allow-unauthenticated"
        )
    structlog.get_logger().warning("no authentication", address=host, reason=problem)
