"""Wire messages by topic. Importing the package declares them all in `registry`."""

from dynamo.messages import (
    anti_entropy,
    batch,
    diagnostics,
    gossip,
    kv,
    membership,
    query,
    region_health,
    security,
    snapshot,
    stream,
    strong,
    transactions,
    ttl,
    versions,
)

__all__ = [
    "anti_entropy",
    "batch",
    "diagnostics",
    "gossip",
    "kv",
    "membership",
    "query",
    "region_health",
    "security",
    "snapshot",
    "stream",
    "strong",
    "transactions",
    "ttl",
    "versions",
]
