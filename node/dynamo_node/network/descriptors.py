"""Divide the open-files limit between storage, peers and the listeners.

Invariant: with every listener full, storage and peers still get the descriptors they need. Their
share is set aside first; the listeners' bounds shrink in proportion to fit into the rest.
"""

import resource
import sys
from contextlib import suppress
from typing import NamedTuple

from dynamo.limits import count_required_clients
from dynamo_node.runtime.directory import CannotStart

RESERVED = 48
"""For the event loop, gRPC's pollers, listening sockets, name lookups, the store's files, and
connections that have been accepted only to be closed."""
PER_MEMBER = 2
"""A peer's link, and the one that is replacing it."""
GROWTH_DIVISOR = 16
"""One descriptor in so many is set aside for members that join while the node runs."""
PER_USE_MIN = 4
"""The smallest share of a `ConnectionBudget` with which a node starts."""
SOFT_LIMITS = (1 << 20, 10_240)
"""Tried in turn. macOS reports no hard limit but may reject a soft one above OPEN_MAX."""


class ConnectionBudget(NamedTuple):
    """Connections that a node holds at most, by use. The defaults apply under an ample limit."""

    clients: int
    grpc: int = 1024
    handshakes: int = 64
    relays: int = 128
    metrics: int = 64


def raise_open_files_limit() -> None:
    """Raise this process's soft limit towards its hard limit, as far as the system allows."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for target in SOFT_LIMITS:
        soft = target if hard == resource.RLIM_INFINITY else min(target, hard)
        if soft > open_files_limit():
            with suppress(OSError, ValueError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def open_files_limit() -> int:
    """Return this process's soft limit."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def plan_connections(limit: int, members: int, clients_max: int) -> ConnectionBudget:
    """Return the budget within `limit` open files. Raises CannotStart if the limit is too low."""
    target = ConnectionBudget(count_required_clients(clients_max))
    available = limit - RESERVED - PER_MEMBER * members - limit // GROWTH_DIVISOR
    spare = available - PER_USE_MIN * len(target)
    if spare < 0:
        raise CannotStart(
            f"the open-files limit of {limit} is too low for this node; "
            "raise it to 4096 (ulimit -n, or LimitNOFILE in a systemd unit)"
        )
    shares = [min(count, PER_USE_MIN + spare * count // sum(target)) for count in target]
    others = shares[1:]
    return ConnectionBudget(min(clients_max, available - sum(others)), *others)
