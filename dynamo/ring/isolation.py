"""The lease within which a host changes expiring documents on its own (decision 039)."""

from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo.protocol import PROTOCOL_14
from dynamo.ring.joint import Rings

LEASE_MS = 3_600_000
"""Counted from the last contact with another host. Each node relies on the others' value, so it is
part of the protocol. Raising it keeps an isolated host writable for longer; lowering it leaves
fewer expired documents on the others."""
HOSTS_MIN = 3
"""With fewer hosts there is no lease, because the survivor of one failure must stay writable."""


def find_lease_hosts(rings: Rings, protocol: int) -> tuple[str, dict[NodeId, str]]:
    """Return the lease's scope and each member's host; both are empty if there is no lease.

    If all members share one host, the scope is `node`, and each node counts as a host.
    """
    members = [member for ring in rings.both for member in ring.members]
    scope, hosts = "host", {each.node: each.host or node_of(each.node) for each in members}
    if len(set(hosts.values())) == 1:
        scope, hosts = "node", {node: node_of(node) for node in hosts}
    has_lease = protocol >= PROTOCOL_14 and len(set(hosts.values())) >= HOSTS_MIN
    return (scope, hosts) if has_lease else ("", {})
